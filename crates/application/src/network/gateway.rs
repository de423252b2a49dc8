//! Opens connections from inside the cluster.
//!
//! They go through SSH to a controller, and from there to a Service's cluster IP or to a pod. So they follow the Service like those of any
//! pod, need no NodePort, and still arrive at a worker that is cut off from its peers. A worker carries them only while no controller can.
//!
//! After an unanswered connection to a Service, Linux (6.12 and 7.3) takes a new SYN from the same port for a retransmission, and sends
//! it to the same dead pod for 120 s. So `cloud-init/kube-proxy.container` lowers `nf_conntrack_tcp_timeout_syn_sent` on controllers.

use futures::StreamExt as _;
use futures::future::{join_all, select_ok};
use futures::stream::FuturesOrdered;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, Tunnel};
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time;
use ktcw_model::mutex::lock;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, until};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

/// kube-proxy's port for health checks. While it is closed, the node's rules for Services are missing or out of date.
const HEARTBEAT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 10256);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
/// After its start, kube-proxy waits 30 s for its Node, which a controller without a kubelet never gets (`pkg/proxy/node.go`).
const PROXY_START: Duration = Duration::from_secs(45);
/// kube-proxy opens its ports before it reads the Services, and its health check passes with its old rules. Only its metrics show
/// when it has replaced them.
const METRICS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 10249);
/// This series appears when kube-proxy has written its rules for the first time (`pkg/proxy/nftables/proxier.go`).
const SYNC_METRIC: &str = "kubeproxy_sync_proxy_rules_last_timestamp_seconds{ip_family=\"IPv4\"}";
/// A fault waits for this lookup, so it must be short.
const CONNTRACK_TIMEOUT: Duration = Duration::from_secs(3);
const PROXY_POLL: Duration = Duration::from_millis(500);

/// Chooses the node through which connections enter the cluster, and replaces it when it fails.
pub(crate) struct Gateway {
    guest: Arc<dyn Guest>,
    /// The controllers that run kube-proxy. There is at least one.
    controllers: Vec<NodeName>,
    workers: Vec<NodeName>,
    /// The addresses of the Services of the API and of DNS. A fault may have stopped either.
    services: [SocketAddr; 2],
    state: Mutex<State>,
}

struct State {
    /// The node that carries new connections.
    current: NodeName,
    /// This node has worked, and its kube-proxy has answered ever since.
    proven: Option<NodeName>,
    /// The nodes whose connections an active fault would disturb.
    avoided: BTreeSet<NodeName>,
    /// The nodes whose kube-proxy was seen with a closed port, and has not been seen to write its rules since.
    unsynced: BTreeSet<NodeName>,
    /// It is cancelled and replaced whenever the gateway moves.
    moved: CancellationToken,
}

/// Whether a node can carry connections.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NodeHealth {
    Works,
    /// The node answers, but its kube-proxy is down or has not written its rules yet.
    ProxyNotReady,
    /// The node does not answer.
    Silent,
}

impl Gateway {
    pub(crate) fn new(guest: Arc<dyn Guest>, plan: &Plan) -> Gateway {
        let controllers: Vec<NodeName> = plan.control_planes().map(|node| node.name.clone()).collect();
        let current = controllers[0].clone();
        let state = State {
            proven: Some(current.clone()),
            current,
            avoided: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            moved: CancellationToken::new(),
        };
        let workers = plan.workers().map(|node| node.name.clone()).collect();
        let services = [(plan.network.kubernetes_service, 443).into(), (plan.network.dns_service, 53).into()];
        Gateway { guest, controllers, workers, services, state: Mutex::new(state) }
    }

    /// Waits while the controller's kube-proxy is starting, because its rules are missing or out of date until then. Moves to another
    /// controller if this one does not answer, and to any node that works if the wait times out.
    pub(crate) async fn await_proxy(&self, mut status: impl FnMut(&str)) {
        let node = self.node();
        let waited = until("a controller to reach Services", PROXY_START, PROXY_POLL, &mut status, || async {
            match self.check(&node).await {
                NodeHealth::Works => Readiness::Ready(&node),
                NodeHealth::ProxyNotReady => {
                    Readiness::NotYet(format!("waiting for kube-proxy on {node}, which needs 30 s after each start"))
                }
                NodeHealth::Silent => match self.ready_controller().await {
                    Some(ready) => Readiness::Ready(ready),
                    None => Readiness::NotYet(format!("waiting for {node} to answer")),
                },
            }
        });
        match waited.await {
            Ok(ready) => self.move_to(ready),
            Err(timeout) => {
                status(&format!("warning: {timeout}"));
                lock(&self.state).proven = None;
                self.fail_over().await;
            }
        }
    }

