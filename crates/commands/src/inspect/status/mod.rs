//! `ktcw-vm status`: overview of VMs, units, etcd and leases. Does not run checks; `verify` does.

use futures::future::{OptionFuture, join_all};
use ktcw_adapters::etcd::Id;
use ktcw_adapters::etcd::state::{Answer, EtcdState};
pub use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::kube::objects::vip_holder;
use ktcw_engine::cluster::preconditions::{is_being_deleted, is_interrupted_fork};
use ktcw_engine::cluster::routes;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::headline::{Headline, Signs};
use ktcw_engine::observe::node_memory::{self, Memory};
use ktcw_engine::observe::observer::{Observer, System, TIMEOUT, unless_quorum_is_lost};
use ktcw_engine::observe::{addon_warnings, extensions, pending, quorum};
use ktcw_engine::power;
use ktcw_engine::power::state::{ClusterPower, Power};
use ktcw_engine::records::golden_record;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_fault::active::ActiveFault;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::dilation::Dilation;
pub use ktcw_model::host::DomainState;
use ktcw_model::host::{ObservedHost, Outage};
use ktcw_model::plan::{ELECTIONS, NodePlan, Plan};
use ktcw_model::spec::{HostName, NodeName, Role};
use ktcw_model::version::Releases;
use ktcw_state::journal::History;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// Everything that `ktcw-vm status` shows.
#[derive(Debug, Serialize)]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// etcd's quorum, and what still works.
    pub quorum: Headline,
    /// `https://VIP:6443`, whether or not it answers.
    pub api: String,
    /// During an upgrade, the versions from before it.
    pub versions: Releases,
    /// The target of an unfinished upgrade.
    pub upgrading_to: Option<Releases>,
    /// How many times slower than the host's the clocks of the VMs run.
    pub time_dilation: Dilation,
    /// `running`, `paused`, `off`, or the number of each.
    pub vms: ClusterPower,
    /// Whether the cluster is shut down to its golden snapshot.
    pub golden_only: bool,
    /// The node that has the VIP. It is empty if no node has it, and `None` if a controller did not answer.
    pub vip_holder: Option<String>,
    /// All nodes in the order of the plan, including those that are off.
    pub nodes: Vec<NodeStatus>,
    /// The holder of each lease, by its name. It is empty if there is no holder, and `None` if the API did not answer.
    pub leases: BTreeMap<String, Option<String>>,
    /// Whether each optional add-on is ready, by its name. It is `None` if the API did not answer.
    pub addons: BTreeMap<String, Option<bool>>,
    /// Routes that send the host's packets for the VMs elsewhere, if any are known.
    pub detour: Option<RouteConflict>,
    /// The active faults, from `fault inject` and from a drill that runs or was interrupted.
    pub faults: Vec<ActiveFault>,
    /// Nodes whose `stop` was interrupted.
    pub interrupted_stops: Vec<NodeName>,
    /// Hosts that do not answer. The state of their VMs is unknown.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unreachable_hosts: BTreeMap<HostName, Outage>,
    /// One line for each thing that needs attention, such as a second etcd cluster or a node that is low on memory.
    pub warnings: Vec<String>,
}

/// What libvirt, SSH, etcd and the API say about one node.
#[derive(Debug, Serialize)]
pub struct NodeStatus {
    /// The node's name, as commands accept it.
    pub name: String,
    /// `etcd, control plane`, `etcd` or `worker`.
    pub role: String,
    /// Whether it is a worker, and so has no etcd member.
    #[serde(skip)]
    pub is_worker: bool,
    /// Its IPv4 address in the cluster's network.
    pub address: String,
    /// The host of its VM, or `None` for this computer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// The state of its VM, or `None` if libvirt has no such VM.
    pub vm: Option<DomainState>,
    /// Whether it has answered over SSH.
    pub ssh: bool,
    /// The state of each systemd unit, by its name.
    pub units: BTreeMap<String, String>,
    /// The status of its etcd member, or `None` if it has none or that did not answer.
    pub etcd: Option<EtcdStatus>,
    /// Its memory as the guest sees it, or `None` if that could not be read over SSH.
    pub memory: Option<Memory>,
    /// Whether its Node is Ready. It is `None` without a kubelet, or if the API did not answer.
    pub kubernetes_ready: Option<bool>,
}

impl NodeStatus {
    /// A node without any answers yet.
    pub fn of(node: &NodePlan) -> NodeStatus {
        NodeStatus {
            name: node.name.to_string(),
            role: match (node.role, node.control_plane) {
                (Role::Controller, true) => "etcd, control plane".to_owned(),
                (Role::Controller, false) => "etcd".to_owned(),
                (Role::Worker, _) => "worker".to_owned(),
            },
            is_worker: node.role == Role::Worker,
            address: node.ip.to_string(),
            host: node.domain.host.clone(),
            vm: None,
            ssh: false,
            units: BTreeMap::new(),
            etcd: None,
            memory: None,
            kubernetes_ready: None,
        }
    }

