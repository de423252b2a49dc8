//! Reads common facts from Kubernetes objects and node output: readiness, lease holders and the VIP.

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod, Service};
use ktcw_model::addons::WorkloadKind;
use ktcw_model::plan::Workload;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use kube::api::ObjectMeta;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

/// A condition in the status of a node or pod.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Condition {
    /// The API's field `type`, such as `Ready` or `MemoryPressure`.
    #[serde(rename = "type")]
    pub kind: String,
    /// `True`, `False` or `Unknown`.
    pub status: String,
    /// The cause as one word, such as `KubeletNotReady`. It may be empty.
    #[serde(default)]
    pub reason: String,
    /// The cause as text for people. It may be empty.
    #[serde(default)]
    pub message: String,
}

impl Condition {
    /// Whether the condition holds. `Unknown` counts as false.
    pub fn is_true(&self) -> bool {
        self.status == "True"
    }
}

/// Returns the `Ready` condition, or `None` until its controller has written one.
pub fn find_ready(conditions: &[Condition]) -> Option<&Condition> {
    conditions.iter().find(|condition| condition.kind == "Ready")
}

/// Returns the node's `Ready` condition, or `None` until the kubelet has reported.
pub fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == "Ready")
}

/// Returns the node's name, or `None` for a Node that ktcw-vm did not create.
pub fn node_name(node: &Node) -> Option<NodeName> {
    NodeName::parse(node.metadata.name.as_ref()?).ok()
}

/// Returns `NAMESPACE/NAME`.
pub fn full_name(object: &ObjectMeta) -> String {
    one_line(&[&object.namespace, &object.name].map(|part| part.as_deref().unwrap_or_default()).join("/"))
}

/// How long the pod's containers may take to end after its deletion.
pub fn grace_period(pod: &Pod) -> Duration {
    const KUBERNETES_DEFAULT: Duration = Duration::from_secs(30);
    let from_spec = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    match pod.metadata.deletion_grace_period_seconds.or(from_spec) {
        Some(seconds) => Duration::from_secs(seconds.clamp(0, u32::MAX.into()).unsigned_abs()),
        None => KUBERNETES_DEFAULT,
    }
}

/// Whether the object only shows a static pod, which a kubelet runs from a file. Deleting the object does not affect that pod.
pub fn is_mirror(pod: &Pod) -> bool {
    pod.metadata.annotations.as_ref().is_some_and(|all| all.contains_key("kubernetes.io/config.mirror"))
}

/// Whether the pod's phase is `Succeeded` or `Failed`, so that its containers never run again.
pub fn has_ended(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")))
}

/// Whether the pod's volume with this name is mounted, and no container can write to it.
pub fn is_read_only(pod: &Pod, volume: &str) -> bool {
    let containers = pod.spec.iter().flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
    let all_mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    let mut mounts = all_mounts.filter(|mount| mount.name == volume).peekable();
    mounts.peek().is_some() && mounts.all(|mount| mount.read_only == Some(true))
}

/// Whether the pod is Ready, and is not being deleted.
pub fn is_serving(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    pod.metadata.deletion_timestamp.is_none()
        && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The first IPv4 address in the Service's load balancer status, or `None` until one is assigned.
pub fn load_balancer_address(service: &Service) -> Option<Ipv4Addr> {
    let entries = service.status.as_ref()?.load_balancer.as_ref()?.ingress.as_ref()?;
    entries.iter().find_map(|entry| entry.ip.as_ref()?.parse().ok())
}

/// The `spec` of a lease for leader election. It names a stopped leader until another takes over, unless that leader released it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeaseSpec {
    /// The node's name and a random part, such as `controller-0_2f…`. It is empty if there is no holder.
    #[serde(default)]
    pub holder_identity: String,
    /// How long other candidates wait after the last renewal before they take over, in cluster time.
    pub lease_duration_seconds: u32,
    /// The last renewal, by the holder's clock.
    pub renew_time: Timestamp,
    /// How often the holder has changed.
    #[serde(default)]
    pub lease_transitions: u32,
}

