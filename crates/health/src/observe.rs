//! Collects the data for all checks: queries every node concurrently, over SSH and HTTPS. A node that does not answer does not delay
//! the others.

use super::https::{BatchReply, NodeHttp, Replies};
use super::script::{self, Deadlines};
use super::sections::Sections;
use super::{election, etcd, requests, workers};
use crate::Tunnels;
use crate::observed::{
    Answer, BOOTED, HashRound, NodeAnswers, Observed, PodAnswers, RenewedLeases, Resumed, Since, SshLink, TIME_DAEMON,
};
use futures::future::join_all;
use futures::stream::{self, StreamExt as _};
use jiff::Timestamp;
use ktcw_adapters::ssh::clock::{self, Clock, ClockOffset};
use ktcw_adapters::ssh::systemd::Units;
use ktcw_adapters::ssh::{Guest, GuestError, Tunnel};
use ktcw_model::cluster_time;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, until};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;

/// The largest accepted output of a probe script, in bytes.
const MAX_BYTES: u64 = 4 << 20;
/// The number of concurrent `exec` requests, which limits the load on the API servers.
const EXECS_AT_ONCE: usize = 8;
/// The maximum number of attempts to read the etcd hashes. Members may disagree during a write or an election.
const ROUNDS: usize = 3;

/// Collects all data. Takes at most three times `Deadlines::script`. After VMs were resumed, it also waits for the leaders to renew
/// their leases, at most until their renewal deadline.
pub(crate) async fn observe(plan: &Plan, guest: &dyn Guest, web: &dyn NodeHttp, clock: Clock<'_>, since: Since) -> Observed {
    let token = format!("{:x}", clock().as_nanosecond());
    let observation = Observation { plan, guest, web, clock, token: &token };
    // Pods can be tested as soon as the API has answered, while the probes still observation.
    let (sender, receiver) = mpsc::unbounded_channel();
    let nodes = join_all(plan.nodes.iter().map(|node| observation.node(node, observation.answers(node, sender.clone()))));
    drop(sender);
    let pods = async { observation.pods(&observation.first_api_replies(receiver).await).await };
    let members = async {
        let nodes: BTreeMap<_, _> = nodes.await.into_iter().collect();
        let rounds = observation.hash_rounds(&nodes).await;
        (nodes, rounds)
    };
    let resumed = async {
        match since.leases {
            Some(since) => Some(Resumed { since, leases: observation.renewed_leases(since).await }),
            None => None,
        }
    };
    let ((nodes, rounds), pods, resumed) = futures::join!(members, pods, resumed);
    Observed { token, nodes, rounds, pods, resumed, restored: since.restored }
}

/// The part of `observe` that reads one node's operating system. It sends no HTTPS request, so it does not depend on etcd.
pub async fn observe_system(plan: &Plan, node: &NodePlan, guest: &dyn Guest, clock: Clock<'_>) -> NodeAnswers {
    let token = format!("{:x}", clock().as_nanosecond());
    Observation { plan, guest, web: &Tunnels::new(guest, []), clock, token: &token }.node(node, async { BTreeMap::new() }).await.1
}

/// The answer of the API server on a control plane node.
type ApiReply = (NodeName, BatchReply);

/// What all queries of one `verify` share.
struct Observation<'a> {
    plan: &'a Plan,
    guest: &'a dyn Guest,
    web: &'a dyn NodeHttp,
    clock: Clock<'a>,
    token: &'a str,
}

