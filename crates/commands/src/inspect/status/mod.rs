//! `ktcw-vm status`: overview of VMs, units, etcd and leases. Does not run checks; `verify` does.

use futures::future::join_all;
pub use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::kube::objects::vip_holder;
use ktcw_engine::cluster::preconditions::{is_being_deleted, is_interrupted_fork};
use ktcw_engine::cluster::routes;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::node_memory::{self, Memory};
use ktcw_engine::observe::observer::TIMEOUT;
use ktcw_engine::observe::observer::{Observer, System};
use ktcw_engine::observe::{addon_warnings, pending};
use ktcw_engine::power;
use ktcw_engine::power::state::{ClusterPower, Power};
use ktcw_engine::records::golden_record;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_fault::injected::ActiveFault;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::dilation::Dilation;
pub use ktcw_model::host::DomainState;
use ktcw_model::host::Outage;
use ktcw_model::plan::{ELECTIONS, NodePlan};
use ktcw_model::spec::{HostName, NodeName, Role};
use ktcw_model::version::Releases;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;

/// Everything that `ktcw-vm status` shows.
#[derive(Debug, Serialize)]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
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
    /// Shut down to its golden snapshot.
    pub golden_only: bool,
    /// Node that has the VIP; empty: none; `None`: unknown, because a controller did not answer.
    pub vip_holder: Option<String>,
    /// All nodes in the order of the plan, including those that are off.
    pub nodes: Vec<NodeStatus>,
    /// Lease name → holder, for the controller manager and the scheduler; empty: none; `None`: no answer from the API.
    pub leases: BTreeMap<String, Option<String>>,
    /// Name of each optional add-on → whether it is ready; `None`: no answer from the API.
    pub addons: BTreeMap<String, Option<bool>>,
    /// Routes that send the host's packets for the VMs elsewhere; `None`: none or unknown.
    pub detour: Option<RouteConflict>,
    /// Those of `fault inject`, and that of a drill that runs or was interrupted.
    pub faults: Vec<ActiveFault>,
    /// Nodes whose `stop` was interrupted.
    pub interrupted_stops: Vec<NodeName>,
    /// Hosts that do not answer. The state of their VMs is unknown.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unreachable_hosts: BTreeMap<HostName, Outage>,
    /// One line for each unreachable host, and for each node that is low on memory.
    pub warnings: Vec<String>,
}

/// What libvirt, SSH, etcd and the API say about one node.
#[derive(Debug, Serialize)]
pub struct NodeStatus {
    /// The node's name, as commands accept it.
    pub name: String,
    /// `etcd, control plane`, `etcd` or [`WORKER`].
    pub role: String,
    /// Its IPv4 address in the cluster's network.
    pub address: String,
    /// `None`: this computer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    /// `None`: libvirt has no such VM.
    pub vm: Option<DomainState>,
    /// Whether it has answered over SSH.
    pub ssh: bool,
    /// Unit → systemd's state.
    pub units: BTreeMap<String, String>,
    /// `None`: it is no member, or its etcd did not answer.
    pub etcd: Option<EtcdStatus>,
    /// As the guest sees it; `None`: it could not be read over SSH.
    pub memory: Option<Memory>,
    /// Only for nodes with a kubelet; `None`: no answer from the API.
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
                (Role::Worker, _) => WORKER.to_owned(),
            },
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
#[derive(Debug, Serialize, PartialEq, Eq)]
pub struct EtcdStatus {
    /// Whether it considers itself the leader.
    pub leader: bool,
    /// The Raft term that it reports. Each election starts a higher one.
    pub term: u64,
    pub(crate) revision: i64,
    pub(crate) db_bytes: i64,
}

/// The timeout for all answers if a host is unreachable, which takes up to 3 s to find out. API servers may stall for half a minute
/// after losing a host.
const TIMEOUT_IN_AN_OUTAGE: Duration = Duration::from_millis(4300);

/// The [`NodeStatus::role`] of a worker.
pub const WORKER: &str = "worker";

