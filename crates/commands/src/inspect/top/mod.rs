//! Polls a cluster for `top` and `ui`. Every source has its own task, so that one that hangs does not delay the others.

use futures::FutureExt as _;
use futures::future::join_all;
use jiff::Timestamp;
use ktcw_adapters::etcd::state::{Answer, EtcdState};
use ktcw_adapters::etcd::{Id, Status};
use ktcw_adapters::kube::ApiError;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::headline::{Headline, Signs};
use ktcw_engine::observe::observer::{Observer, TIMEOUT, unless_quorum_is_lost};
use ktcw_engine::observe::vitals::Vitals;
use ktcw_engine::records::lab::{Open, ShopNews, load_lab_records};
use ktcw_fault::model::fault_log::Pending;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::plan::{ELECTIONS, NodePlan, Plan};
use ktcw_model::spec::{NodeName, Role};
use ktcw_state::Stamp;
pub use state::{Etcd, Node, Reading, State, VmReading};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

pub mod state;

/// Without a fault or an election, etcd, the API servers and libvirt get this many times their interval.
const CALM_FACTOR: u32 = 2;
/// How often a member is asked for its status. An election takes about a second.
const ETCD_INTERVAL: Duration = Duration::from_millis(250);
/// The list of members changes seldom, so it is read only this often.
const MEMBER_LIST_INTERVAL: Duration = Duration::from_secs(2);
const API_INTERVAL: Duration = Duration::from_secs(1);
const LEASE_INTERVAL: Duration = Duration::from_secs(2);
/// SSH commands start processes on the VM, so they run seldom.
const SSH_INTERVAL: Duration = Duration::from_secs(4);
/// How often libvirt is asked, in real time.
const LIBVIRT_INTERVAL: Duration = Duration::from_secs(2);
/// How often the cluster's directory is looked at, in real time.
const RECORDS_INTERVAL: Duration = Duration::from_millis(250);
/// While a server is silent for longer, its last answer no longer counts. The poll goes on until [`TIMEOUT`].
const OVERDUE: Duration = Duration::from_secs(3);
/// The same for SSH, whose command needs seconds on a busy host.
const SSH_OVERDUE: Duration = Duration::from_secs(6);

/// Connections to all sources, and the last known state.
pub struct Poller {
    plan: Arc<Plan>,
    observer: Observer,
    seen: Mutex<State>,
    /// The latest answer of each etcd member, and when its list of members was read. It counts only while `seen` has a value for it.
    members: Mutex<BTreeMap<NodeName, (Answer, Instant)>>,
    /// The stamp of the records that were read last, and the lab that they had.
    records: Mutex<Option<(Stamp, Option<Open>)>>,
    /// This ticks when a fault begins or ends, so that the slow sources need not wait for their turn.
    fault_changes: watch::Sender<()>,
    urgent_news: Notify,
}

/// What a task polls.
#[derive(Clone, Copy)]
enum Source {
    /// These have the index of their node.
    Etcd(usize),
    ApiServer(usize),
    Readiness(usize),
    Vitals(usize),
    Leases,
    Libvirt,
    Records,
}

/// Starts a task for each source. Dropping the set ends them.
pub fn watch(poller: &Arc<Poller>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for source in poller.remote_sources().chain([Source::Libvirt, Source::Records]) {
        let poller = poller.clone();
        tasks.spawn(async move {
            let mut fault_changes = poller.fault_changes.subscribe();
            loop {
                let began = Instant::now();
                poller.poll(source).await;
                let _ = cluster_time::timeout_at(began + poller.interval(source), fault_changes.changed()).await;
            }
        });
    }
    tasks
}

/// Waits for an answer, and calls `forget_last_answer` if that takes too long.
async fn unless_overdue<T>(patience: Duration, asking: impl Future<Output = T>, forget_last_answer: impl FnOnce()) -> T {
    let mut asking = std::pin::pin!(asking);
    if let Ok(answer) = cluster_time::timeout(patience, &mut asking).await {
        return answer;
    }
    forget_last_answer();
    asking.await
}

