//! Polls a cluster for `ktcw-vm top`. Every source has its own task, so that a dead VM does not delay the others.

use futures::future::join_all;
use jiff::Timestamp;
use ktcw_clients::etcd::link::Link;
use ktcw_clients::etcd::{Id, Status};
use ktcw_clients::kube::objects::{LEASES, LIST_ADDRESSES, has_vip, lease_identity, ready_condition};
use ktcw_clients::kube::{Api, ApiError};
use ktcw_clients::libvirt::{Host, blocking};
use ktcw_clients::ssh::{Cmd, Guest};
use ktcw_drill::inject::etcd_cluster::etcd_cluster;
use ktcw_drill::inject::log;
use ktcw_drill::run::etcd::EtcdCluster;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::node_memory::{self, Memory};
use ktcw_engine::power::state::{Power, word};
use ktcw_engine::records::lab::LabRecords;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::host::DomainState;
use ktcw_model::plan::{ELECTIONS, NodePlan, Plan, lease_holder};
use ktcw_model::spec::Role;
use ktcw_state::ClusterDir;
pub use state::{Etcd, Node, Reading, State};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub mod state;

/// SSH commands start processes on the VM, so they run only once in this many rounds.
const ROUNDS_PER_SSH_POLL: u64 = 4;

/// Connections to all sources, and the last known state.
pub struct Poller {
    plan: Arc<Plan>,
    host: Arc<dyn Host>,
    guests: Arc<dyn Guest>,
    api: Api,
    links: BTreeMap<String, Arc<Link>>,
    dir: ClusterDir,
    timeout: Duration,
    seen: Mutex<State>,
}

/// Starts a task for every source. Dropping the set ends them.
pub fn watch(poller: &Arc<Poller>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for index in 0..poller.plan.nodes.len() {
        let poller = poller.clone();
        tasks.spawn(async move {
            let Some(node) = poller.plan.nodes.get(index) else { return };
            let mut tick = pace(POLL_INTERVAL);
            for round in 0_u64.. {
                tick.tick().await;
                poller.node(node, round % ROUNDS_PER_SSH_POLL == 0).await;
            }
        });
    }
    let (vms, leases) = (poller.clone(), poller.clone());
    tasks.spawn(async move {
        let mut tick = pace(Duration::from_secs(1));
        loop {
            tick.tick().await;
            vms.vms().await;
            vms.open();
        }
    });
    tasks.spawn(async move {
        let mut tick = pace(POLL_INTERVAL * 2);
        loop {
            tick.tick().await;
            leases.leases().await;
        }
    });
    tasks
}

