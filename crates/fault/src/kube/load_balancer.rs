//! A temporary service of type LoadBalancer, for drills that watch its address move between workers.

use crate::model::error::FaultError;
use ktcw_adapters::kube::Api;
use ktcw_adapters::kube::objects::load_balancer_address;
use ktcw_model::cluster_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{Readiness, retry};
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const NAME: &str = "ktcw-drill-probe";

/// The service in front of the smoke-test pods. Such a pod answers with the name of its node. With the policy `Local`, that is the node
/// that holds the address.
pub(super) fn service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": NAME, "namespace": "ktcw-system" },
        "spec": {
            "type": "LoadBalancer", "externalTrafficPolicy": "Local",
            "selector": { "app": "witness" }, "ports": [{ "port": 80, "targetPort": 8080 }],
        },
    })
}

/// Creates the service, and returns its address once it answers. The error has the last status.
pub(super) async fn create(plan: &Plan, api: &Api) -> Result<Ipv4Addr, FaultError> {
    api.force_apply(&service()).await.map_err(FaultError::unhealthy)?;
    let ready = retry("a LoadBalancer service to be ready", plan.timers.probe_deadline() * 2, || async {
        match api.service("ktcw-system", NAME).await.ok().flatten().as_ref().and_then(load_balancer_address) {
            Some(address) if holder(plan, address).await.is_some() => Readiness::Ready(address),
            Some(address) => Readiness::NotYet(format!("{address} does not answer")),
            None => Readiness::NotYet("it has no IP address".to_owned()),
        }
    });
    ready.await.map_err(FaultError::unhealthy)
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
