//! Converts a plan to the `EtcdCluster` that a drill needs.

use crate::model::injector::Environment;
use crate::model::record::Endpoint;
use crate::model::time_bounds::Timing;
use crate::run::etcd::EtcdCluster;
use ktcw_clients::tls::Tls;
use ktcw_model::plan::{Accel, Ca, Plan};
use ktcw_pki::Keyring;

/// The default of the controller manager, which `ktcw-vm` does not change.
const NODE_MONITOR_GRACE_MS: u64 = 50_000;

/// Returns `None` if the key store lacks etcd's CA or the host's client certificate.
pub fn etcd_cluster(plan: &Plan, keyring: &Keyring, host_load: f64, host_cpus: usize) -> Option<EtcdCluster> {
    let identity = keyring.identity("etcd-admin")?;
    let tls = Tls { ca: keyring.ca_pem(Ca::Etcd)?.to_owned(), cert: identity.cert, key: identity.key };
    let member = |node: &ktcw_model::plan::NodePlan| Endpoint {
        node: node.name.clone(),
        client_url: format!("https://{}:2379", node.ip),
        peer_url: format!("https://{}:2380", node.ip),
    };
    let acceleration = match plan.resolved.accel {
        Accel::Kvm { .. } => "kvm",
        Accel::Tcg => "tcg",
    };
    Some(EtcdCluster {
        members: plan.controllers().map(member).collect(),
        tls: Some(tls),
        quota_mib: plan.etcd_quota_mib(),
        environment: Environment {
            cluster: plan.cluster.to_string(),
            acceleration: acceleration.to_owned(),
            time_dilation: plan.resolved.dilation,
            kubernetes: format!("v{}", plan.releases().kubernetes),
            timing: timing(plan),
            host_load,
            host_cpus,
        },
    })
}

fn timing(plan: &Plan) -> Timing {
    let timers = &plan.timers;
    let ms = |seconds: u32| u64::from(seconds) * 1000;
    Timing {
        heartbeat_ms: u64::from(timers.etcd_heartbeat_ms),
        election_ms: u64::from(timers.etcd_election_ms),
        lease_ms: ms(timers.lease_duration_s),
        retry_ms: ms(timers.retry_period_s),
        vip_ms: ms(timers.vip_interval_s),
        grace_ms: NODE_MONITOR_GRACE_MS,
        // The configured deadline is for the first boot, which includes cloud-init and new file systems. Later boots take a
        // third.
        boot_ms: ms(timers.boot_deadline_s) / 3,
        latency_ms: 10,
    }
}
