//! Polls a cluster for `ktcw-vm top`. Every source has its own task, so that a dead VM does not delay the others.

use futures::future::join_all;
use jiff::Timestamp;
use ktcw_adapters::etcd::state::Answer;
use ktcw_adapters::etcd::{Id, Status};
use ktcw_adapters::kube::ApiError;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::headline::{Headline, Signs};
use ktcw_engine::observe::observer::{Observer, TIMEOUT};
use ktcw_engine::records::lab::{LabRecords, ShopNews};
use ktcw_model::cluster_time;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::{NodeName, Role};
pub use state::{Etcd, Node, Reading, State, VmReading};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub mod state;

/// SSH commands start processes on the VM, so they run only once in this many rounds.
const ROUNDS_PER_SSH_POLL: u64 = 4;

/// Which sources a poll of a node asks.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    /// Only its etcd member and its API server are asked.
    ServersOnly,
    /// It is also asked over SSH, and the API is asked about its Node.
    Full,
}

/// Connections to all sources, and the last known state.
pub struct Poller {
    plan: Arc<Plan>,
    observer: Observer,
    seen: Mutex<State>,
    /// The latest answer of each etcd member. It counts only while `seen` has a value for that member.
    members: Mutex<BTreeMap<NodeName, Answer>>,
}

