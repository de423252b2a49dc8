//! The cluster's etcd members: their addresses, whether they agree on a leader, and the keys that drills write.

use crate::model::environment::Environment;
use crate::model::error::FaultError;
use crate::model::time_bounds::Timing;
use crate::model::view::MemberView;
use etcd_client::{AlarmAction, AlarmType};
use futures::future::join_all;
use ktcw_adapters::etcd::link::{EtcdError, Link};
use ktcw_adapters::etcd::state::{Controller, EtcdState};
use ktcw_adapters::etcd::{Id, Status};
use ktcw_adapters::tls::Tls;
use ktcw_model::plan::{Accel, Ca, Plan};
use ktcw_model::spec::NodeName;
use ktcw_model::wait;
use ktcw_model::wait::Readiness;
use ktcw_pki::Keyring;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The prefix of the keys that the load writes, followed by the name of the run.
pub const PROBE_KEYS: &str = "/ktcw/probe/";
/// The prefix of the keys that `load::measure` writes. It is separate, because the history of the probe keys is judged.
pub const WARM_KEYS: &str = "/ktcw/warm/";
/// The prefix of the keys written to exhaust the quota.
pub(crate) const FILL_KEYS: &str = "/ktcw/fill/";
/// How long the controller manager waits for a silent node. This is its default, which `ktcw-vm` does not change.
const NODE_MONITOR_GRACE_MS: u64 = 50_000;

/// Addresses of an etcd member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberUrls {
    /// The controller that runs the member.
    pub node: NodeName,
    /// `https://192.168.122.10:2379`
    pub client_url: String,
    /// `https://192.168.122.10:2380`
    pub peer_url: String,
}

/// The cluster being drilled, as reached from the host.
#[derive(Clone)]
pub struct EtcdCluster {
    /// There is one member for each controller. Other code refers to a member by its index in this list.
    pub members: Vec<MemberUrls>,
    /// etcd's CA and the host's client certificate. Without them, connections use no TLS.
    pub tls: Option<Tls>,
    /// The members' configured quota, in MiB. Their disks are sized for it.
    pub quota_mib: u32,
    /// The cluster and its host. The timers in it decide the timeouts of all requests to the members.
    pub environment: Environment,
}

impl EtcdCluster {
    /// The controllers, in the order of `members`.
    pub fn nodes(&self) -> Vec<NodeName> {
        self.members.iter().map(|member| member.node.clone()).collect()
    }
    /// The timeout for connecting to a member.
    pub(crate) fn connect_timeout(&self) -> Duration {
        (self.environment.timing.election() / 2).max(Duration::from_millis(300))
    }
    /// The timeout for a quick request to one member, in cluster time.
    pub fn ask_timeout(&self) -> Duration {
        self.environment.timing.election().max(Duration::from_secs(1)) * 2
    }
    /// A new link to the member with this index, or `None` if the index is out of range.
    pub fn link(&self, member: usize) -> Option<Arc<Link>> {
        let endpoint = self.members.get(member)?;
        let max_silence = self.environment.timing.election();
        Some(Arc::new(Link::new(&endpoint.client_url, self.tls.as_ref(), self.connect_timeout(), max_silence)))
    }
}

/// The statuses of all members, requested in parallel.
pub async fn statuses(etcd_cluster: &EtcdCluster) -> Vec<Result<Status, EtcdError>> {
    join_all((0..etcd_cluster.members.len()).map(|i| async move {
        let link = etcd_cluster.link(i).ok_or_else(|| EtcdError::Other("no such member".to_owned()))?;
        link.status(etcd_cluster.ask_timeout()).await
    }))
    .await
}

/// Asks all members whom they follow, and who votes.
pub async fn state(etcd_cluster: &EtcdCluster) -> EtcdState {
    let asked = etcd_cluster.members.iter().enumerate().map(|(index, member)| async move {
        let controller = Controller { node: member.node.clone(), peer_url: member.peer_url.clone(), is_permanent: true };
        let Some(link) = etcd_cluster.link(index) else { return (controller, Err("no such member".to_owned())) };
        (controller, link.answer(etcd_cluster.ask_timeout()).await.map_err(|error| error.to_string()))
    });
    join_all(asked).await.into_iter().collect()
}

/// Converts statuses to the form from which targets are chosen.
pub fn views(etcd_cluster: &EtcdCluster, statuses: &[Result<Status, EtcdError>]) -> Vec<MemberView> {
    let views = etcd_cluster.members.iter().zip(statuses).map(|(member, status)| match status {
        Ok(status) => MemberView {
            node: member.node.clone(),
            id: status.id,
            leader: status.is_leader(),
            term: status.term,
            reachable: true,
            db_bytes: status.db_bytes,
        },
        Err(_) => MemberView::unknown(member.node.clone()),
    });
    views.collect()
}

/// Why the members do not all follow one leader, or `None` if they do.
pub fn disagreement(etcd_cluster: &EtcdCluster, statuses: &[Result<Status, EtcdError>]) -> Option<String> {
    let mut leaders = Vec::new();
    for (endpoint, status) in etcd_cluster.members.iter().zip(statuses) {
        match status {
            Err(error) => return Some(format!("{}: {error}", endpoint.node)),
            Ok(status) if status.learner => return Some(format!("{} is a learner", endpoint.node)),
            Ok(status) if status.leader == Id::NONE => return Some(format!("{} has no leader", endpoint.node)),
            Ok(status) => leaders.push(status.leader),
        }
    }
    leaders.dedup();
    // An empty list of members is in agreement.
    let agree = leaders.len() == 1 || etcd_cluster.members.is_empty();
    (!agree).then(|| format!("members follow {} different leaders", leaders.len()))
}