    async fn ready_controller(&self) -> Option<&NodeName> {
        let answers = join_all(self.controllers.iter().map(|controller| self.works(controller))).await;
        self.controllers.iter().zip(answers).find_map(|(controller, works)| works.then_some(controller))
    }

    fn node(&self) -> NodeName {
        lock(&self.state).current.clone()
    }

    fn is_avoided(&self, node: &NodeName) -> bool {
        lock(&self.state).avoided.contains(node)
    }

    /// Returns a token that is cancelled when the connections that are open now must be closed, so that clients open new ones.
    pub(crate) fn moved(&self) -> CancellationToken {
        lock(&self.state).moved.clone()
    }

    fn move_to(&self, node: &NodeName) {
        let mut state = lock(&self.state);
        state.current = node.clone();
        std::mem::take(&mut state.moved).cancel();
    }

    /// The nodes that may carry connections, the best first. A disturbed worker is never one of them: what it cannot reach would
    /// look like an outage of the application.
    fn candidates(&self) -> Vec<&NodeName> {
        let undisturbed = self.controllers.iter().chain(&self.workers).filter(|node| !self.is_avoided(node));
        undisturbed.chain(self.controllers.iter().filter(|node| self.is_avoided(node))).collect()
    }

    /// Replaces the nodes to avoid. Returns whether another node has taken over.
    pub(crate) fn avoid(&self, avoided: &BTreeSet<NodeName>) -> bool {
        lock(&self.state).avoided.clone_from(avoided);
        let current = self.node();
        let best = self.candidates()[0];
        // A disturbed controller keeps the job if no other node is better, but a disturbed worker never does.
        let must_move = avoided.contains(&current) && (!avoided.contains(best) || self.workers.contains(&current));
        if must_move {
            self.move_to(best);
        }
        must_move
    }

    /// Moves to the best node that works, which may be the same again.
    pub(crate) async fn fail_over(&self) {
        let mut answers = FuturesOrdered::new();
        for node in self.candidates() {
            answers.push_back(async move { self.works(node).await.then_some(node) });
        }
        while let Some(answer) = answers.next().await {
            // A fault may have begun meanwhile.
            if let Some(node) = answer.filter(|node| self.candidates().contains(node)) {
                return self.move_to(node);
            }
        }
    }

    /// Whether the current node works, and is not a worker that a controller should relieve.
    pub(crate) async fn is_settled(&self) -> bool {
        let node = self.node();
        let is_proven = lock(&self.state).proven.as_ref() == Some(&node);
        let works = async { if is_proven { self.heartbeat(&node).await == NodeHealth::Works } else { self.works(&node).await } };
        let reliefs = self.controllers.iter().filter(|controller| self.workers.contains(&node) && !self.is_avoided(controller));
        let (works, reliefs_work) = tokio::join!(works, join_all(reliefs.map(|controller| self.works(controller))));
        lock(&self.state).proven = works.then_some(node);
        works && !reliefs_work.contains(&true)
    }

    async fn works(&self, node: &NodeName) -> bool {
        self.check(node).await == NodeHealth::Works
    }

    /// Checks that the node's kube-proxy runs and has written its rules.
    async fn check(&self, node: &NodeName) -> NodeHealth {
        let health = self.heartbeat(node).await;
        // A worker stands in when the API is down, and the cluster may have no other Service that could prove its rules.
        if health != NodeHealth::Works || self.workers.contains(node) {
            return health;
        }
        if self.reaches_services(node).await { NodeHealth::Works } else { NodeHealth::ProxyNotReady }
    }

    async fn reaches_services(&self, node: &NodeName) -> bool {
        select_ok(self.services.map(|service| self.guest.tunnel(node, service, HEARTBEAT_TIMEOUT))).await.is_ok()
    }