/// The API path of the leases for leader election.
pub const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// Whether a Deployment has a ready pod, or a DaemonSet one on each of `workers` nodes. The user may have asked for fewer.
pub fn is_workload_ready(workload: &Workload, object: &Value, workers: u64) -> bool {
    match workload.kind {
        WorkloadKind::Deployment => Deployment::deserialize(object).is_ok_and(|deployment| {
            let is_scaled_to_zero = deployment.spec.and_then(|spec| spec.replicas) == Some(0);
            is_scaled_to_zero || deployment.status.and_then(|status| status.ready_replicas).unwrap_or(0) >= 1
        }),
        WorkloadKind::DaemonSet => DaemonSet::deserialize(object).is_ok_and(|daemon_set| {
            let pod = daemon_set.spec.and_then(|spec| spec.template.spec).unwrap_or_default();
            let selects_nodes = pod.node_selector.is_some() || pod.affinity.is_some();
            match daemon_set.status {
                Some(status) if selects_nodes => status.number_ready >= status.desired_number_scheduled,
                Some(status) => u64::try_from(status.number_ready).unwrap_or(0) >= workers,
                None => workers == 0,
            }
        }),
    }
}

/// A node's own IP addresses, from its `/proc/net/fib_trie`: each `|-- ADDRESS` line is followed by lines with its type. Reading the file
/// needs no process on the node.
pub fn local_addresses(body: &str) -> BTreeSet<&str> {
    let mut last_address = None;
    let mut own = BTreeSet::new();
    for line in body.lines() {
        let mut words = line.split_whitespace().skip_while(|word| *word != "|--").skip(1);
        if let Some(address) = words.next() {
            last_address = Some(address);
        } else if line.ends_with("/32 host LOCAL") {
            own.extend(last_address);
        }
    }
    own
}

/// The command that lists a node's addresses, on one line that starts with `eth0`.
pub const LIST_ADDRESSES: &str = "ip -4 -br addr show dev eth0";

/// The node that has the VIP, from the result of `has_vip` for each node. During a network partition several nodes have it. All
/// commands then name the first one, and `verify` reports the conflict.
pub fn vip_holder<T>(nodes: impl IntoIterator<Item = (T, bool)>) -> Option<T> {
    nodes.into_iter().find(|(_, has_vip)| *has_vip).map(|(node, _)| node)
}

/// Whether the output of `LIST_ADDRESSES` lists the virtual IP address, which keepalived adds with a /32 prefix.
pub fn has_vip(output: &str, vip: Ipv4Addr) -> bool {
    let address = format!("{vip}/32");
    output.split_whitespace().any(|word| word == address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_daemon_set_needs_a_ready_pod_on_every_worker() {
        let workload = |kind| Workload { kind, namespace: "a".to_owned(), name: "b".to_owned() };
        let status = json!({"status": {"readyReplicas": 1, "numberReady": 2}});
        assert!(is_workload_ready(&workload(WorkloadKind::Deployment), &status, 3));
        assert!(is_workload_ready(&workload(WorkloadKind::DaemonSet), &status, 2));
        assert!(!is_workload_ready(&workload(WorkloadKind::DaemonSet), &status, 3));
        assert!(!is_workload_ready(&workload(WorkloadKind::Deployment), &json!({}), 0));
    }

    #[test]
    fn the_vip_is_distinguished_from_other_addresses() {
        let vip = Ipv4Addr::new(192, 168, 77, 10);
        assert!(has_vip("eth0  UP  192.168.77.11/24 192.168.77.10/32", vip));
        assert!(!has_vip("eth0  UP  192.168.77.10/24 192.168.77.100/32", vip));
    }

    #[test]
    fn only_local_addresses_are_returned() {
        let text = "/proc/net/fib_trie:Main:\n/proc/net/fib_trie:  +-- 0.0.0.0/0 3 0 5\n\
                    /proc/net/fib_trie:           |-- 10.244.101.0\n/proc/net/fib_trie:              /24 link UNICAST\n\
                    /proc/net/fib_trie:           |-- 192.168.77.10\n/proc/net/fib_trie:              /32 host LOCAL\n\
                    /proc/net/fib_trie:           |-- 127.0.0.0\n/proc/net/fib_trie:              /8 host LOCAL\n\
                    /proc/net/fib_trie:           |-- 127.0.0.1\n/proc/net/fib_trie:              /32 host LOCAL\n\
                    /proc/net/fib_trie:           |-- 192.168.77.255\n/proc/net/fib_trie:              /32 link BROADCAST\nnonsense\n";
        assert_eq!(local_addresses(text), ["127.0.0.1", "192.168.77.10"].into());
    }
}