    /// Whether libvirt reports its VM as running. The guest may still not answer.
    pub fn runs(&self) -> bool {
        self.vm == Some(DomainState::Running)
    }
}

/// What an etcd member says about itself.
#[derive(Debug, Default, Serialize, PartialEq, Eq)]
pub struct EtcdStatus {
    /// Whether it considers itself the leader.
    pub leader: bool,
    /// Whether it knows a leader, which may be itself.
    pub has_leader: bool,
    /// Whether it receives the log without having a vote.
    pub learner: bool,
    /// Whether it belongs to another cluster than ours.
    pub foreign: bool,
    /// The Raft term that it reports. Each election starts a higher one.
    pub term: u64,
    /// The revision of its copy of the data.
    pub revision: i64,
    /// The size of its database file, including free pages.
    pub db_bytes: i64,
}

/// The timeout for all answers if a host is unreachable, which takes up to 3 s to find out. API servers may stall for half a minute
/// after losing a host.
const TIMEOUT_IN_AN_OUTAGE: Duration = Duration::from_millis(4300);

/// How many pending pods get a warning.
const MAX_PENDING_PODS: usize = 5;

/// Asks libvirt, the running nodes and the API. Needs no lock.
///
/// # Errors
/// The [common errors](crate#errors) of opening a cluster and asking libvirt. A silent node or API only leaves its fields empty.
pub async fn status(env: &Env) -> Result<Status, OpError> {
    let observer = &Observer::open(env)?;
    let plan = &observer.session.plan;
    let (detour, answers) = tokio::join!(observer.route_conflict(), ask_all(observer));
    let Answers { power, host, mut nodes, leases, addons, api_warnings } = answers?;
    let history = observer.session.dir.history()?;

    let etcd = observer.etcd_state(|name| nodes.iter().find(|node| node.status.name == name.to_string())?.member.clone());
    for (node, answer) in plan.nodes.iter().zip(&mut nodes) {
        if let Some(member) = &mut answer.status.etcd {
            member.foreign = etcd.is_foreign(&node.name);
        }
    }
    let mut warnings = etcd_warnings(plan, &etcd);
    warnings.extend(api_warnings);
    warnings.extend(host.outages().map(|outage| format!("{outage}\n  → {}", outage.hint().unwrap_or_default())));
    warnings.extend(routes::disconnected(plan).filter(|_| power.runs()));
    warnings.extend(unfinished_operations(plan, &history));
    warnings.extend(plan.nodes.iter().zip(&nodes).filter_map(|(node, answer)| low_memory(plan, node, &answer.status)));
    let control_planes = plan.nodes.iter().zip(&nodes).filter(|(node, _)| node.control_plane);
    let vip_flags: Vec<_> = control_planes.map(|(_, answer)| (answer.status.name.as_str(), answer.has_vip())).collect();
    let vip_holder = holder_of(&vip_flags);
    let api_answers = leases.values().any(Option::is_some);
    let runs_pods = plan.kubelets().any(|node| power.is_running(&node.name));
    Ok(Status {
        cluster: plan.cluster.to_string(),
        quorum: Headline::new(etcd.quorum(), Signs { api_answers, runs_pods }),
        api: format!("https://{}:6443", plan.network.vip),
        vms: power.summary(),
        // This is true from `down --keep-golden` until the cluster is restored.
        golden_only: golden_record::is_down(&history),
        vip_holder,
        nodes: nodes.into_iter().map(|answer| answer.status).collect(),
        leases,
        addons,
        detour,
        versions: plan.releases(),
        time_dilation: plan.resolved.dilation,
        upgrading_to: Upgrade::unfinished(&history).map(|upgrade| upgrade.target()),
        faults: ktcw_fault::journal::open(&history).map_err(OpError::failed)?.iter().map(ActiveFault::from).collect(),
        interrupted_stops: power::interrupted_stops(&history),
        unreachable_hosts: host.unreachable,
        warnings,
    })
}

fn etcd_warnings(plan: &Plan, etcd: &EtcdState) -> Vec<String> {
    etcd.problems().iter().map(|problem| format!("etcd: {problem}\n  → {}", quorum::next_command(plan, etcd, problem))).collect()
}