    /// Checks that the node's kube-proxy runs, and has written its rules since it was last seen down.
    async fn heartbeat(&self, node: &NodeName) -> NodeHealth {
        // With the longer inner timeout, a failed tunnel can only be the node's own answer.
        match cluster_time::timeout(HEARTBEAT_TIMEOUT, self.guest.tunnel(node, HEARTBEAT.into(), HEARTBEAT_TIMEOUT * 2)).await {
            Ok(Ok(_)) => {
                let is_in_doubt = lock(&self.state).unsynced.contains(node);
                if is_in_doubt && !self.has_synced(node).await {
                    return NodeHealth::ProxyNotReady;
                }
                lock(&self.state).unsynced.remove(node);
                NodeHealth::Works
            }
            Ok(Err(GuestError::TunnelFailed { .. })) => {
                lock(&self.state).unsynced.insert(node.clone());
                NodeHealth::ProxyNotReady
            }
            _ => {
                // After a reboot, the old connection would never answer.
                self.guest.forget(node).await;
                NodeHealth::Silent
            }
        }
    }

    /// Whether the node's kube-proxy reports that it has written its rules since its start.
    async fn has_synced(&self, node: &NodeName) -> bool {
        let request = async {
            let mut tunnel = self.guest.tunnel(node, METRICS.into(), HEARTBEAT_TIMEOUT).await.ok()?;
            tunnel.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.ok()?;
            let mut response = String::new();
            tunnel.read_to_string(&mut response).await.ok()?;
            Some(response)
        };
        let response = cluster_time::timeout(HEARTBEAT_TIMEOUT, request).await.ok().flatten();
        response.is_some_and(|metrics| metrics.contains(SYNC_METRIC))
    }

    /// The pods that kube-proxy has chosen for the lasting connections to a Service. Returns `None` if the node has not answered.
    pub(crate) async fn translated_addresses(&self, service: SocketAddrV4) -> Option<Vec<Ipv4Addr>> {
        let line = format!("python3 -IS - {} {}", service.ip(), service.port());
        let command = Cmd { stdin: Some(include_bytes!("conntrack.py").to_vec()), ..Cmd::new(line, CONNTRACK_TIMEOUT) };
        let output = self.guest.run(&self.node(), command).await.ok().filter(|output| output.ok())?;
        output.stdout_text().lines().map(|line| line.parse().ok()).collect()
    }