/// Collects the addresses, credentials and timers with which the host reaches the etcd members of a plan. The load and the number of
/// processors of the host are only for the report.
///
/// Returns `None` if the key store lacks etcd's CA or the host's client certificate.
pub fn etcd_cluster(plan: &Plan, keyring: &Keyring, host_load: f64, host_cpus: usize) -> Option<EtcdCluster> {
    let identity = keyring.identity("etcd-admin")?;
    let tls = Tls { ca: keyring.ca_pem(Ca::Etcd)?.to_owned(), cert: identity.cert, key: identity.key };
    let members = plan.controllers().map(|node| MemberUrls {
        node: node.name.clone(),
        client_url: format!("https://{}:2379", node.ip),
        peer_url: format!("https://{}:2380", node.ip),
    });
    let acceleration = match plan.resolved.accel {
        Accel::Kvm { .. } => "kvm",
        Accel::Tcg => "tcg",
    };
    Some(EtcdCluster {
        members: members.collect(),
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

fn ms(seconds: u32) -> u64 {
    u64::from(seconds) * 1000
}

/// The timers of a plan. The write latency is only an assumption, until a drill has measured it.
fn timing(plan: &Plan) -> Timing {
    let timers = &plan.timers;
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

/// How long a member may take to recover: a boot, or 20 election timeouts if that is longer.
pub fn recovery_timeout(etcd_cluster: &EtcdCluster) -> Duration {
    let timing = &etcd_cluster.environment.timing;
    Duration::from_millis(timing.boot_ms).max(timing.election() * 20)
}

/// Waits until every member follows one leader.
///
/// # Errors
/// `Cause::Unhealthy`, with the last [`disagreement`], once `deadline` has passed in cluster time.
pub async fn await_healthy(etcd_cluster: &EtcdCluster, deadline: Duration) -> Result<(), FaultError> {
    let waiting = wait::until(
        "all etcd members to follow one leader",
        deadline,
        Duration::from_millis(100),
        |_| (),
        || async {
            match disagreement(etcd_cluster, &statuses(etcd_cluster).await) {
                None => Readiness::Ready(()),
                Some(why) => Readiness::NotYet(why),
            }
        },
    );
    waiting.await.map_err(FaultError::unhealthy)
}

/// All active alarms, each as the ID of its member and its name. The first member that answers provides them.
///
/// # Errors
/// `Cause::Unhealthy`, with the error of the last member, if no member answers.
pub async fn list_alarms(etcd_cluster: &EtcdCluster) -> Result<Vec<(Id, String)>, FaultError> {
    let mut last_error = "no member".to_owned();
    for member in 0..etcd_cluster.members.len() {
        let link = link(etcd_cluster, member)?;
        let request = link.ask(etcd_cluster.ask_timeout(), |mut client| async move {
            client.alarm(AlarmAction::Get, AlarmType::None, None).await
        });
        match request.await {
            Ok(answer) => {
                return Ok(answer
                    .alarms()
                    .iter()
                    .map(|alarm| (Id(alarm.member_id()), alarm_name(alarm.alarm()).to_owned()))
                    .collect());
            }
            Err(error) => last_error = error.to_string(),
        }
    }
    Err(FaultError::unhealthy(last_error))
}

/// The name of an alarm as etcd spells it.
fn alarm_name(alarm: AlarmType) -> &'static str {
    match alarm {
        AlarmType::None => "NONE",
        AlarmType::Nospace => "NOSPACE",
        AlarmType::Corrupt => "CORRUPT",
    }
}

/// Whether a member's status reports an alarm.
pub fn has_alarm(errors: &[String], alarm: &str) -> bool {
    errors.iter().any(|error| error.contains(alarm))
}

/// Deletes all keys with these prefixes and returns their number. Tries each member. If all refuse, the keys (a few hundred
/// kilobytes) stay until the next repair.
pub async fn delete_keys(etcd_cluster: &EtcdCluster, prefixes: &[String]) -> i64 {
    let mut removed = 0;
    for prefix in prefixes {
        // If no member accepts this deletion, none will accept the next.
        let Some(deleted) = delete_prefix(etcd_cluster, prefix).await else { break };
        removed += deleted;
    }
    removed
}

/// Deletes the keys with a prefix through the first member that accepts the request. Returns their number, or `None` if all refuse.
async fn delete_prefix(etcd_cluster: &EtcdCluster, prefix: &str) -> Option<i64> {
    for link in (0..etcd_cluster.members.len()).filter_map(|member| etcd_cluster.link(member)) {
        let options = etcd_client::DeleteOptions::new().with_prefix();
        let request =
            link.ask(etcd_cluster.ask_timeout(), |mut client| async move { client.delete(prefix, Some(options)).await });
        if let Ok(answer) = request.await {
            return Some(answer.deleted());
        }
    }
    None
}

/// The position of a node in the list of members.
pub(crate) fn index(etcd_cluster: &EtcdCluster, node: &NodeName) -> Result<usize, FaultError> {
    etcd_cluster
        .members
        .iter()
        .position(|member| member.node == *node)
        .ok_or_else(|| FaultError::ours(format!("{node} is not an etcd member")))
}

/// A new link to the member with this index, which must exist.
pub(crate) fn link(etcd_cluster: &EtcdCluster, member: usize) -> Result<Arc<Link>, FaultError> {
    etcd_cluster.link(member).ok_or_else(|| FaultError::ours(format!("there is no member {member}")))
}

/// Polls until etcd has reached a state. After `deadline`, the cluster counts as unhealthy.
pub(crate) async fn until<F, Fut>(what: &str, deadline: Duration, probe: F) -> Result<(), FaultError>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Readiness<()>>,
{
    wait::until(what, deadline, Duration::from_millis(200), |_| (), probe).await.map_err(FaultError::unhealthy)
}