/// Starts a task for each node, one for libvirt and the cluster's directory, and one for the leases. Dropping the set ends them.
pub fn watch(poller: &Arc<Poller>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for index in 0..poller.plan.nodes.len() {
        let poller = poller.clone();
        tasks.spawn(async move {
            let Some(node) = poller.plan.nodes.get(index) else { return };
            let mut tick = pace(POLL_INTERVAL);
            for round in (0..ROUNDS_PER_SSH_POLL).cycle() {
                tick.tick().await;
                let depth = if round == 0 { Depth::Full } else { Depth::ServersOnly };
                poller.poll_node(node, depth).await;
            }
        });
    }
    let host_poller = poller.clone();
    tasks.spawn(async move {
        let mut tick = pace(Duration::from_secs(1));
        loop {
            tick.tick().await;
            host_poller.poll_vms().await;
            host_poller.read_faults_and_lab();
        }
    });
    let lease_poller = poller.clone();
    tasks.spawn(async move {
        let mut tick = pace(POLL_INTERVAL * 2);
        loop {
            tick.tick().await;
            lease_poller.poll_leases().await;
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
    /// Opens the cluster and connects to libvirt, but polls nothing yet.
    ///
    /// # Errors
    /// The [common errors](crate#errors) of opening a cluster and connecting to libvirt.
    pub fn new(env: &Env) -> Result<Poller, OpError> {
        let observer = Observer::open(env)?;
        observer.host()?;
        let plan = observer.session.plan.clone();
        let seen = State {
            cluster: plan.cluster.to_string(),
            quorum: None,
            vip: plan.network.vip.to_string(),
            at: Timestamp::now(),
            nodes: plan.nodes.iter().map(unpolled_node).collect(),
            leases: BTreeMap::new(),
            held: BTreeMap::new(),
            open: vec![],
            shop: None,
            etcd_problems: vec![],
            events: VecDeque::new(),
        };
        Ok(Poller { plan, observer, seen: Mutex::new(seen), members: Mutex::default() })
    }

    /// A copy of the latest answers. The caller updates [`State::at`], and gets the events from [`State::after`].
    pub fn state(&self) -> State {
        let mut state = self.seen().clone();
        let members = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        let answers =
            |name: &NodeName| state.nodes.iter().any(|node| node.name == name.to_string() && node.etcd.value().is_some());
        let etcd = self.observer.etcd_state(|name| members.get(name).filter(|_| answers(name)).cloned().map(Ok));
        state.etcd_problems = etcd.problems().iter().map(ToString::to_string).collect();
        let api_answers = state.nodes.iter().any(|node| node.api.value().is_some_and(Result::is_ok));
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

    /// Asks libvirt, then all other sources in parallel. Returns when each has answered or timed out.
    pub async fn poll_all_once(&self) {
        self.poll_vms().await;
        self.read_faults_and_lab();
        let nodes = join_all(self.plan.nodes.iter().map(|node| self.poll_node(node, Depth::Full)));
        tokio::join!(nodes, self.poll_leases());
    }

    async fn poll_vms(&self) {
        // If libvirt hangs, the states are unknown.
        let asked = cluster_time::timeout(Duration::from_secs(16), self.observer.vms()).await;
        let power = asked.ok().and_then(Result::ok).map(|(power, _)| power);
        let mut seen = self.seen();
        for (node, shown) in self.plan.nodes.iter().zip(&mut seen.nodes) {
            shown.vm = match &power {
                Some(power) => power.get(&node.name).map_or(VmReading::Missing, VmReading::State),
                None => VmReading::NoAnswer,
            };
            if !should_poll(shown) {
                shown.clear_readings();
            }
        }
    }

    /// Polls the sources of one node in parallel, unless its VM is known not to run. Each answer is stored as soon as it arrives.
    async fn poll_node(&self, node: &NodePlan, depth: Depth) {
        let name = node.name.to_string();
        if !self.seen().nodes.iter().any(|seen| seen.name == name && should_poll(seen)) {
            return;
        }
        if depth == Depth::Full {
            tokio::join!(self.poll_etcd(node), self.poll_api_server(node), self.poll_readiness(node), self.poll_system(node));
        } else {
            tokio::join!(self.poll_etcd(node), self.poll_api_server(node));
        }
    }

    async fn poll_etcd(&self, node: &NodePlan) {
        let Some(answer) = self.observer.etcd(node).await else { return };
        let reading = answer.as_ref().map_or(Reading::NoAnswer, |answer| Reading::Value(member(&answer.status)));
        if let Ok(answer) = answer {
            self.members.lock().unwrap_or_else(PoisonError::into_inner).insert(node.name.clone(), answer);
        }
        self.change(node, |seen| seen.etcd = reading);
    }

    async fn poll_api_server(&self, node: &NodePlan) {
        if !node.control_plane {
            return;
        }
        let reading = match self.observer.api_server(node).await {
            Ok(took) => Reading::Value(Ok(u64::try_from(took.as_millis()).unwrap_or(u64::MAX))),
            Err(ApiError::NoAnswer { .. }) => Reading::NoAnswer,
            Err(error) => Reading::Value(Err(error.to_string())),
        };
        self.change(node, |seen| seen.api = reading);
    }

    async fn poll_readiness(&self, node: &NodePlan) {
        if !node.has_kubelet() {
            return;
        }
        let reading = self.observer.is_ready(node).await.map_or(Reading::NoAnswer, Reading::Value);
        self.change(node, |seen| seen.ready = reading);
    }

    async fn poll_system(&self, node: &NodePlan) {
        let system = self.observer.system(node, TIMEOUT).await.ok();
        self.change(node, |seen| {
            seen.holds_vip = system.as_ref().is_some_and(|system| system.holds_vip);
            seen.memory = system.as_ref().and_then(|system| system.memory);
            seen.units = system.map_or(Reading::NoAnswer, |system| Reading::Value(system.units));
        });
    }

    async fn poll_leases(&self) {
        let holders = self.observer.lease_holders().await.into_iter();
        self.seen().leases = holders.map(|(lease, holder)| (lease, holder.filter(|holder| !holder.is_empty()))).collect();
    }

    /// Reads active faults and the open lab. An unreadable file is tried again in the next round.
    fn read_faults_and_lab(&self) {
        let history = self.observer.session.dir.history().ok();
        let faults = history.and_then(|history| ktcw_fault::journal::open(&history).ok()).unwrap_or_default();
        let mut open: Vec<String> = faults
            .iter()
            .map(|fault| format!("{} {}", if fault.until.is_some() { "fault" } else { "drill" }, fault.drill))
            .collect();
        let lab_records: Option<LabRecords> = self.observer.session.dir.load_labs().ok().flatten();
        let lab = lab_records.and_then(|lab_records| lab_records.open);
        open.extend(lab.as_ref().map(|lab| lab.title().to_string()));
        let shop = lab.and_then(|lab| ShopNews::line(&self.observer.session.dir, &lab, jiff::Timestamp::now()));
        let mut seen = self.seen();
        seen.open = open;
        seen.shop = shop;
    }
}

fn unpolled_node(node: &NodePlan) -> Node {
    Node {
        name: node.name.to_string(),
        member: node.role == Role::Controller,
        control_plane: node.control_plane,
        vm: VmReading::NotPolled,
        units: Reading::NotPolled,
        holds_vip: false,
        memory: None,
        etcd: Reading::NotPolled,
        api: Reading::NotPolled,
        ready: Reading::NotPolled,
    }
}

/// Whether to poll a VM: not if it is off or paused, but if its state is unknown.
fn should_poll(node: &Node) -> bool {
    matches!(node.vm, VmReading::NoAnswer | VmReading::State(DomainState::Running | DomainState::Unknown))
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
