//! systemd units for each role, and their timeouts.

use super::Timers;
use crate::spec::Role;

/// Components that use leader election. Their leases in `kube-system` have the same names.
pub const ELECTIONS: [&str; 2] = ["kube-controller-manager", "kube-scheduler"];

/// The node's name from the `holderIdentity` of a lease, for example `controller-0` from `controller-0_2f…`.
pub fn lease_holder(identity: &str) -> &str {
    identity.split('_').next().unwrap_or_default()
}

/// Units of a node in start order.
pub fn of_role(role: Role, control_plane: bool) -> Vec<String> {
    let names: &[&str] = match (role, control_plane) {
        (Role::Controller, true) => &[
            "etcd.service",
            "kube-apiserver.service",
            "kube-controller-manager.service",
            "kube-scheduler.service",
            "keepalived.service",
            "ktcw-apiserver-ready.service",
        ],
        (Role::Controller, false) => &["etcd.service"],
        (Role::Worker, _) => &["containerd.service", "ktcw-pod-egress.service", "kubelet.service", "kube-proxy.service"],
    };
    names.iter().map(|&name| name.to_owned()).collect()
}

/// Mostly the defaults of etcd and Kubernetes.
pub fn timers() -> Timers {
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
        retired: serde_json::Map::new(),
    }
}
