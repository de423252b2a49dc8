//! `ktcw-vm status`: overview of VMs, units, etcd and leases. Does not run checks; `verify` does.

mod pending;

use futures::future::join_all;
use ktcw_clients::etcd::etcdctl::parse_status;
pub use ktcw_clients::hosts::route::RouteConflict;
use ktcw_clients::kube::ApiError;
use ktcw_clients::kube::objects::{LEASES, LIST_ADDRESSES, has_vip, lease_identity, vip_holder};
use ktcw_clients::libvirt::blocking;
use ktcw_clients::ssh::{Cmd, Guest};
use ktcw_engine::cluster::preconditions::{is_being_deleted, is_interrupted_fork};
use ktcw_engine::cluster::routes::{self, route_of};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::addon_warnings;
use ktcw_engine::observe::node_memory::{self, Memory};
use ktcw_engine::power;
use ktcw_engine::power::state::{ClusterPower, Power};
use ktcw_engine::records::golden_record;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::dilation::Dilation;
pub use ktcw_model::host::DomainState;
use ktcw_model::host::Outage;
use ktcw_model::plan::{ELECTIONS, NodePlan, lease_holder};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{HostName, NodeName, Role};
use ktcw_model::version::Releases;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::sync::watch;

#[derive(Debug, Serialize)]
pub struct Status {
    pub cluster: String,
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
    pub nodes: Vec<NodeStatus>,
    /// Lease name → holder, for the controller manager and the scheduler; empty: none; `None`: no answer from the API.
    pub leases: BTreeMap<String, Option<String>>,
    /// Name of each optional add-on → whether it is ready; `None`: no answer from the API.
    pub addons: BTreeMap<String, Option<bool>>,
    /// Routes that send the host's packets for the VMs elsewhere; `None`: none or unknown.
    pub detour: Option<RouteConflict>,
    /// Nodes whose `stop` was interrupted.
    pub interrupted_stops: Vec<NodeName>,
    /// Hosts that do not answer. The state of their VMs is unknown.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unreachable_hosts: BTreeMap<HostName, Outage>,
    /// One line for each unreachable host, and for each node that is low on memory.
    pub warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct NodeStatus {
    pub name: String,
    pub role: String,
    pub address: String,
    /// `None`: this computer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
    pub vm: Option<DomainState>,
    pub ssh: bool,
    /// Unit → systemd's state.
    pub units: BTreeMap<String, String>,
    pub etcd: Option<EtcdStatus>,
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

    pub fn runs(&self) -> bool {
        self.vm == Some(DomainState::Running)
    }
}

#[derive(Debug, Serialize, PartialEq, Eq)]
pub struct EtcdStatus {
    pub leader: bool,
    pub term: u64,
    pub revision: i64,
    pub db_bytes: i64,
}

/// Timeout for each answer. On a busy host a healthy VM may need several seconds.
const QUERY_TIMEOUT: Duration = Duration::from_secs(12);

/// The timeout for all answers if a host is unreachable, which takes up to 3 s to find out. API servers may stall for half a minute
/// after losing a host.
const TIMEOUT_IN_AN_OUTAGE: Duration = Duration::from_millis(4300);

pub const WORKER: &str = "worker";

pub async fn status(env: &Env) -> Result<Status, OpError> {
    let session = Session::open(env)?;
    let plan = &session.plan;
    let host = env.connect_to_reachable(&session.dir)?;
    let detour = route_of(Some(host.uri().to_owned()), plan.clone()).await;
    let (guests, api) = (session.guests()?, session.api()?);
    let timeout = QUERY_TIMEOUT;

    // Do not wait for VMs that are off or paused. Other hosts may take seconds to time out, so their VMs are asked meanwhile.
    let (known, power) = watch::channel(None::<Power>);
    let asker = &Asker { power, asks_early: host.fleet().is_some(), began: Instant::now() };
    let observed = async move {
        let seen = blocking(move || host.observe()).await?;
        known.send_replace(Some(Power::of(plan, &seen)));
        Ok::<_, OpError>(seen)
    };
    let (guests, api, vip) = (&*guests, &api, plan.network.vip);
    let nodes = join_all(plan.nodes.iter().map(|node| async move {
        let answer = asker.ask_if(|power| power.is_running(&node.name), ask(node, vip, guests, timeout)).await;
        answer.unwrap_or_else(|| (NodeStatus::of(node), None))
    }));
    let leases = join_all(ELECTIONS.map(|name| async move {
        let path = format!("{LEASES}/{name}");
        (name.to_owned(), asker.ask_if(Power::runs, api.get_json(vip, &path, timeout)).await.and_then(holder))
    }));
    let readiness = join_all(plan.nodes.iter().map(|node| async move {
        match node.has_kubelet() {
            true => asker.ask_if(Power::runs, api.node_ready(vip, &node.name, timeout)).await.and_then(ready),
            false => None,
        }
    }));
    let optional = plan.addons.iter().filter(|addon| ktcw_model::addons::optional().any(|optional| optional.name == addon.name));
    let addons = join_all(optional.map(|addon| async move {
        let answer = api.addon_ready(vip, addon, plan.kubelets().count() as u64, timeout);
        (addon.name.clone(), asker.ask_if(Power::runs, answer).await.and_then(ready))
    }));
    let missing = asker.ask_if(Power::runs, addon_warnings::missing(api, plan, timeout));
    let pods = asker.ask_if(Power::runs, api.get_json(vip, pending::UNSCHEDULED_PODS, timeout));
    let (seen, mut nodes, leases, readiness, addons, missing, pods) =
        tokio::join!(observed, nodes, leases, readiness, addons, missing, pods);
    let pending = pods.and_then(|pods| pending::explain(&plan.spec, &pods.ok()?));
    let seen = seen?;
    let power = Power::of(plan, &seen);
    let history = session.dir.history()?;
    let (mut holders, mut warnings) = (Vec::new(), Vec::new());
    warnings
        .extend(missing.into_iter().flatten().chain(pending).map(|warning| format!("{}\n  → {}", warning.summary, warning.hint)));
    warnings.extend(seen.outages().map(|outage| format!("{outage}\n  → {}", outage.hint().unwrap_or_default())));
    warnings.extend(routes::disconnected(plan).filter(|_| power.runs()));
    if plan.spec.placement.is_some() && is_being_deleted(&history) {
        warnings.push(format!("the cluster is partly deleted; to finish that: ktcw-vm down -c {}", plan.cluster));
    }
    if is_interrupted_fork(&history) {
        warnings.push("this fork is incomplete; repeating the fork command deletes and recreates it".to_owned());
    }
    for ((node, (status, holds_vip)), ready) in plan.nodes.iter().zip(&mut nodes).zip(readiness) {
        status.vm = power.get(&node.name);
        status.kubernetes_ready = ready;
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
        leases: leases.into_iter().collect(),
        addons: addons.into_iter().collect(),
        detour,
        versions: plan.releases(),
        time_dilation: plan.resolved.dilation,
        upgrading_to: Upgrade::unfinished(&history).map(|upgrade| upgrade.target()),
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

/// Whether a node is Ready: false if the API does not know it, `None` without an answer.
fn ready(answer: Result<(), ApiError>) -> Option<bool> {
    match answer {
        Ok(()) => Some(true),
        Err(ApiError::NotYet { .. } | ApiError::Status { status: 404, .. }) => Some(false),
        Err(_) => None,
    }
}

/// Holder of a lease; empty: no holder, or no such lease; `None`: no answer.
fn holder(lease: Result<serde_json::Value, ApiError>) -> Option<String> {
    match lease {
        Ok(lease) => Some(one_line(lease_holder(lease_identity(&lease).unwrap_or_default()))),
        Err(ApiError::Status { status: 404, .. }) => Some(String::new()),
        Err(_) => None,
    }
}

/// Which node has the VIP; empty: none; `None`: unknown. A node's flag is `None` if it did not answer.
fn holder_of(nodes: &[(&str, Option<bool>)]) -> Option<String> {
    match vip_holder(nodes.iter().map(|(name, holds)| (*name, *holds == Some(true)))) {
        Some(name) => Some(name.to_owned()),
        None => nodes.iter().all(|(_, holds)| holds.is_some()).then(String::new),
    }
}

/// Asks a node for its units, its etcd status, and whether it has the VIP (`None`: no answer).
async fn ask(node: &NodePlan, vip: Ipv4Addr, guests: &dyn Guest, timeout: Duration) -> (NodeStatus, Option<bool>) {
    let mut script = format!("systemctl is-active {} | paste -sd' '\n{LIST_ADDRESSES}\n", node.units.join(" "));
    if node.role == Role::Controller {
        script.push_str(&format!("ETCDCTL_ENDPOINTS=https://{}:2379 etcdctl endpoint status -w json\n", node.ip));
    }
    script.push_str(node_memory::QUERY);
    let output = guests.run(&node.name, Cmd::script(script, timeout)).await.ok();
    let text = output.map(|output| output.stdout_text()).unwrap_or_default();
    let mut lines = text.lines();
    let states = lines.next().unwrap_or_default().split_whitespace();
    let units = node.units.iter().cloned().zip(states.map(one_line)).collect();
    let addresses = lines.next().filter(|line| line.starts_with("eth0"));
    let holds_vip = addresses.map(|line| has_vip(line, vip));
    let etcd = lines.next().and_then(etcd_status);
    let status = NodeStatus { ssh: !text.is_empty(), units, etcd, memory: Memory::parse(&text), ..NodeStatus::of(node) };
    (status, holds_vip)
}

fn etcd_status(output: &str) -> Option<EtcdStatus> {
    let status = parse_status(output).ok()?;
    Some(EtcdStatus { leader: status.is_leader(), term: status.term, revision: status.revision, db_bytes: status.db_bytes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, Plan, samples};

    fn planned() -> Plan {
        samples::plan("ktcw", 3, 1, Accel::Tcg)
    }

    #[test]
    fn without_an_answer_from_the_api_readiness_and_leases_are_unknown() {
        let address = std::net::Ipv4Addr::new(192, 168, 77, 10);
        let silent = || ApiError::NoAnswer { address, reason: "timed out".to_owned() };
        let refused = |status| ApiError::Status { address, status, body: "no".to_owned() };
        assert_eq!(ready(Ok(())), Some(true));
        assert_eq!(ready(Err(ApiError::NotYet { what: "not Ready: m".to_owned() })), Some(false));
        assert_eq!(ready(Err(refused(404))), Some(false), "it is not registered");
        assert_eq!((ready(Err(silent())), ready(Err(refused(503)))), (None, None));

        let lease = |identity: &str| Ok(serde_json::json!({ "spec": { "holderIdentity": identity } }));
        assert_eq!(holder(lease("controller-1_0a1b")).as_deref(), Some("controller-1"));
        assert_eq!(holder(lease("")).as_deref(), Some(""));
        assert_eq!(holder(Ok(serde_json::json!({ "spec": {} }))).as_deref(), Some(""));
        assert_eq!(holder(Err(refused(404))).as_deref(), Some(""));
        assert_eq!((holder(Err(silent())), holder(Err(refused(500)))), (None, None));
    }

    #[tokio::test]
    async fn the_vip_holder_is_unknown_until_all_controllers_answer() {
        let plan = planned();
        let [first, second, ..] = plan.nodes.as_slice() else { panic!("{:?}", plan.nodes) };
        let line = |address: &str| ktcw_clients::ssh::fake::Reply::ok(format!("active\neth0 UP {address}\n"));
        let silent = second.name.clone();
        let guests = ktcw_clients::ssh::fake::FakeGuests::new().with("is-active", move |node, _| match *node == silent {
            true => ktcw_clients::ssh::fake::Reply::unreachable(node),
            false => line("192.168.77.11/24 192.168.77.10/32"),
        });
        let (status, holds) = ask(first, plan.network.vip, &guests, QUERY_TIMEOUT).await;
        assert_eq!((status.ssh, holds), (true, Some(true)));
        let (status, holds) = ask(second, plan.network.vip, &guests, QUERY_TIMEOUT).await;
        assert_eq!((status.ssh, holds), (false, None));
        for cut in ["active\n", "active\n[{\"Endpoint\":\"https://x:2379\"}]\n"] {
            let guests = ktcw_clients::ssh::fake::FakeGuests::new().on("is-active", ktcw_clients::ssh::fake::Reply::ok(cut));
            assert_eq!(ask(first, plan.network.vip, &guests, QUERY_TIMEOUT).await.1, None, "{cut}");
        }
        assert_eq!(holder_of(&[("a", Some(false)), ("b", Some(true)), ("c", None)]).as_deref(), Some("b"));
        assert_eq!(holder_of(&[("a", Some(true)), ("b", Some(true))]).as_deref(), Some("a"));
        assert_eq!(holder_of(&[("a", Some(false)), ("b", Some(false))]).as_deref(), Some(""));
        assert_eq!(holder_of(&[("a", Some(false)), ("b", None)]), None);
    }

    #[tokio::test]
    async fn control_characters_from_a_node_are_removed() {
        let plan = samples::plan("ktcw", 3, 2, Accel::Tcg);
        let node = plan.nodes.iter().find(|node| node.units.len() > 1).expect("a node with units");
        let message = format!("active \u{1b}]0;mine\u{7}{}\neth0 UP\n", "x".repeat(1 << 20));
        let guests = ktcw_clients::ssh::fake::FakeGuests::new().on("is-active", ktcw_clients::ssh::fake::Reply::ok(message));
        let (status, _) = ask(node, plan.network.vip, &guests, QUERY_TIMEOUT).await;
        let [first, second, ..] = node.units.as_slice() else { panic!("{:?}", node.units) };
        assert_eq!(status.units[first], "active");
        assert!(status.units[second].starts_with("]0;minexx") && status.units[second].len() < 400, "{:?}", status.units);
    }
}
