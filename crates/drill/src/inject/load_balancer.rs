//! A temporary service of type LoadBalancer, for drills that watch its address move between workers.

use ktcw_clients::kube::Api;
use ktcw_model::cluster_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, until};
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub(super) const PATH: &str = "/api/v1/namespaces/ktcw-system/services/ktcw-drill-probe";

/// A smoke-test pod answers with the name of its node. With the policy `Local`, that is the node that holds the address.
const MANIFEST: &str = "\
apiVersion: v1
kind: Service
metadata: {name: ktcw-drill-probe, namespace: ktcw-system}
spec: {type: LoadBalancer, externalTrafficPolicy: Local, selector: {app: witness}, ports: [{port: 80, targetPort: 8080}]}
";

/// Creates the service, and returns its address once it answers. The error has the last status.
pub(super) async fn create(plan: &Plan, api: &Api) -> Result<Ipv4Addr, String> {
    let (vip, timeout) = (plan.network.vip, plan.timers.probe_deadline());
    api.apply(vip, MANIFEST, timeout).await.map_err(|error| error.to_string())?;
    let probe = || async {
        let service = api.get_json(vip, PATH, timeout).await.unwrap_or_default();
        match service.pointer("/status/loadBalancer/ingress/0/ip").and_then(|ip| ip.as_str()?.parse().ok()) {
            Some(address) if holder(plan, address).await.is_some() => Readiness::Ready(address),
            Some(address) => Readiness::NotYet(format!("{address} does not answer")),
            None => Readiness::NotYet("it has no IP address".to_owned()),
        }
    };
    let waited = until("a LoadBalancer service to be ready", timeout * 2, Duration::from_millis(500), |_| (), probe);
    waited.await.map_err(|error| error.to_string())
}

/// The worker that answers the host's request to the address within one election timeout.
pub(super) async fn holder(plan: &Plan, address: Ipv4Addr) -> Option<NodeName> {
    let request = async {
        let mut stream = TcpStream::connect((address, 80)).await.ok()?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.ok()?;
        let mut response = String::new();
        stream.take(4096).read_to_string(&mut response).await.ok()?;
        NodeName::parse(response.lines().last()?).ok()
    };
    cluster_time::timeout(plan.timers.etcd_election(), request).await.ok()?
}
