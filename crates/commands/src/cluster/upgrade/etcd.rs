//! What etcd needs before and after a member changes its version.
//!
//! The caller retries these functions. Their errors are the status that it shows if the time runs out.

use ktcw_adapters::etcd::version::MemberVersions;
use ktcw_adapters::etcd::{etcdctl, version};
use ktcw_adapters::ssh::{Cmd, run_ok};
use ktcw_engine::faults::DrillContext;
use ktcw_fault::etcd::{EtcdCluster, state, statuses, views};
use ktcw_fault::inject::perform;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::view::leader_among;
use ktcw_model::spec::NodeName;
use ktcw_model::version::Minor;

/// Asks a member for the versions of its server, its cluster and its storage.
pub(crate) async fn versions(context: &DrillContext, member: &NodeName) -> Result<MemberVersions, String> {
    version::versions(&*context.vms.guest, member, context.plan.timers.probe_deadline()).await.map_err(|error| error.to_string())
}

/// The node of etcd's leader, if there is one.
pub(crate) async fn leader(etcd: &EtcdCluster) -> Option<NodeName> {
    leader_among(&views(etcd, &statuses(etcd).await)).map(|(_, member)| member.node.clone())
}

/// Succeeds once `member` can stop: all other voters work, and one of them leads. A leader with open watches would keep its role for
/// several seconds after SIGTERM.
pub(crate) async fn release(context: &DrillContext, member: &NodeName) -> Result<(), String> {
    let etcd = &context.etcd_cluster;
    let now = state(etcd).await;
    now.check_restart(member).map_err(|refusal| now.explain(&refusal))?;
    let mut leads = false;
    let mut successor = None;
    for (node, status) in etcd.nodes().into_iter().zip(statuses(etcd).await) {
        if node == *member {
            leads = status.is_ok_and(|status| status.is_leader());
        } else {
            status.map_err(|error| format!("etcd on {node} does not answer: {error}"))?;
            successor.get_or_insert(node);
        }
    }
    if !leads {
        return Ok(());
    }
    let Some(to) = successor else { return Ok(()) };
    perform(etcd, &context.vms, &Act::MoveLeader { from: member.clone(), to }).await.map_err(|error| error.to_string())
}

/// Succeeds once a server of the `older` version can start on the data of `member`. Starts etcd's own downgrade if necessary.
pub(crate) async fn lower_storage_version(context: &DrillContext, member: &NodeName, older: Minor) -> Result<(), String> {
    let mut answers = Vec::new();
    let mut member_answers = Ok(());
    for node in context.plan.controllers() {
        match versions(context, &node.name).await {
            Err(error) if node.name == *member && context.plan.spec.etcd > 1 => member_answers = Err(error),
            answer => answers.push((node, answer?)),
        }
    }
    // If the member never started with the new version, the cluster version has not risen.
    let too_new = answers.iter().find(|(_, now)| now.cluster.max(now.storage).minor > older);
    let Some((node, now)) = too_new else { return Ok(()) };
    // Only a running member converts its data.
    member_answers?;
    if now.cluster.minor > older {
        let enable =
            Cmd::script(etcdctl::script(node.ip, &format!("downgrade enable {older}")), context.plan.timers.probe_deadline());
        run_ok(&*context.vms.guest, &node.name, enable).await.map_err(|error| error.to_string())?;
    }
    Err(format!("{} has storage version {}", node.name, now.storage.minor))
}