/// Ignores poisoning, because a panic cannot leave the poller's data inconsistent.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Poller {
    /// Opens the cluster and connects to libvirt, but polls nothing yet.
    ///
    /// # Errors
    /// The [common errors](crate#errors) of opening a cluster and connecting to libvirt.
    pub fn new(env: &Env) -> Result<Poller, OpError> {
        let observer = Observer::open(env)?;
        observer.host()?;
        let plan = observer.session.plan.clone();
        Ok(Poller {
            seen: Mutex::new(State::unpolled(&plan)),
            plan,
            observer,
            members: Mutex::default(),
            records: Mutex::default(),
            fault_changes: watch::Sender::new(()),
            urgent_news: Notify::new(),
        })
    }

    /// Its connections, for a view that shows more than the [`State`].
    pub fn observer(&self) -> &Observer {
        &self.observer
    }

    /// A copy of the latest answers. The caller updates [`State::at`], and gets the events from [`State::after`].
    pub fn state(&self) -> State {
        let mut state = self.seen().clone();
        let etcd = self.etcd_state(&state);
        state.etcd_problems = etcd.problems().iter().map(ToString::to_string).collect();
        let api_answers = state.api_answers();
        let runs_pods = self.plan.nodes.iter().zip(&state.nodes).any(|(node, shown)| node.has_kubelet() && shown.runs());
        let is_known = !state.nodes.iter().any(Node::awaits_first_poll);
        state.quorum = is_known.then(|| Headline::new(etcd.quorum(), Signs { api_answers, runs_pods }));
        for (node, shown) in self.plan.nodes.iter().zip(&mut state.nodes) {
            if let Reading::Value(member) = &mut shown.etcd {
                member.foreign = etcd.is_foreign(&node.name);
            }
        }
        state
    }

    /// The latest answers of the members that have one in `state`.
    fn etcd_state(&self, state: &State) -> EtcdState {
        let members = locked(&self.members);
        let answers =
            |name: &NodeName| state.nodes.iter().any(|node| node.name == name.to_string() && node.etcd.value().is_some());
        self.observer.etcd_state(|name| members.get(name).filter(|_| answers(name)).map(|(answer, _)| Ok(answer.clone())))
    }

    /// Returns when a member changes its role or term, or a fault begins or ends. So a view can refresh seldom, and still show an
    /// election at once.
    pub async fn await_urgent_news(&self) {
        self.urgent_news.notified().await;
    }

    fn seen(&self) -> MutexGuard<'_, State> {
        locked(&self.seen)
    }

    fn change(&self, node: &NodePlan, change: impl FnOnce(&mut Node)) {
        let name = node.name.to_string();
        let mut seen = self.seen();
        if let Some(seen) = seen.nodes.iter_mut().find(|seen| seen.name == name) {
            // Ignore late answers of a VM that was stopped meanwhile.
            if !seen.is_known_not_to_run() {
                change(seen);
            }
        }
    }

    /// Asks libvirt, then all other sources in parallel. Returns when each has answered or timed out.
    pub async fn poll_all_once(&self) {
        self.poll_vms().await;
        self.read_faults_and_lab();
        let poll_all = |is_wanted: fn(&Source) -> bool| join_all(self.remote_sources().filter(is_wanted).map(|it| self.poll(it)));
        let api = poll_all(|source| matches!(source, Source::ApiServer(_) | Source::Readiness(_) | Source::Leases));
        let members = poll_all(|source| matches!(source, Source::Etcd(_))).shared();
        let etcd = members.clone().map(|_| {
            let seen = self.seen().clone();
            self.etcd_state(&seen)
        });
        let nodes = poll_all(|source| matches!(source, Source::Vitals(_)));
        let (answers, ..) = tokio::join!(unless_quorum_is_lost(api, etcd), members, nodes);
        if answers.is_none() {
            self.stop_waiting_for_api();
        }
    }

    /// Counts the silence of the API so far as its answer.
    fn stop_waiting_for_api(&self) {
        for lease in ELECTIONS {
            self.seen().leases.entry(lease.to_owned()).or_default();
        }
        for node in &self.plan.nodes {
            self.change(node, |seen| {
                if node.control_plane && seen.api == Reading::NotPolled {
                    seen.api = Reading::NoAnswer;
                }
                if node.has_kubelet() && seen.ready == Reading::NotPolled {
                    seen.ready = Reading::NoAnswer;
                }
            });
        }
    }

    /// The sources inside the VMs.
    fn remote_sources(&self) -> impl Iterator<Item = Source> {
        let of_nodes = self.plan.nodes.iter().enumerate().flat_map(|(index, node)| {
            [
                (node.role == Role::Controller).then_some(Source::Etcd(index)),
                node.control_plane.then_some(Source::ApiServer(index)),
                node.has_kubelet().then_some(Source::Readiness(index)),
                Some(Source::Vitals(index)),
            ]
        });
        of_nodes.flatten().chain([Source::Leases])
    }

    /// Asks one source, unless its VM is known not to run.
    async fn poll(&self, source: Source) {
        match source {
            Source::Etcd(index) if let Some(node) = self.running(index) => self.poll_etcd(node).await,
            Source::ApiServer(index) if let Some(node) = self.running(index) => self.poll_api_server(node).await,
            Source::Readiness(index) if let Some(node) = self.running(index) => self.poll_readiness(node).await,
            Source::Vitals(index) if let Some(node) = self.running(index) => self.poll_vitals(node).await,
            Source::Etcd(_) | Source::ApiServer(_) | Source::Readiness(_) | Source::Vitals(_) => {}
            Source::Leases => self.poll_leases().await,
            Source::Libvirt => self.poll_vms().await,
            Source::Records => self.read_faults_and_lab(),
        }
    }

    fn interval(&self, source: Source) -> Duration {
        match source {
            Source::Etcd(_) => self.longer_if_calm(ETCD_INTERVAL),
            Source::ApiServer(_) => self.longer_if_calm(API_INTERVAL),
            Source::Readiness(_) | Source::Vitals(_) => SSH_INTERVAL,
            Source::Leases => LEASE_INTERVAL,
            Source::Libvirt => self.longer_if_calm(cluster_time::from_host(LIBVIRT_INTERVAL)),
            Source::Records => cluster_time::from_host(RECORDS_INTERVAL),
        }
    }

    fn longer_if_calm(&self, interval: Duration) -> Duration {
        let seen = self.seen();
        let is_calm = seen.faults.is_empty() && seen.leader().is_some();
        if is_calm { interval * CALM_FACTOR } else { interval }
    }

    fn running(&self, index: usize) -> Option<&NodePlan> {
        self.plan.nodes.get(index).filter(|_| self.seen().nodes.get(index).is_some_and(|seen| !seen.is_known_not_to_run()))
    }

    async fn poll_vms(&self) {
        // If libvirt hangs, the states are unknown.
        let asked = cluster_time::timeout(Duration::from_secs(16), self.observer.power()).await;
        let power = asked.ok().and_then(Result::ok).map(|(power, _)| power);
        let mut seen = self.seen();
        for (node, shown) in self.plan.nodes.iter().zip(&mut seen.nodes) {
            shown.vm = match &power {
                Some(power) => power.get(&node.name).map_or(VmReading::Missing, VmReading::State),
                None => VmReading::NoAnswer,
            };
            if shown.is_known_not_to_run() {
                shown.clear_readings();
            }
        }
    }

    async fn poll_etcd(&self, node: &NodePlan) {
        let answer = unless_overdue(OVERDUE, self.ask_etcd(node), || self.show_etcd(node, Reading::NoAnswer)).await;
        let reading = answer.as_ref().map_or(Reading::NoAnswer, |(answer, _)| Reading::Value(member(&answer.status)));
        if let Some((answer, listed)) = answer {
            let status = answer.status.clone();
            let before = locked(&self.members).insert(node.name.clone(), (answer, listed));
            if before.is_some_and(|(before, _)| is_term_behind(&before.status, &status)) {
                return;
            }
        }
        self.show_etcd(node, reading);
    }

    fn show_etcd(&self, node: &NodePlan, reading: Reading<Etcd>) {
        let role = |reading: &Reading<Etcd>| reading.value().map(|member| (member.leads, member.follows, member.term));
        self.change(node, |seen| {
            if role(&seen.etcd) != role(&reading) {
                self.urgent_news.notify_one();
            }
            seen.etcd = reading;
        });
    }

    /// Returns the member's answer, and when its list of members was read.
    async fn ask_etcd(&self, node: &NodePlan) -> Option<(Answer, Instant)> {
        let max_age = self.longer_if_calm(MEMBER_LIST_INTERVAL);
        let last = locked(&self.members).get(&node.name).filter(|(_, listed)| listed.elapsed() < max_age).cloned();
        match last {
            Some((answer, listed)) => {
                let status = self.observer.links().get(&node.name)?.status(TIMEOUT).await.ok()?;
                Some((Answer { status, ..answer }, listed))
            }
            None => Some((self.observer.etcd(node).await?.ok()?, Instant::now())),
        }
    }

    async fn poll_api_server(&self, node: &NodePlan) {
        let asking = self.observer.api_server(node);
        let reading = match unless_overdue(OVERDUE, asking, || self.change(node, |seen| seen.api = Reading::NoAnswer)).await {
            Ok(took) => Reading::Value(Ok(u64::try_from(took.as_millis()).unwrap_or(u64::MAX))),
            Err(ApiError::NoAnswer { .. }) => Reading::NoAnswer,
            Err(error) => Reading::Value(Err(error.to_string())),
        };
        self.change(node, |seen| seen.api = reading);
    }

    async fn poll_readiness(&self, node: &NodePlan) {
        let is_ready =
            unless_overdue(OVERDUE, self.observer.is_ready(node), || self.change(node, |seen| seen.ready = Reading::NoAnswer))
                .await;
        self.change(node, |seen| seen.ready = is_ready.map_or(Reading::NoAnswer, Reading::Value));
    }

    async fn poll_vitals(&self, node: &NodePlan) {
        let asking = Vitals::of(&*self.observer.guests, node, self.plan.network.vip, TIMEOUT);
        let vitals = unless_overdue(SSH_OVERDUE, asking, || self.show_vitals(node, None)).await;
        self.show_vitals(node, vitals.ok());
    }

    fn show_vitals(&self, node: &NodePlan, vitals: Option<Vitals>) {
        self.change(node, |seen| {
            seen.holds_vip = vitals.as_ref().is_some_and(|vitals| vitals.holds_vip);
            seen.memory = vitals.as_ref().and_then(|vitals| vitals.memory);
            seen.units = vitals.map_or(Reading::NoAnswer, |vitals| Reading::Value(vitals.units));
        });
    }

    async fn poll_leases(&self) {
        let holders = unless_overdue(OVERDUE, self.observer.lease_holders(), || {
            self.seen().leases.values_mut().for_each(|holder| *holder = None)
        });
        let holders = holders.await.into_iter();
        self.seen().leases = holders.map(|(lease, holder)| (lease, holder.filter(|holder| !holder.is_empty()))).collect();
    }

    /// Shows the active faults and the open lab. Their records are read only if they have changed, or were unreadable.
    fn read_faults_and_lab(&self) {
        let dir = &self.observer.session.dir;
        let stamp = dir.stamp();
        let mut records = locked(&self.records);
        if records.as_ref().is_none_or(|(known, _)| *known != stamp) {
            let faults = dir.history().ok().and_then(|history| ktcw_fault::journal::open(&history).ok());
            let lab = load_lab_records(dir).map(|lab_records| lab_records.open);
            let is_complete = faults.is_some() && lab.is_ok();
            let lab = lab.unwrap_or_default();
            self.show_faults_and_lab(faults.unwrap_or_default(), lab.as_ref());
            *records = is_complete.then_some((stamp, lab));
        }
        let lab = records.as_ref().and_then(|(_, lab)| lab.as_ref());
        let shop = lab.and_then(|lab| ShopNews::line(dir, lab, Timestamp::now()));
        self.seen().shop = shop;
    }

    fn show_faults_and_lab(&self, faults: Vec<Pending>, lab: Option<&Open>) {
        let names =
            faults.iter().map(|fault| format!("{} {}", if fault.until.is_some() { "fault" } else { "drill" }, fault.drill));
        let mut seen = self.seen();
        seen.open = names.chain(lab.map(|lab| lab.title().to_string())).collect();
        if seen.faults != faults {
            seen.faults = faults;
            self.fault_changes.send_replace(());
            self.urgent_news.notify_one();
        }
    }
}

/// etcd reports the term of the last entry that it has applied. So for a moment, a new leader seems to lead in the term of the old one.
fn is_term_behind(before: &Status, now: &Status) -> bool {
    now.is_leader() && !before.is_leader() && now.term == before.term
}

fn member(status: &Status) -> Etcd {
    Etcd {
        leads: status.is_leader(),
        learner: status.learner,
        foreign: false,
        follows: status.leader != Id::NONE,
        term: status.term,
        index: status.index,
        db_bytes: status.db_bytes,
        errors: status.errors.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::etcd::state::samples::Answers;

    #[test]
    fn a_new_leader_is_shown_only_with_its_new_term() {
        let mut statuses = Answers::healthy(3).0.into_iter().filter_map(|(_, answer)| Some(answer.ok()?.status));
        let follower = statuses.find(|status| !status.is_leader()).expect("a follower");
        let elected = Status { leader: follower.id, ..follower.clone() };
        assert!(is_term_behind(&follower, &elected) && !is_term_behind(&elected, &elected));
        assert!(!is_term_behind(&follower, &Status { term: follower.term + 1, ..elected }));
    }
}