/// Asks libvirt, the running nodes and the API. Needs no lock.
///
/// # Errors
/// The [common errors](crate#errors) of opening a cluster and asking libvirt. A silent node or API only leaves its fields empty.
pub async fn status(env: &Env) -> Result<Status, OpError> {
    let observer = &Observer::open(env)?;
    let (session, plan) = (&observer.session, &observer.session.plan);
    let detour = observer.route_conflict().await;

    // Do not wait for VMs that are off or paused. Other hosts may take seconds to time out, so their VMs are asked meanwhile.
    let (known, power) = watch::channel(None::<Power>);
    let asker = &Asker { power, asks_early: plan.spec.placement.is_some(), began: Instant::now() };
    let observed = async move { observer.vms().await.inspect(|(power, _)| drop(known.send_replace(Some(power.clone())))) };
    let nodes = join_all(plan.nodes.iter().map(|node| asker.node(observer, node)));
    let leases = asker.ask_if(Power::runs, observer.lease_holders());
    let optional = plan.addons.iter().filter(|addon| ktcw_model::addons::optional().any(|optional| optional.name == addon.name));
    let addons = join_all(optional.map(|addon| async move {
        (addon.name.clone(), asker.ask_if(Power::runs, observer.is_addon_ready(addon)).await.flatten())
    }));
    let missing = asker.ask_if(Power::runs, addon_warnings::missing(&observer.api, plan));
    let pods = asker.ask_if(Power::runs, pending::find(&observer.api, &plan.spec));
    let (vms, mut nodes, leases, addons, missing, pods) = tokio::join!(observed, nodes, leases, addons, missing, pods);
    let pending = pods.and_then(Result::ok).into_iter().flatten().take(5).map(|pod| pod.warning);
    let (power, seen) = vms?;
    let history = session.dir.history()?;
    let (mut holders, mut warnings) = (Vec::new(), Vec::new());
    warnings.extend(missing.into_iter().flatten().chain(pending).map(|warning| warning.to_string()));
    warnings.extend(seen.outages().map(|outage| format!("{outage}\n  → {}", outage.hint().unwrap_or_default())));
    warnings.extend(routes::disconnected(plan).filter(|_| power.runs()));
    if plan.spec.placement.is_some() && is_being_deleted(&history) {
        warnings.push(format!("the cluster is partly deleted; to finish that: ktcw-vm down -c {}", plan.cluster));
    }
    if is_interrupted_fork(&history) {
        warnings.push("this fork is incomplete; repeating the fork command deletes and recreates it".to_owned());
    }
    for (node, (status, holds_vip)) in plan.nodes.iter().zip(&mut nodes) {
        status.vm = power.get(&node.name);

        if let Some(memory) = status.memory.filter(|memory| memory.is_low()) {
            let resize = node_memory::resize_command(plan, node);
            warnings.push(format!("{} is low on memory ({memory}); to add more: {resize}", node.name));
        }
        if node.control_plane {
            let may_run = matches!(status.vm, Some(DomainState::Running | DomainState::Unknown));
            holders.push((status.name.as_str(), if may_run { *holds_vip } else { Some(false) }));
        }
    }
    let vip_holder = holder_of(&holders);
    Ok(Status {
        cluster: plan.cluster.to_string(),
        api: format!("https://{}:6443", plan.network.vip),
        vms: power.summary(),
        golden_only: golden_record::is_down(&history),
        vip_holder,
        nodes: nodes.into_iter().map(|(status, _)| status).collect(),
        leases: leases.unwrap_or_else(|| ELECTIONS.map(|name| (name.to_owned(), None)).into()),
        addons: addons.into_iter().collect(),
        detour,
        versions: plan.releases(),
        time_dilation: plan.resolved.dilation,
        upgrading_to: Upgrade::unfinished(&history).map(|upgrade| upgrade.target()),
        faults: ktcw_fault::journal::open(&history).map_err(OpError::failed)?.iter().map(ActiveFault::from).collect(),
        interrupted_stops: power::interrupted_stops(&history),
        unreachable_hosts: seen.unreachable,
        warnings,
    })
}

/// Decides how long to wait for an answer, by the state of the VMs.
struct Asker {
    /// `None` until libvirt has answered. Closed without a value if it fails.
    power: watch::Receiver<Option<Power>>,
    /// Ask before the state is known.
    asks_early: bool,
    began: Instant,
}

impl Asker {
    /// Also returns whether the node has the VIP, if it answers.
    async fn node(&self, observer: &Observer, node: &NodePlan) -> (NodeStatus, Option<bool>) {
        let runs = |power: &Power| power.is_running(&node.name);
        let (system, etcd, ready) = tokio::join!(
            self.ask_if(runs, observer.system(node, TIMEOUT)),
            self.ask_if(runs, observer.etcd(node)),
            self.ask_if(|power| power.runs() && node.has_kubelet(), observer.is_ready(node))
        );
        let system = system.and_then(Result::ok);
        let holds_vip = system.as_ref().map(|system| system.holds_vip);
        let System { units, memory, .. } = system.unwrap_or_default();
        let etcd = etcd.flatten().and_then(Result::ok).map(|status| EtcdStatus {
            leader: status.is_leader(),
            term: status.term,
            revision: status.revision,
            db_bytes: status.db_bytes,
        });
        let kubernetes_ready = ready.flatten().filter(|_| node.has_kubelet());
        (NodeStatus { ssh: holds_vip.is_some(), units, etcd, memory, kubernetes_ready, ..NodeStatus::of(node) }, holds_vip)
    }

    /// The answer to `question`, unless the state of the VMs shows that there will be none.
    async fn ask_if<T>(&self, can_answer: impl Fn(&Power) -> bool, question: impl Future<Output = T>) -> Option<T> {
        let mut receiver = self.power.clone();
        let known = async { receiver.wait_for(Option::is_some).await.ok().and_then(|power| power.clone()) };
        let mut question = std::pin::pin!(question);
        let power = tokio::select! {
            power = known => power.filter(can_answer)?,
            answer = &mut question, if self.asks_early => return Some(answer),
        };
        match power.has_unknown() {
            true => cluster_time::timeout_at(self.began + TIMEOUT_IN_AN_OUTAGE, question).await.ok(),
            false => Some(question.await),
        }
    }
}

/// Which node has the VIP; empty: none; `None`: unknown. A node's flag is `None` if it did not answer.
fn holder_of(nodes: &[(&str, Option<bool>)]) -> Option<String> {
    match vip_holder(nodes.iter().map(|(name, holds)| (*name, *holds == Some(true)))) {
        Some(name) => Some(name.to_owned()),
        None => nodes.iter().all(|(_, holds)| holds.is_some()).then(String::new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vip_holder_is_unknown_until_all_controllers_answer() {
        assert_eq!(holder_of(&[("a", Some(false)), ("b", Some(true)), ("c", None)]).as_deref(), Some("b"));
        assert_eq!(holder_of(&[("a", Some(true)), ("b", Some(true))]).as_deref(), Some("a"));
        assert_eq!(holder_of(&[("a", Some(false)), ("b", Some(false))]).as_deref(), Some(""));
        assert_eq!(holder_of(&[("a", Some(false)), ("b", None)]), None);
    }
}
