//! `ktcw-vm open`: finds the address of a Service. Forwards a local port if the user's network does not reach it.

pub mod routes;

use ktcw_clients::kube::{ApiError, retry_read};
use ktcw_clients::netns;
use ktcw_clients::ssh::quote;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::port_forward::{ForwardTarget, forward_all, listen_for_user};
use ktcw_model::cluster_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, until};
use serde::Deserialize;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// The part of a Service that says where it is.
#[derive(Debug, Deserialize)]
struct Service {
    spec: ServiceSpec,
    #[serde(default)]
    status: ServiceStatus,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServiceSpec {
    #[serde(default, rename = "type")]
    kind: String,
    #[serde(default, rename = "clusterIP")]
    cluster_ip: String,
    #[serde(default)]
    ports: Vec<Port>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    port: u16,
    #[serde(default)]
    node_port: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceStatus {
    load_balancer: LoadBalancer,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<Ingress>,
}

#[derive(Debug, Deserialize)]
struct Ingress {
    ip: Option<Ipv4Addr>,
}

/// An open service.
pub struct Opened {
    /// Where the user reaches it.
    pub at: SocketAddr,
    /// Forwards `at` to the service. `None`: the user's network reaches it directly.
    pub forward: Option<Forward>,
}

pub struct Forward {
    session: Session,
    listener: TcpListener,
    target: ForwardTarget,
}

const NO_ADDRESS: &str = "has no IP address yet";

/// Finds where the user reaches a port of a Service. `port`: the Service's own; `None`: its first.
pub async fn open(env: &Env, namespace: &str, name: &str, port: Option<u16>) -> Result<Opened, OpError> {
    let session = Session::open(env)?;
    let plan = session.plan.clone();
    let flag = format!("-c {} -n {}", plan.cluster, quote(namespace));
    let path = format!("/api/v1/namespaces/{namespace}/services/{name}");
    let api = session.api()?;
    let find = || async {
        let object = match retry_read(|| api.get_json(plan.network.vip, &path, plan.timers.probe_deadline())).await {
            Ok(object) => object,
            Err(ApiError::Status { status: 404, .. }) => {
                let missing = format!("there is no service {name} in namespace {namespace}");
                return Readiness::Ready(Err(OpError::usage(missing)
                    .reason(Reason::NotFound)
                    .hint(format!("ktcw-vm kubectl {flag} get services"))));
            }
            Err(error) => return Readiness::Ready(Err(error.into())),
        };
        let found =
            serde_json::from_value(object).map_err(|error| error.to_string()).and_then(|service| target(&service, port, &plan));
        match found {
            Err(why) if why == NO_ADDRESS => Readiness::NotYet(why),
            found => Readiness::Ready(found.map_err(|why| OpError::failed(format!("service {name} {why}")))),
        }
    };
    // A new service gets its address after a moment.
    let waited = until("an IP address", Duration::from_secs(30), Duration::from_millis(500), |_| (), find).await;
    let target = waited.unwrap_or_else(|_| {
        let hint = format!("ktcw-vm kubectl {flag} describe service {}", quote(name));
        Err(OpError::failed(format!("service {name} {NO_ADDRESS}")).hint(hint))
    })?;
    let at = SocketAddr::from((target.address, target.port));
    if target.direct && netns::runs_in_caller_network() {
        let connect = || async move {
            match cluster_time::timeout(Duration::from_secs(2), TcpStream::connect(at)).await {
                Ok(Ok(_)) => Readiness::Ready(()),
                Ok(Err(error)) => Readiness::NotYet(error.to_string()),
                Err(_) => Readiness::NotYet("no answer".to_owned()),
            }
        };
        let answered = until("an answer", Duration::from_secs(30), Duration::from_millis(500), |_| (), connect).await;
        return answered.map(|()| Opened { at, forward: None }).map_err(|_| {
            OpError::failed(format!("service {name} does not answer at {at}"))
                .hint(format!("to see whether its pods are ready: ktcw-vm kubectl {flag} get pods"))
        });
    }
    // The same port if it is free, because it is easier to remember.
    let local = |port: u16| listen_for_user(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let listener = local(target.port).or_else(|_| local(0)).map_err(OpError::failed)?;
    let at = listener.local_addr().map_err(OpError::failed)?;
    Ok(Opened { at, forward: Some(Forward { session, listener, target }) })
}

/// Forwards connections until Ctrl-C.
pub async fn serve(env: &Env, forward: Forward) -> Result<(), OpError> {
    let Forward { session, listener, target } = forward;
    forward_all(env, &session, listener, target).await
}

/// The best address: of the load balancer, a node port, or inside the cluster. The error completes a sentence.
fn target(service: &Service, port: Option<u16>, plan: &Plan) -> Result<ForwardTarget, String> {
    let ports = &service.spec.ports;
    let listed = || ports.iter().map(|port| port.port.to_string()).collect::<Vec<_>>().join(", ");
    let chosen = match port {
        None => ports.first().ok_or("has no ports")?,
        Some(port) => {
            ports.iter().find(|own| own.port == port).ok_or_else(|| format!("has no port {port}; its ports: {}", listed()))?
        }
    };
    let via: Vec<NodeName> = plan.kubelets().map(|node| node.name.clone()).collect();
    let balanced = service.status.load_balancer.ingress.iter().find_map(|ingress| ingress.ip);
    let worker = plan.kubelets().next().map(|node| node.ip);
    let (address, port, direct) = match (service.spec.kind.as_str(), balanced, worker) {
        ("LoadBalancer", Some(address), _) => (address, chosen.port, true),
        ("LoadBalancer", None, _) if plan.addons.iter().any(|addon| addon.name == "load-balancer") => {
            return Err(NO_ADDRESS.to_owned());
        }
        (_, _, Some(worker)) if chosen.node_port != 0 => (worker, chosen.node_port, true),
        _ => {
            let address = service.spec.cluster_ip.parse();
            let address = address.map_err(|_| "cannot be opened: it is headless (clusterIP: None) or of type ExternalName")?;
            (address, chosen.port, false)
        }
    };
    Ok(ForwardTarget { address, port, direct, via })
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
            found.map(|target| format!("{}:{}", target.address, target.port))
        };
        assert_eq!(find("LoadBalancer", json!([{ "ip": "192.168.77.201" }]), 30080, None).as_deref(), Ok("192.168.77.201:80"));
        assert_eq!(find("LoadBalancer", json!([]), 30080, None), Err(NO_ADDRESS.to_owned()));
        assert_eq!(find("NodePort", json!([]), 30080, None).as_deref(), Ok("192.168.77.101:30080"));
        assert_eq!(find("ClusterIP", json!([]), 0, Some(443)).as_deref(), Ok("10.96.0.7:443"));
        insta::assert_snapshot!(find("ClusterIP", json!([]), 0, Some(8080)).expect_err("no such port"));
    }
}
