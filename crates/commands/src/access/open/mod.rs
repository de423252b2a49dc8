//! `ktcw-vm open`: finds the address of a Service. Forwards a local port if the user's network does not reach it.

pub mod routes;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use ktcw_adapters::kube::objects::load_balancer_address;
use ktcw_adapters::kube::{Api, retry_read};
use ktcw_adapters::netns;
use ktcw_adapters::ssh::quote;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::port_forward::{ForwardTarget, forward_all, listen_for_user};
use ktcw_model::cluster_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, retry};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// How long a Service may take to get an address, and then to accept a connection.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// An open service.
pub struct Opened {
    /// Where the user reaches it.
    pub address: SocketAddr,
    /// Forwards `address` to the service. It is `None` if the user's network reaches it directly.
    pub forward: Option<Forward>,
}

/// A bound local port and its destination. Connections wait until [`serve`] runs.
pub struct Forward {
    session: Session,
    listener: TcpListener,
    target: ForwardTarget,
}

/// Finds where the user reaches a port of a Service, by default its first. Binds a local port if the Service must be forwarded.
///
/// # Errors
/// `Reason::NotFound` if the Service does not exist. `Kind::Failed` if it lacks the port, is headless or of type `ExternalName`, or has no
/// address or does not answer after 30 s of cluster time. See also the [common errors](crate#errors).
pub async fn open(env: &Env, namespace: &str, name: &str, port: Option<u16>) -> Result<Opened, OpError> {
    let session = Session::open(env)?;
    let lookup = ServiceLookup { api: session.api()?, plan: &session.plan, namespace, name, port };
    let target = lookup.await_target().await?;
    if target.direct && netns::runs_in_caller_network() {
        let address = SocketAddr::from((target.address, target.port));
        lookup.await_connection(address).await?;
        return Ok(Opened { address, forward: None });
    }
    // Use the same port if it is free, because it is easier to remember.
    let listen = |port: u16| listen_for_user(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let listener = listen(target.port).or_else(|_| listen(0)).map_err(OpError::failed)?;
    let address = listener.local_addr().map_err(OpError::failed)?;
    Ok(Opened { address, forward: Some(Forward { session, listener, target }) })
}

/// The port of a Service that the user wants to reach.
struct ServiceLookup<'a> {
    api: Api,
    plan: &'a Plan,
    namespace: &'a str,
    name: &'a str,
    port: Option<u16>,
}

impl ServiceLookup<'_> {
    /// Waits until the Service has an address. A new one gets it after a moment.
    async fn await_target(&self) -> Result<ForwardTarget, OpError> {
        let found =
            retry("an IP address", SERVICE_TIMEOUT, || async { self.find_target().await.transpose().ok_or("no address") });
        found.await.unwrap_or_else(|_| {
            let hint = format!("{} describe service {}", self.kubectl(), quote(self.name));
            Err(OpError::failed(format!("service {} has no IP address yet", self.name)).hint(hint))
        })
    }

    /// Reads the Service once. Returns `None` if it has no address yet.
    async fn find_target(&self) -> Result<Option<ForwardTarget>, OpError> {
        let ServiceLookup { api, namespace, name, .. } = self;
        let Some(service) = retry_read(|| api.service(namespace, name)).await? else {
            return Err(OpError::usage(format!("there is no service {name} in namespace {namespace}"))
                .reason(Reason::NotFound)
                .hint(format!("{} get services", self.kubectl())));
        };
        target(&service, self.port, self.plan).map_err(|why| OpError::failed(format!("service {name} {why}")))
    }

    /// Waits until the Service accepts a connection at `address`.
    async fn await_connection(&self, address: SocketAddr) -> Result<(), OpError> {
        let connected = retry("an answer", SERVICE_TIMEOUT, || async move {
            match cluster_time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(_)) => Readiness::Ready(()),
                Ok(Err(error)) => Readiness::NotYet(error.to_string()),
                Err(_) => Readiness::NotYet("no answer".to_owned()),
            }
        });
        connected.await.map_err(|_| {
            OpError::failed(format!("service {} does not answer at {address}", self.name))
                .hint(format!("to see whether its pods are ready: {} get pods", self.kubectl()))
        })
    }

    /// The start of a `kubectl` command for the Service's namespace, for hints.
    fn kubectl(&self) -> String {
        format!("ktcw-vm kubectl -c {} -n {}", self.plan.cluster, quote(self.namespace))
    }
}