fn unfinished_operations(plan: &Plan, history: &History) -> Vec<String> {
    let mut warnings = Vec::new();
    if plan.spec.placement.is_some() && is_being_deleted(history) {
        warnings.push(format!("the cluster is partly deleted; to finish that: ktcw-vm down -c {}", plan.cluster));
    }
    if is_interrupted_fork(history) {
        warnings.push("this fork is incomplete; repeating the fork command deletes and recreates it".to_owned());
    }
    warnings
}

fn low_memory(plan: &Plan, node: &NodePlan, status: &NodeStatus) -> Option<String> {
    let memory = status.memory.filter(|memory| memory.is_low())?;
    Some(format!("{} is low on memory ({memory}); to add more: {}", node.name, node_memory::resize_command(plan, node)))
}

/// What libvirt, the nodes and the API have answered.
struct Answers {
    power: Power,
    host: ObservedHost,
    /// The nodes are in the order of the plan.
    nodes: Vec<NodeAnswer>,
    leases: BTreeMap<String, Option<String>>,
    addons: BTreeMap<String, Option<bool>>,
    /// The warnings about extensions without a server, missing add-ons and pending pods.
    api_warnings: Vec<String>,
}

struct NodeAnswer {
    status: NodeStatus,
    /// Whether the node has the VIP, if it has answered over SSH.
    reports_vip: Option<bool>,
    /// The answer of its etcd member, if that was asked.
    member: Option<Result<Answer, String>>,
}

impl NodeAnswer {
    /// A VM that does not run cannot have the VIP, so it needs no answer. Returns `None` if it may run and has not answered.
    fn has_vip(&self) -> Option<bool> {
        let may_run = matches!(self.status.vm, Some(DomainState::Running | DomainState::Unknown));
        if may_run { self.reports_vip } else { Some(false) }
    }
}

/// Asks all sources in parallel. It does not wait for VMs that libvirt reports as off or paused. Other hosts may take seconds to time
/// out, so the VMs of a cluster on several hosts are asked before libvirt has answered.
async fn ask_all(observer: &Observer) -> Result<Answers, OpError> {
    let plan = &observer.session.plan;
    let (power_sender, power) = watch::channel(None::<Power>);
    let asker = &Asker { observer, power, members: watch::Sender::default(), began: Instant::now() };
    let vms = async move { observer.power().await.inspect(|(power, _)| drop(power_sender.send_replace(Some(power.clone())))) };
    let nodes = join_all(plan.nodes.iter().map(|node| asker.node(node)));
    let leases = asker.ask_api(observer.lease_holders());
    let optional = plan.addons.iter().filter(|addon| ktcw_model::addons::optional().any(|optional| optional.name == addon.name));
    let addons = join_all(
        optional.map(|addon| async move { (addon.name.clone(), asker.ask_api(observer.is_addon_ready(addon)).await.flatten()) }),
    );
    let missing = asker.ask_api(addon_warnings::missing(&observer.api, plan));
    let pods = asker.ask_api(pending::find(&observer.api, &plan.spec));
    let apis = asker.ask_api(extensions::unavailable_apis(&observer.api, &plan.cluster));
    let webhooks = asker.ask_api(extensions::webhooks_without_server(&observer.api, &plan.cluster));
    let (vms, mut nodes, leases, addons, missing, pods, apis, webhooks) =
        tokio::join!(vms, nodes, leases, addons, missing, pods, apis, webhooks);
    let dead_extensions = [apis, webhooks].into_iter().flatten().flat_map(Result::unwrap_or_default);

    let (power, host) = vms?;
    for (node, answer) in plan.nodes.iter().zip(&mut nodes) {
        answer.status.vm = power.get(&node.name);
    }
    let pending = pods.and_then(Result::ok).into_iter().flatten().take(MAX_PENDING_PODS).map(|pod| pod.warning);
    Ok(Answers {
        power,
        host,
        nodes,
        leases: leases.unwrap_or_else(|| ELECTIONS.map(|name| (name.to_owned(), None)).into()),
        addons: addons.into_iter().collect(),
        api_warnings: dead_extensions
            .chain(missing.into_iter().flatten())
            .chain(pending)
            .map(|warning| warning.to_string())
            .collect(),
    })
}

/// Decides how long to wait for an answer, by the state of the VMs and of etcd.
struct Asker<'a> {
    observer: &'a Observer,
    /// The state of the VMs is `None` until libvirt has answered. If libvirt fails, the channel closes without a value.
    power: watch::Receiver<Option<Power>>,
    /// The etcd members that are no longer awaited. One that was not asked has no answer.
    members: watch::Sender<BTreeMap<NodeName, Option<Result<Answer, String>>>>,
    began: Instant,
}