fn pace(every: Duration) -> tokio::time::Interval {
    let mut tick = cluster_time::interval(every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

impl Poller {
    pub fn new(env: &Env) -> Result<Poller, OpError> {
        let session = Session::open(env)?;
        let host = env.connect_to_reachable(&session.dir)?;
        let plan = session.plan.clone();
        let etcd_cluster: EtcdCluster = etcd_cluster(&plan, &session.keyring, 0.0, 1).ok_or_else(|| {
            OpError::failed("etcd's CA or the host's client certificate is not in the key store")
                .hint(format!("ktcw-vm up -c {} creates missing keys and certificates", plan.cluster))
        })?;
        let links = etcd_cluster
            .members
            .iter()
            .enumerate()
            .filter_map(|(i, member)| Some((member.node.to_string(), etcd_cluster.link(i)?)));
        let node = |node: &NodePlan| Node {
            name: node.name.to_string(),
            member: node.role == Role::Controller,
            control_plane: node.control_plane,
            vm: String::new(),
            units: Reading::NotPolled,
            holds_vip: false,
            memory: None,
            etcd: Reading::NotPolled,
            api: Reading::NotPolled,
            ready: Reading::NotPolled,
        };
        let seen = State {
            cluster: plan.cluster.to_string(),
            vip: plan.network.vip.to_string(),
            at: Timestamp::now(),
            nodes: plan.nodes.iter().map(node).collect(),
            leases: BTreeMap::new(),
            held: BTreeMap::new(),
            open: vec![],
            events: VecDeque::new(),
        };
        let timeout = Duration::from_secs(8);
        let (links, guests, api, dir) = (links.collect(), session.guests()?, session.api()?, session.dir.clone());
        Ok(Poller { plan, host, guests, api, links, dir, timeout, seen: Mutex::new(seen) })
    }

    pub fn state(&self) -> State {
        self.seen().clone()
    }

    /// Ignores poisoning, because a panic cannot leave the state inconsistent.
    fn seen(&self) -> MutexGuard<'_, State> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, node: &NodePlan, change: impl FnOnce(&mut Node)) {
        let name = node.name.to_string();
        let mut seen = self.seen();
        if let Some(seen) = seen.nodes.iter_mut().find(|seen| seen.name == name) {
            // Ignore late answers of a VM that was stopped meanwhile.
            if should_poll(seen) {
                change(seen);
            }
        }
    }

    pub async fn poll_all_once(&self) {
        self.vms().await;
        self.open();
        let nodes = join_all(self.plan.nodes.iter().map(|node| self.node(node, true)));
        tokio::join!(nodes, self.leases());
    }

    async fn vms(&self) {
        let host = self.host.clone();
        // If libvirt hangs, the states are unknown.
        let asked = cluster_time::timeout(self.timeout * 2, blocking(move || host.observe())).await;
        let power = asked.ok().and_then(Result::ok).map(|seen| Power::of(&self.plan, &seen));
        let mut seen = self.seen();
        for (node, shown) in self.plan.nodes.iter().zip(&mut seen.nodes) {
            shown.vm = power.as_ref().map_or_else(|| "?".to_owned(), |power| word(power.get(&node.name)).to_owned());
            if !should_poll(shown) {
                shown.clear_readings();
            }
        }
    }

    /// Polls the etcd member and the API server of a VM; with `itself` also the VM over SSH.
    async fn node(&self, node: &NodePlan, itself: bool) {
        let name = node.name.to_string();
        if !self.seen().nodes.iter().any(|seen| seen.name == name && should_poll(seen)) {
            return;
        }
        let etcd = async {
            let Some(link) = self.links.get(&name) else { return };
            let reading = link.status(self.timeout).await.map_or(Reading::NoAnswer, |status| Reading::Value(member(&status)));
            self.change(node, |seen| seen.etcd = reading);
        };
        let api = async {
            if !node.control_plane {
                return;
            }
            let asked = Instant::now();
            let reading = match self.api.ready(node.ip, self.timeout).await {
                Ok(()) => Reading::Value(Ok(u64::try_from(asked.elapsed().as_millis()).unwrap_or(u64::MAX))),
                Err(ApiError::NoAnswer { .. }) => Reading::NoAnswer,
                Err(error) => Reading::Value(Err(error.to_string())),
            };
            self.change(node, |seen| seen.api = reading);
        };
        let ready = async {
            if !node.has_kubelet() || !itself {
                return;
            }
            let answer = self.api.node(self.plan.network.vip, &node.name, self.timeout).await;
            let reading = answer.map_or(Reading::NoAnswer, |node| Reading::Value(is_ready(&node)));
            self.change(node, |seen| seen.ready = reading);
        };
        let ssh = async {
            if !itself {
                return;
            }
            let script = format!("systemctl is-active {} | paste -sd' '\n{LIST_ADDRESSES}\n", node.units.join(" "));
            let output = self.guests.run(&node.name, Cmd::script(script + node_memory::QUERY, self.timeout)).await;
            let text = output.map(|output| output.stdout_text()).unwrap_or_default();
            let mut lines = text.lines();
            let states: Vec<String> = lines.next().unwrap_or_default().split_whitespace().map(str::to_owned).collect();
            let vip = has_vip(lines.next().unwrap_or_default(), self.plan.network.vip);
            self.change(node, |seen| {
                let answered = states.len() == node.units.len();
                seen.units =
                    if answered { Reading::Value(node.units.iter().cloned().zip(states).collect()) } else { Reading::NoAnswer };
                seen.holds_vip = vip;
                seen.memory = Memory::parse(&text);
            });
        };
        tokio::join!(etcd, api, ready, ssh);
    }

    async fn leases(&self) {
        let vip = self.plan.network.vip;
        let asked = ELECTIONS.map(|name| async move {
            let path = format!("{LEASES}/{name}");
            let lease = self.api.get_json(vip, &path, self.timeout).await.ok();
            let holder = lease.as_ref().and_then(lease_identity).map(|identity| lease_holder(identity).to_owned());
            (name.to_owned(), holder)
        });
        let leases: BTreeMap<String, Option<String>> = join_all(asked).await.into_iter().collect();
        self.seen().leases = leases;
    }

    /// Reads active faults and the open lab. An unreadable file is tried again in the next round.
    fn open(&self) {
        let faults = self.dir.history().ok().and_then(|history| log::open(&history).ok()).unwrap_or_default();
        let mut open: Vec<String> = faults.iter().map(|fault| format!("drill {}", fault.drill)).collect();
        let lab_records: Option<LabRecords> = self.dir.load_labs().ok().flatten();
        open.extend(lab_records.and_then(|lab_records| lab_records.open).map(|open| format!("lab {}", open.lab.name)));
        self.seen().open = open;
    }
}

/// Whether to poll a VM: not if it is off or paused, but if its state is unknown.
fn should_poll(node: &Node) -> bool {
    node.runs() || node.vm == "?" || node.vm == word(Some(DomainState::Unknown))
}

fn member(status: &Status) -> Etcd {
    Etcd {
        leads: status.is_leader(),
        learner: status.learner,
        follows: status.leader != Id::NONE,
        term: status.term,
        index: status.index,
        db_bytes: status.db_bytes,
        errors: status.errors.clone(),
    }
}

fn is_ready(node: &serde_json::Value) -> bool {
    ready_condition(node).is_some_and(|ready| ready.is_true())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_when_its_condition_says_so() {
        let node = |status: &str| serde_json::json!({ "status": { "conditions": [{ "type": "DiskPressure", "status": "True" }, { "type": "Ready", "status": status }] } });
        assert!(is_ready(&node("True")));
        assert!(!is_ready(&node("Unknown")));
        assert!(!is_ready(&serde_json::json!({})));
    }
}