    /// Opens a connection from the current node. If the destination refuses it or is silent, the application is to blame.
    pub(crate) async fn connect(&self, to: SocketAddr, timeout: Duration) -> Result<Tunnel, Failure> {
        self.guest.tunnel(&self.node(), to, timeout).await.map_err(|error| match error {
            GuestError::TunnelFailed { reason, .. } => Failure::application(reason),
            other => Failure::ours(other),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::samples::{Nodes, plan};
    use ktcw_model::cluster_time::Instant;
    use ktcw_model::plan::{Accel, samples};

    fn report_sync(nodes: &Nodes) {
        nodes.serve(&SocketAddr::from(METRICS).to_string(), |_| format!("HTTP/1.0 200 OK\r\n\r\n{SYNC_METRIC} 1.8e+09\n"));
    }

    /// A gateway for one controller and two workers, with its nodes and the name of the controller.
    fn gateway() -> (Arc<Nodes>, Gateway, NodeName) {
        let nodes = Arc::new(Nodes::default());
        let gateway = Gateway::new(nodes.clone(), &plan());
        nodes.serve(&SocketAddr::from(HEARTBEAT).to_string(), |_| String::new());
        let controller = gateway.node();
        (nodes, gateway, controller)
    }

    #[tokio::test(start_paused = true)]
    async fn it_waits_for_the_port_and_the_rules_of_a_kube_proxy_that_is_starting() {
        for rules_are_first in [false, true] {
            let nodes = Arc::new(Nodes::default());
            let gateway = Gateway::new(nodes.clone(), &plan());
            report_sync(&nodes);
            let mut addresses = [HEARTBEAT.into(), gateway.services[0]];
            addresses.rotate_left(usize::from(rules_are_first));
            let start = async {
                for address in addresses {
                    cluster_time::sleep(Duration::from_secs(15)).await;
                    nodes.serve(&address.to_string(), |_| String::new());
                }
            };
            let began = Instant::now();
            let mut lines = 0;
            let wait = async {
                gateway.await_proxy(|_| lines += 1).await;
                began.elapsed().as_secs()
            };
            assert_eq!(tokio::join!(start, wait).1, 30);
            assert!(lines == 1 && gateway.is_settled().await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_controller_that_never_reaches_services_is_replaced() {
        for is_silent in [false, true] {
            let (nodes, gateway, controller) = gateway();
            lock(&nodes.silent).extend(is_silent.then_some(controller));
            gateway.await_proxy(|_| ()).await;
            assert_eq!(gateway.node(), NodeName::worker(0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn it_does_not_wait_if_the_first_controller_works_or_is_down_and_another_works() {
        let nodes = Arc::new(Nodes::default());
        let gateway = Gateway::new(nodes.clone(), &samples::plan("lab", 3, 1, Accel::Tcg));
        for address in [HEARTBEAT.into(), gateway.services[0]] {
            nodes.serve(&address.to_string(), |_| String::new());
        }
        for expected in &gateway.controllers {
            gateway.await_proxy(|line| panic!("{line}")).await;
            assert_eq!(gateway.node(), *expected);
            lock(&nodes.silent).insert(expected.clone());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_slow_heartbeat_does_not_move_it_to_a_worker() {
        let (nodes, gateway, controller) = gateway();
        nodes.serve(&gateway.services[1].to_string(), |_| String::new());
        assert!(gateway.is_settled().await);
        lock(&nodes.silent).insert(controller.clone());
        assert!(!gateway.is_settled().await);
        lock(&nodes.silent).clear();
        gateway.fail_over().await;
        assert_eq!(gateway.node(), controller);
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_stands_in_while_the_controller_has_rules_but_no_kube_proxy() {
        let (nodes, gateway, controller) = gateway();
        nodes.serve(&gateway.services[0].to_string(), |_| String::new());
        assert!(gateway.is_settled().await);
        lock(&nodes.closed).insert((controller.clone(), HEARTBEAT.into()));
        assert!(!gateway.is_settled().await);
        gateway.fail_over().await;
        assert!(gateway.node() == NodeName::worker(0) && gateway.is_settled().await);
        lock(&nodes.closed).clear();
        nodes.serve(&SocketAddr::from(METRICS).to_string(), |_| "HTTP/1.0 200 OK\r\n\r\ngo_goroutines 40\n".to_owned());
        cluster_time::sleep(PROXY_START).await;
        assert!(gateway.is_settled().await, "the controller still has its old rules");
        report_sync(&nodes);
        assert!(!gateway.is_settled().await);
        gateway.fail_over().await;
        assert_eq!(gateway.node(), controller);
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_stands_in_until_a_controller_reaches_services_again() {
        let (nodes, gateway, controller) = gateway();
        let moved = gateway.moved();
        lock(&nodes.silent).insert(controller.clone());
        gateway.fail_over().await;
        assert!(gateway.node() == NodeName::worker(0) && moved.is_cancelled() && gateway.is_settled().await);
        lock(&nodes.silent).clear();
        assert!(gateway.is_settled().await, "the controller is still booting");
        nodes.serve(&gateway.services[0].to_string(), |_| String::new());
        assert!(!gateway.is_settled().await);
        gateway.fail_over().await;
        assert!(gateway.node() == controller && gateway.is_settled().await);
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_controller_a_partition_disconnects_us_instead_of_the_application() {
        let (nodes, gateway, controller) = gateway();
        let workers = [NodeName::worker(0), NodeName::worker(1)].into();
        assert!(!gateway.avoid(&workers) && gateway.is_settled().await);
        assert!(gateway.avoid(&[controller.clone()].into()) && gateway.is_settled().await);
        lock(&nodes.silent).insert(controller);
        assert!(gateway.avoid(&workers));
        gateway.fail_over().await;
        assert!(!gateway.is_settled().await);
        lock(&nodes.silent).clear();
        assert!(!gateway.is_settled().await, "the controller is still booting");
        gateway.avoid(&BTreeSet::new());
        gateway.fail_over().await;
        assert!(gateway.is_settled().await);
    }
}