impl Asker<'_> {
    /// Asks one node over SSH, its etcd member, and the API about its Node. The state of its VM is left empty.
    async fn node(&self, node: &NodePlan) -> NodeAnswer {
        let observer = self.observer;
        let runs = |power: &Power| power.is_running(&node.name);
        let (system, member, ready) = tokio::join!(
            self.ask_if(runs, observer.system(node, TIMEOUT)),
            self.ask_member(node),
            OptionFuture::from(node.has_kubelet().then(|| self.ask_api(observer.is_ready(node))))
        );
        let system = system.and_then(Result::ok);
        let reports_vip = system.as_ref().map(|system| system.holds_vip);
        let System { units, memory, .. } = system.unwrap_or_default();
        let etcd = member.iter().flatten().next().map(|Answer { status, .. }| EtcdStatus {
            leader: status.is_leader(),
            has_leader: status.leader != Id::NONE,
            learner: status.learner,
            foreign: false,
            term: status.term,
            revision: status.revision,
            db_bytes: status.db_bytes,
        });
        let kubernetes_ready = ready.flatten().flatten();
        let status = NodeStatus { ssh: reports_vip.is_some(), units, etcd, memory, kubernetes_ready, ..NodeStatus::of(node) };
        NodeAnswer { status, reports_vip, member }
    }

    async fn ask_member(&self, node: &NodePlan) -> Option<Result<Answer, String>> {
        let answer = self.ask_if(|power| power.is_running(&node.name), self.observer.etcd(node)).await.flatten();
        self.members.send_modify(|members| drop(members.insert(node.name.clone(), answer.clone())));
        answer
    }

    /// The answer of the API, unless the VMs or the members show that there will be none.
    async fn ask_api<T>(&self, question: impl Future<Output = T>) -> Option<T> {
        let plan = &self.observer.session.plan;
        let has_server = |power: &Power| plan.control_planes().any(|node| power.is_running(&node.name));
        unless_quorum_is_lost(self.ask_if(has_server, question), self.await_members()).await.flatten()
    }

    /// Waits until no member is awaited any more, and puts their answers together.
    async fn await_members(&self) -> EtcdState {
        let plan = &self.observer.session.plan;
        let mut members = self.members.subscribe();
        // The sender lives as long as `self`, so this cannot fail.
        drop(members.wait_for(|members| plan.controllers().all(|node| members.contains_key(&node.name))).await);
        self.observer.etcd_state(|name| members.borrow().get(name).cloned().flatten())
    }

    /// The answer to `question`, unless the state of the VMs shows that there will be none.
    async fn ask_if<T>(&self, can_answer: impl Fn(&Power) -> bool, question: impl Future<Output = T>) -> Option<T> {
        let mut receiver = self.power.clone();
        let known = async { receiver.wait_for(Option::is_some).await.ok().and_then(|power| power.clone()) };
        let mut question = std::pin::pin!(question);
        let power = tokio::select! {
            power = known => power.filter(can_answer)?,
            answer = &mut question, if self.observer.session.plan.spec.placement.is_some() => return Some(answer),
        };
        if power.has_unknown() {
            cluster_time::timeout_at(self.began + TIMEOUT_IN_AN_OUTAGE, question).await.ok()
        } else {
            Some(question.await)
        }
    }
}

/// Returns the value of [`Status::vip_holder`]. Each node comes with whether it has the VIP, or `None` if it did not answer.
fn holder_of(nodes: &[(&str, Option<bool>)]) -> Option<String> {
    match vip_holder(nodes.iter().map(|(name, holds)| (*name, *holds == Some(true)))) {
        Some(name) => Some(name.to_owned()),
        None => nodes.iter().all(|(_, holds)| holds.is_some()).then(String::new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::etcd::state::samples::Answers;
    use ktcw_model::plan::samples;

    #[test]
    fn a_second_cluster_and_a_voter_that_never_started_get_a_warning() {
        let plan = samples::plan("ktcw", 3, 0, samples::kvm());
        let warnings = |answers: Answers| etcd_warnings(&plan, &answers.state()).len();
        assert_eq!(warnings(Answers::healthy(3)), 0);
        assert_eq!(warnings(Answers::healthy(3).apart(&[2], Id(8))), 1);
        assert_eq!(warnings(Answers::healthy(3).with_unstarted_voter()), 1);
    }

    #[test]
    fn the_vip_holder_is_unknown_until_all_controllers_answer() {
        assert_eq!(holder_of(&[("a", Some(false)), ("b", Some(true)), ("c", None)]).as_deref(), Some("b"));
        assert_eq!(holder_of(&[("a", Some(true)), ("b", Some(true))]).as_deref(), Some("a"));
        assert_eq!(holder_of(&[("a", Some(false)), ("b", Some(false))]).as_deref(), Some(""));
        assert_eq!(holder_of(&[("a", Some(false)), ("b", None)]), None);
    }
}
