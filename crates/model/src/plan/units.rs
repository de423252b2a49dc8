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
    let runs = |component| spec.runs(node, component);
    let groups: [(bool, &[&str]); 6] = [
        (runs(Component::Etcd), &["etcd"]),
        (
            runs(Component::Apiserver),
            &["kube-apiserver", "kube-controller-manager", "kube-scheduler", "keepalived", "ktcw-apiserver-ready"],
        ),
        (runs(Component::Kubelet), &["containerd"]),
        (runs(Component::Kubelet) && spec.network.cni.is_built_in(), &["ktcw-pod-egress"]),
        (runs(Component::Kubelet), &["kubelet"]),
        (runs(Component::KubeProxy), &["kube-proxy"]),
    ];
    groups
        .iter()
        .filter(|(is_wanted, _)| *is_wanted)
        .flat_map(|(_, names)| *names)
        .map(|name| format!("{name}.service"))
        .collect()
}

/// The timers that result from the user's arguments. Of the two components with leases, the slower one counts.
pub(crate) fn effective_timers(settings: &Settings) -> Timers {
    let etcd = |name, default| settings.arg(Component::Etcd, name).and_then(|value| value.parse().ok()).unwrap_or(default);
    let lease = |name, default: u32| {
        let seconds = |component| settings.arg(component, name)?.parse::<jiff::SignedDuration>().ok()?.as_secs().try_into().ok();
        seconds(Component::ControllerManager).unwrap_or(default).max(seconds(Component::Scheduler).unwrap_or(default)).max(1)
    };
    let default = timers();
    Timers {
        etcd_heartbeat_ms: etcd("heartbeat-interval", default.etcd_heartbeat_ms),
        etcd_election_ms: etcd("election-timeout", default.etcd_election_ms),
        lease_duration_s: lease("leader-elect-lease-duration", default.lease_duration_s),
        renew_deadline_s: lease("leader-elect-renew-deadline", default.renew_deadline_s),
        retry_period_s: lease("leader-elect-retry-period", default.retry_period_s),
        ..default
    }
}

/// Mostly the defaults of etcd and Kubernetes.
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