impl Observation<'_> {
    /// Reads a node's clock, probe and units over SSH. `answers` sends its HTTPS requests, and runs only if SSH works.
    async fn node(
        &self,
        node: &NodePlan,
        answers: impl Future<Output = BTreeMap<&'static str, BatchReply>>,
    ) -> (NodeName, NodeAnswers) {
        let seen = match self.guest.shell(&node.name, Deadlines::of(self.plan).script).await {
            Ok(mut shell) => {
                // Read the clock first and alone: a busy connection makes the result less precise.
                let clock = observe_clock(self.plan, &mut shell, self.clock).await;
                let asked = (self.clock)();
                let (probe, units, answers) = futures::join!(self.probe(node, shell), self.units(node), answers);
                NodeAnswers { link: SshLink::Up, clock, probe, units, asked, answers }
            }
            Err(GuestError::HostKey { addr, seen, pinned, .. }) => {
                self.unreachable(SshLink::HostKey { addr, seen, pinned }, "not checked: wrong host key")
            }
            Err(error) => self.unreachable(SshLink::Down(error.to_string()), "no SSH connection"),
        };
        (node.name.clone(), seen)
    }

    /// The observation of a node that SSH has not reached. `why` explains each missing answer.
    fn unreachable(&self, link: SshLink, why: &str) -> NodeAnswers {
        NodeAnswers {
            link,
            clock: Err("no SSH connection".to_owned()),
            probe: Err(why.to_owned()),
            units: Err(why.to_owned()),
            asked: (self.clock)(),
            answers: BTreeMap::new(),
        }
    }

    /// Runs the probe script in `shell`. After a timeout, the output so far is still used.
    async fn probe(&self, node: &NodePlan, mut shell: Tunnel) -> Answer {
        let script = script::probe(node, self.token);
        let mut output = Vec::new();
        let asking = async {
            shell.write_all(format!("{script}\0").as_bytes()).await?;
            shell.shutdown().await?;
            (&mut shell).take(MAX_BYTES).read_to_end(&mut output).await
        };
        let ended = cluster_time::timeout(Deadlines::of(self.plan).script, asking).await;
        match ended {
            Ok(Err(error)) if output.is_empty() => Err(error.to_string()),
            _ if output.len() as u64 == MAX_BYTES => Ok(Sections::parse_truncated(&output, self.token)),
            _ => Ok(Sections::parse(&output, self.token)),
        }
    }

    async fn units(&self, node: &NodePlan) -> Result<Units, String> {
        let wanted: Vec<String> = node.units.iter().map(String::as_str).chain([TIME_DAEMON, BOOTED]).map(str::to_owned).collect();
        let units = self.guest.units(&node.name, &wanted, Deadlines::of(self.plan).script).await;
        units.map_err(|error| one_line(&error.without_node_name()))
    }

    /// Sends all HTTPS requests of a node, and returns the replies by topic. The answer of the node's own API server also goes to
    /// `api_replies` at once, so that the tests of the pods can begin.
    async fn answers(&self, node: &NodePlan, api_replies: mpsc::UnboundedSender<ApiReply>) -> BTreeMap<&'static str, BatchReply> {
        let batches = requests::for_node(self.plan, node, self.token).into_iter().map(|batch| async move {
            let about = batch.about;
            (about, self.web.ask(&node.name, batch).await)
        });
        let api = async {
            if !node.control_plane {
                return None;
            }
            let answer = self.web.ask(&node.name, requests::api(self.plan)).await;
            let _ = api_replies.send((node.name.clone(), answer.clone()));
            Some((requests::API, answer))
        };
        let (batches, api) = futures::join!(join_all(batches), api);
        merge_by_topic(batches.into_iter().chain(api))
    }

    /// Waits for one usable API server per worker, to spread the pod tests. After the first one, the others get a grace period.
    async fn first_api_replies(&self, mut receiver: mpsc::UnboundedReceiver<ApiReply>) -> BTreeMap<NodeName, BatchReply> {
        let grace = Deadlines::of(self.plan).grace;
        let wanted = self.plan.kubelets().count().max(1);
        let mut replies = BTreeMap::new();
        let mut usable = 0;
        let mut end_of_grace = None;
        while replies.len() < self.plan.control_planes().count() && usable < wanted {
            let next = match end_of_grace {
                None => receiver.recv().await,
                Some(end) => cluster_time::timeout_at(end, receiver.recv()).await.ok().flatten(),
            };
            let Some((node, answer)) = next else { break };
            if workers::is_usable(&answer) {
                usable += 1;
                end_of_grace.get_or_insert_with(|| cluster_time::Instant::now() + grace);
            }
            replies.insert(node, answer);
        }
        replies
    }

    /// Runs the tests in each smoke-test pod, spread over the API servers that answered.
    async fn pods(&self, api: &BTreeMap<NodeName, BatchReply>) -> BTreeMap<NodeName, PodAnswers> {
        let Some(targets) = workers::targets(self.plan, api) else { return BTreeMap::new() };
        let servers = api.iter().filter(|(_, answer)| workers::is_usable(answer)).map(|(node, _)| node);
        let asked = targets.pods.iter().zip(servers.cycle()).map(|((worker, pod), via)| {
            let exec = requests::exec(self.plan, &pod.name, &targets.urls_for(worker));
            async move {
                let log = self.web.ask(via, requests::log_and_page(self.plan, &pod.name));
                let (log, exec) = futures::join!(log, self.web.exec(via, exec));
                (worker.clone(), PodAnswers { via: via.clone(), pod: pod.name.clone(), log, exec })
            }
        });
        stream::iter(asked).buffer_unordered(EXECS_AT_ONCE).collect().await
    }

    /// Waits until both leases were renewed after `since`. Queries the control plane nodes in turn, because one may be down.
    async fn renewed_leases(&self, since: Timestamp) -> Option<RenewedLeases> {
        let timeout = Duration::from_secs(self.plan.timers.renew_deadline_s.into());
        let pause = Duration::from_secs(self.plan.timers.retry_period_s.into()) / 5;
        let servers: Vec<&NodeName> = self.plan.control_planes().map(|node| &node.name).collect();
        let mut servers = servers.into_iter().cycle();
        until("the leases to be renewed", timeout, pause, |_| (), || self.probe_leases(servers.next(), since)).await.ok()
    }

    async fn probe_leases(&self, via: Option<&NodeName>, since: Timestamp) -> Readiness<RenewedLeases> {
        let Some(via) = via else { return Readiness::NotYet("there is no control plane node".to_owned()) };
        let asked = (self.clock)();
        match self.web.ask(via, requests::leases(self.plan)).await {
            Ok(replies) if election::are_renewed(&replies, since) => {
                Readiness::Ready(RenewedLeases { via: via.clone(), asked, replies })
            }
            Ok(_) => Readiness::NotYet("not renewed".to_owned()),
            Err(why) => Readiness::NotYet(why),
        }
    }

    /// Reads the hash of all etcd members at their lowest common revision. Retries if they disagree.
    async fn hash_rounds(&self, nodes: &BTreeMap<NodeName, NodeAnswers>) -> Vec<HashRound> {
        let pause = Deadlines::of(self.plan).grace / 10;
        let mut rounds = Vec::new();
        let first = nodes.iter().filter_map(|(name, seen)| Some((name, seen.answers.get(requests::ETCD)?)));
        let mut revisions = revisions(first);
        while let Some(revision) = revisions.values().copied().min() {
            let asked = self.plan.controllers().filter(|node| revisions.contains_key(&node.name));
            let answers = join_all(asked.map(|node| async move {
                (node.name.clone(), self.web.ask(&node.name, requests::hash(self.plan, node, revision)).await)
            }));
            let answers: BTreeMap<_, _> = answers.await.into_iter().collect();
            revisions = self::revisions(&answers);
            let agree = etcd::members_agree(&answers);
            rounds.push(HashRound { revision, answers });
            if agree || rounds.len() == ROUNDS {
                break;
            }
            cluster_time::sleep(pause).await;
        }
        rounds
    }
}

