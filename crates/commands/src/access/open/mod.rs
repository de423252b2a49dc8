//! `ktcw-vm open`: finds the address of a Service. Forwards a local port if the user's network does not reach it.

pub mod routes;

use k8s_openapi::api::core::v1::Service;
use ktcw_adapters::kube::objects::load_balancer_address;
use ktcw_adapters::kube::retry_read;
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

/// An open service.
pub struct Opened {
    /// Where the user reaches it.
    pub at: SocketAddr,
    /// Forwards `at` to the service. `None`: the user's network reaches it directly.
    pub forward: Option<Forward>,
}

/// A bound local port and its destination. Connections wait until [`serve`] runs.
pub struct Forward {
    session: Session,
    listener: TcpListener,
    target: ForwardTarget,
}

/// Finds where the user reaches a port of a Service. `port`: the Service's own; `None`: its first.
///
/// # Errors
/// `Reason::NotFound` if the Service does not exist. `Kind::Failed` if it lacks the port, is headless or of type `ExternalName`, or has no
/// address or does not answer after 30 s of cluster time. See also the [common errors](crate#errors).
pub async fn open(env: &Env, namespace: &str, name: &str, port: Option<u16>) -> Result<Opened, OpError> {
    let session = Session::open(env)?;
    let plan = session.plan.clone();
    let flag = format!("-c {} -n {}", plan.cluster, quote(namespace));

    let api = session.api()?;
    let find = || async {
        let found = async {
            let missing =
                || OpError::usage(format!("there is no service {name} in namespace {namespace}")).reason(Reason::NotFound);
            let service = retry_read(|| api.service(namespace, name)).await?;
            let service = service.ok_or_else(|| missing().hint(format!("ktcw-vm kubectl {flag} get services")))?;
            target(&service, port, &plan).map_err(|why| OpError::failed(format!("service {name} {why}")))
        };
        found.await.transpose().ok_or("no address")
    };
    // A new service gets its address after a moment.
    let waited = retry("an IP address", Duration::from_secs(30), find).await;
    let target = waited.unwrap_or_else(|_| {
        let hint = format!("ktcw-vm kubectl {flag} describe service {}", quote(name));
        Err(OpError::failed(format!("service {name} has no IP address yet")).hint(hint))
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
        let answered = retry("an answer", Duration::from_secs(30), connect).await;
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
///
/// # Errors
/// `Kind::Failed` if the SSH keys are unusable, or the port cannot accept connections. A connection that fails is only reported.
pub async fn serve(env: &Env, forward: Forward) -> Result<(), OpError> {
    let Forward { session, listener, target } = forward;
    forward_all(env, &session, listener, target).await
}

/// The best address: of the load balancer, a node port, or inside the cluster. `None`: it has none yet. The error completes a sentence.
fn target(service: &Service, port: Option<u16>, plan: &Plan) -> Result<Option<ForwardTarget>, String> {
    let spec = service.spec.clone().unwrap_or_default();
    let ports = spec.ports.unwrap_or_default();
    let listed = || ports.iter().map(|port| port.port.to_string()).collect::<Vec<_>>().join(", ");
    let chosen = match port {
        None => ports.first().ok_or("has no ports")?,
        Some(port) => ports
            .iter()
            .find(|own| own.port == i32::from(port))
            .ok_or_else(|| format!("has no port {port}; its ports: {}", listed()))?,
    };
    let via: Vec<NodeName> = plan.kubelets().map(|node| node.name.clone()).collect();

    let worker = plan.kubelets().next().map(|node| node.ip);
    let (address, port, direct) =
        match (spec.type_.as_deref().unwrap_or_default(), load_balancer_address(service), worker.zip(chosen.node_port)) {
            ("LoadBalancer", Some(address), _) => (address, chosen.port, true),
            ("LoadBalancer", None, _) if plan.addons.iter().any(|addon| addon.name == "load-balancer") => return Ok(None),
            (_, _, Some((worker, node_port))) if node_port != 0 => (worker, node_port, true),
            _ => {
                let address = spec.cluster_ip.unwrap_or_default().parse();
                let address =
                    address.map_err(|_| "cannot be opened: it is headless (clusterIP: None) or of type ExternalName")?;
                (address, chosen.port, false)
            }
        };
    Ok(Some(ForwardTarget { address, port: u16::try_from(port).map_err(|_| "has an invalid port")?, direct, via }))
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
