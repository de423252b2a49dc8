//! systemd units for each role, and their timeouts.

use super::Timers;
use crate::spec::{ClusterSpec, Component, NodeName, Settings};

/// Components that use leader election. Their leases in `kube-system` have the same names.
pub const ELECTIONS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

/// The node's name from the `holderIdentity` of a lease, for example `controller-0` from `controller-0_2f…`.
pub fn lease_holder(identity: &str) -> &str {
    identity.split('_').next().unwrap_or_default()
}

/// Units of a node in start order.
pub(crate) fn of_node(spec: &ClusterSpec, node: &NodeName) -> Vec<String> {
    let mut names = Vec::new();
    if spec.runs(node, Component::Etcd) {
        names.push("etcd");
    }
    if spec.runs(node, Component::Apiserver) {
        names.extend(["kube-apiserver", "kube-controller-manager", "kube-scheduler", "keepalived", "ktcw-apiserver-ready"]);
    }
    if spec.runs(node, Component::Kubelet) {
        names.push("containerd");
        if spec.network.cni.is_built_in() {
            names.push("ktcw-pod-egress");
        }
        names.push("kubelet");
    }
    if spec.runs(node, Component::KubeProxy) {
        names.push("kube-proxy");
    }
    names.iter().map(|name| format!("{name}.service")).collect()
}

/// The timers that result from the user's arguments.
pub(crate) fn effective_timers(settings: &Settings) -> Timers {
    let default = timers();
    Timers {
        etcd_heartbeat_ms: etcd_number(settings, "heartbeat-interval", default.etcd_heartbeat_ms),
        etcd_election_ms: etcd_number(settings, "election-timeout", default.etcd_election_ms),
        lease_duration_s: lease_seconds(settings, "leader-elect-lease-duration", default.lease_duration_s),
        renew_deadline_s: lease_seconds(settings, "leader-elect-renew-deadline", default.renew_deadline_s),
        retry_period_s: lease_seconds(settings, "leader-elect-retry-period", default.retry_period_s),
        ..default
    }
}

/// The user's value for a numeric argument of etcd, or else `default`.
fn etcd_number(settings: &Settings, name: &str, default: u32) -> u32 {
    settings.arg(Component::Etcd, name).and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// The value of a leader election argument, at least one second. Of the two components with leases, the slower one counts.
fn lease_seconds(settings: &Settings, name: &str, default: u32) -> u32 {
    let controller_manager = settings.arg(Component::ControllerManager, name).and_then(whole_seconds).unwrap_or(default);
    let scheduler = settings.arg(Component::Scheduler, name).and_then(whole_seconds).unwrap_or(default);
    controller_manager.max(scheduler).max(1)
}

/// Parses a duration such as `1m30s`.
fn whole_seconds(text: &str) -> Option<u32> {
    text.parse::<jiff::SignedDuration>().ok()?.as_secs().try_into().ok()
}

/// The timers of a cluster without user arguments. Most are the defaults of etcd and Kubernetes.
pub(crate) fn timers() -> Timers {
    Timers {
        etcd_heartbeat_ms: 100,
        etcd_election_ms: 1000,
        lease_duration_s: 15,
        renew_deadline_s: 10,
        retry_period_s: 2,
        etcd_check_s: 2,
        vip_interval_s: 1,
        vip_check_s: 2,
        vip_timeout_s: 8,
        boot_deadline_s: 300,
        etcd_deadline_s: 240,
        apiserver_deadline_s: 300,
        node_ready_deadline_s: 300,
        probe_deadline_s: 30,
    }
}