/// Combines the replies of batches with the same topic. If one of them could not be sent, the whole topic has that error.
fn merge_by_topic(batches: impl Iterator<Item = (&'static str, BatchReply)>) -> BTreeMap<&'static str, BatchReply> {
    let mut merged: BTreeMap<_, BatchReply> = BTreeMap::new();
    for (topic, answer) in batches {
        let known = merged.entry(topic).or_insert_with(|| Ok(Replies::new()));
        match (known, answer) {
            (Ok(known), Ok(more)) => known.extend(more),
            (known, Err(why)) => *known = Err(why),
            (Err(_), Ok(_)) => {}
        }
    }
    merged
}

/// The current revision of each member that answered.
fn revisions<'a>(from: impl IntoIterator<Item = (&'a NodeName, &'a BatchReply)>) -> BTreeMap<NodeName, i64> {
    from.into_iter()
        .filter_map(|(name, answer)| Some((name.clone(), etcd::read_status(answer.as_ref().ok()?).ok()?.revision)))
        .collect()
}

/// Measures the offset of a node's clock. The deadline is short, because a shell that does not answer this answers nothing else.
pub(super) async fn observe_clock(
    plan: &Plan,
    shell: &mut (impl AsyncRead + AsyncWrite + Unpin),
    now: Clock<'_>,
) -> Result<ClockOffset, String> {
    let deadline = Duration::from_secs(plan.timers.probe_deadline_s.into());
    match cluster_time::timeout(deadline, clock::read_from_shell(shell, now)).await {
        Ok(seen) => seen.map_err(|error| format!("the SSH shell closed: {error}"))?,
        Err(_) => Err(format!("no answer from the SSH shell within {} s", deadline.as_secs())),
    }
}
