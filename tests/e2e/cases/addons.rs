//! The add-ons work: storage, load balancer, network policies and metrics.

use super::ports::{WORKER_PORTS, listening};
use crate::support::rig::{Finished, Rig, command, curl, eventually, step, virsh};
use ktcw_engine::Reason;
use serde_json::{Value, json};
use std::time::Duration;

fn apply(cluster: &Rig, object: &Value) -> Finished {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), object.to_string()).expect("written");
    cluster.run(&["kubectl", "apply", "-f", &file.path().display().to_string()])
}

/// The node whose smoke-test pod answers.
fn answer(url: &str) -> Option<String> {
    let ran = curl(2, &["--fail", url]);
    (ran.code == 0).then(|| ran.out.trim().to_owned())
}

pub(crate) fn a_service_keeps_its_address_when_the_worker_that_has_it_loses_power(cluster: &Rig) {
    let spec = json!({ "type": "LoadBalancer", "selector": { "app": "witness" }, "ports": [{ "port": 80, "targetPort": 8080 }] });
    let metadata = json!({ "name": "public", "namespace": "ktcw-system" });
    apply(cluster, &json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec })).exits(0);
    let url = cluster.run(&["open", "public", "-n", "ktcw-system"]).exits(0).out.trim().to_owned();
    let gateway = cluster.plan()["network"]["gateway"].as_str().expect("an address").to_owned();
    assert_eq!(url, format!("http://{gateway}:80/").replace(".1:", ".201:"));
    eventually("the service answers", Duration::from_secs(30), || answer(&url).is_some());
    cluster.refuses(&["open", "missing"], Reason::NotFound).exits(2).mentions("missing");

    // The address resolves to the MAC address of the worker that announces it.
    let address = url.trim_start_matches("http://").split(':').next().expect("an address").to_owned();
    let neighbour = command("ip", &["neigh", "show", &address]).exits(0).out;
    let plan = cluster.plan();
    let nodes = plan["nodes"].as_array().expect("nodes");
    let holder = nodes.iter().find(|node| neighbour.contains(node["mac"].as_str().expect("a MAC address")));
    let holder = holder.unwrap_or_else(|| panic!("{neighbour}"))["name"].as_str().expect("a name").to_owned();
    virsh(&["destroy", &format!("{}-{holder}", cluster.cluster)]).exits(0);
    // Until Kubernetes notices that the node is gone, half of the connections still go to its pod.
    let took = eventually("another worker has the address", Duration::from_secs(60), || answer(&url).is_some());
    step(&format!("{address} moved from {holder} within {:.1} s", took.as_secs_f64()));
}

pub(crate) fn network_policies_are_enforced_and_pods_are_measured(cluster: &Rig) {
    let pods = ["kubectl", "-n", "ktcw-system", "get", "pods", "-l", "app=witness", "-o"];
    let read = |path: &str| cluster.run(&[&pods[..], &[&format!("jsonpath={path}")]].concat()).exits(0).out;
    let from = read("{.items[0].metadata.name}");
    let to = read("{.items[1].status.podIP}");
    // A failure of `kubectl exec` itself must not count as a blocked request.
    let script = format!("wget -q -T 2 -O - http://{to}:8080/ && echo reached || echo blocked");
    let asks = || {
        cluster.run(&["kubectl", "-n", "ktcw-system", "exec", &from, "--", "sh", "-c", &script]).exits(0).out.contains("reached")
    };
    assert!(asks(), "there is no policy yet");
    let closed = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": { "name": "closed", "namespace": "ktcw-system" },
        "spec": { "podSelector": { "matchLabels": { "app": "witness" } }, "policyTypes": ["Ingress"] },
    });
    apply(cluster, &closed).exits(0);
    eventually("the policy blocks traffic between the pods", Duration::from_secs(30), || !asks());
    cluster.run(&["kubectl", "-n", "ktcw-system", "delete", "networkpolicy", "closed"]).exits(0);
    eventually("pods answer again", Duration::from_secs(30), asks);
    let top = || cluster.run(&["kubectl", "top", "pods", "-n", "ktcw-system"]);
    eventually("kubectl top has metrics for the pods", Duration::from_secs(90), || top().out.contains("witness"));
    let status = cluster.status();
    for addon in ["load-balancer", "metrics", "network-policies", "storage"] {
        assert_eq!(status["addons"][addon], true, "{addon}: {status}");
    }
}

/// MetalLB's speakers use 7946 and encrypt their messages with a shared key.
pub(crate) fn only_the_load_balancer_opens_a_port(cluster: &Rig) {
    for node in ["worker-0", "worker-1"] {
        assert_eq!(listening(cluster, node), WORKER_PORTS.into_iter().chain([7946]).collect(), "the open ports of {node}");
    }
}

pub(crate) fn a_claim_larger_than_the_disk_is_refused(cluster: &Rig) {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "11Gi" } } });
    let claim = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "large" }, "spec": spec });
    apply(cluster, &claim).exits(1).mentions("10 GiB").mentions("--volume-disk");
}