/// Forwards connections until Ctrl-C.
///
/// # Errors
/// `Kind::Failed` if the SSH keys are unusable, or the port cannot accept connections. A connection that fails is only reported.
pub async fn serve(env: &Env, forward: Forward) -> Result<(), OpError> {
    let Forward { session, listener, target } = forward;
    forward_all(env, &session, listener, target).await
}

/// The best address of a Service: its load balancer, else a node port, else its cluster IP, which only the nodes can reach.
/// Returns `None` if the load balancer has not given it an address yet. The error completes a sentence that starts with the Service.
fn target(service: &Service, port: Option<u16>, plan: &Plan) -> Result<Option<ForwardTarget>, String> {
    let spec = service.spec.clone().unwrap_or_default();
    let chosen = choose_port(spec.ports.as_deref().unwrap_or_default(), port)?;
    if spec.type_.as_deref() == Some("LoadBalancer") {
        if let Some(address) = load_balancer_address(service) {
            return direct_target(address, chosen.port, plan).map(Some);
        }
        if plan.addons.iter().any(|addon| addon.name == "load-balancer") {
            return Ok(None);
        }
    }
    if let Some(worker) = plan.kubelets().next()
        && let Some(node_port) = chosen.node_port.filter(|port| *port != 0)
    {
        return direct_target(worker.ip, node_port, plan).map(Some);
    }
    let cluster_ip = spec.cluster_ip.as_deref().unwrap_or_default().parse();
    let cluster_ip = cluster_ip.map_err(|_| "cannot be opened: it is headless (clusterIP: None) or of type ExternalName")?;
    Ok(Some(ForwardTarget { direct: false, ..direct_target(cluster_ip, chosen.port, plan)? }))
}

/// The port with the `wanted` number, or else the first.
fn choose_port(ports: &[ServicePort], wanted: Option<u16>) -> Result<&ServicePort, String> {
    let Some(wanted) = wanted else { return ports.first().ok_or_else(|| "has no ports".to_owned()) };
    ports.iter().find(|port| port.port == i32::from(wanted)).ok_or_else(|| {
        let numbers: Vec<String> = ports.iter().map(|port| port.port.to_string()).collect();
        format!("has no port {wanted}; its ports: {}", numbers.join(", "))
    })
}

/// A target that the host can reach itself, and also through any node with a kubelet.
fn direct_target(address: Ipv4Addr, port: i32, plan: &Plan) -> Result<ForwardTarget, String> {
    let port = u16::try_from(port).map_err(|_| "has an invalid port")?;
    let via: Vec<NodeName> = plan.kubelets().map(|node| node.name.clone()).collect();
    Ok(ForwardTarget { address, port, direct: true, via })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::samples;
    use serde_json::json;

    #[test]
    fn each_type_of_service_has_its_best_address() {
        let plan = samples::plan("lab", 1, 2, samples::kvm());
        let find = |kind: &str, ingress: serde_json::Value, node_port: u16, port| {
            let ports = json!([{ "port": 80, "nodePort": node_port }, { "port": 443 }]);
            let service = json!({
                "spec": { "type": kind, "clusterIP": "10.96.0.7", "ports": ports },
                "status": { "loadBalancer": { "ingress": ingress } },
            });
            let found = target(&serde_json::from_value(service).expect("a service"), port, &plan);
            found.map(|found| found.map_or("none yet".to_owned(), |target| format!("{}:{}", target.address, target.port)))
        };
        assert_eq!(find("LoadBalancer", json!([{ "ip": "192.168.77.201" }]), 30080, None).as_deref(), Ok("192.168.77.201:80"));
        assert_eq!(find("LoadBalancer", json!([]), 30080, None), Ok("none yet".to_owned()));
        assert_eq!(find("NodePort", json!([]), 30080, None).as_deref(), Ok("192.168.77.101:30080"));
        assert_eq!(find("ClusterIP", json!([]), 0, Some(443)).as_deref(), Ok("10.96.0.7:443"));
        insta::assert_snapshot!(find("ClusterIP", json!([]), 0, Some(8080)).expect_err("no such port"));
    }
}
