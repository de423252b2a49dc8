//! Replaces the data of all etcd members with a snapshot, then brings nodes and add-ons in line with it.

use crate::certs::encryption::NodeKeys;
use crate::cluster::preconditions;
use crate::cluster::preconditions::{ClusterState, Command};
use crate::cluster::session::Session;
use crate::env::Env;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::faults::DrillContext;
use crate::images::addons;
use crate::observe::health::await_healthy;
use crate::power::Vms;
use crate::power::clocks::Memory;
use crate::records::adoptions::ensure_not_adopted;
use crate::records::etcd_snapshot::{EtcdSnapshot, has_valid_checksum};
use crate::records::lab::LabRecords;
use crate::records::restore::open_restore;
use crate::records::snapshot;
use crate::records::snapshot::Name;
use crate::snapshot::restore::Verification;
use crate::{apply, power};
use futures::future::try_join_all;
use jiff::Timestamp;
use ktcw_adapters::kube::ApiError;
use ktcw_adapters::kube::objects::node_name;
use ktcw_adapters::ssh::{Cmd, run_ok};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::Process;
use ktcw_fault::model::injector::Injector as _;
use ktcw_fault::model::restore_limits::restorable;
use ktcw_health::{HealthReport, Since};
use ktcw_model::digest::sha256_hex;
use ktcw_model::event::Events;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::step::ClusterStep;
use ktcw_model::version::Product;
use ktcw_model::wait;
use ktcw_state::{ClusterDir, Lock};
use serde_json::json;
use std::path::Path;
use std::sync::Arc;

/// What is left if a restore fails halfway.
const LEFT_HALFWAY: &str = "API servers are stopped, and etcd members may have no data.";

/// Gives every etcd member the data of a snapshot. Returns the checks, if asked for.
///
/// # Errors
/// Before any data is deleted: `Kind::Busy` if the cluster is locked, the refusals of [`preconditions::allowed`], `Reason::Incompatible`
/// for data of a newer minor version or with encryption keys that the nodes lack, `Reason::Damaged` for a wrong checksum, and
/// `Kind::Failed` if the members lack disk space.
///
/// A later `Kind::Failed` may leave the API servers stopped and members without data; another call finishes the restore. Failed health
/// checks are no error: the caller must read the report.
pub async fn restore(env: &Env, snapshot: &EtcdSnapshot, verification: Verification) -> Result<Option<HealthReport>, OpError> {
    restore_for(Command::RestoreEtcd, env, snapshot, verification).await
}

/// Like `restore`, in the cluster states that allow `command`.
pub async fn restore_for(
    command: Command,
    env: &Env,
    snapshot: &EtcdSnapshot,
    verification: Verification,
) -> Result<Option<HealthReport>, OpError> {
    let name = &snapshot.name;
    let (session, lock) = Session::open(env)?.lock(&format!("snapshot restore {name}"), |_| Ok(()))?;
    let session = Session { plan: Arc::new(session.plan.without_lost_nodes()), ..session };
    ensure_not_newer(snapshot, &session.plan)?;
    let was_interrupted = has_interrupted_restore(command, &session.dir)?;
    remove_incomplete(env, &session.dir, &lock)?;
    let path = session.dir.etcd_snapshot_file(&lock, name.as_str())?;
    ensure_intact(snapshot, &path, &session.plan.cluster).await?;

    let host = env.connect_to(&session.dir)?;
    ensure_not_adopted(&session.dir, &*host)?;
    let vms = Vms { plan: session.plan.clone(), host: host.clone(), owner: session.owner() };
    // `DrillContext::new` would refuse after an interrupted restore, which this one finishes.
    let context = DrillContext::for_restore(session, &lock, host)?;
    let plan = context.plan.clone();
    let guests = &*context.vms.guest;
    if was_interrupted {
        ensure_vms_run(env, &context, &vms, name).await?;
    } else {
        preconditions::check_vms(Command::RestoreEtcd, &vms.power().await?, plan.cluster.as_str())?;
    }
    if let Some(sha256) = &snapshot.encryption {
        let keys = NodeKeys::read(&plan, guests, |_| true).await;
        keys.ensure_can_decrypt(&plan, &context.vms.keyring, name.as_str(), sha256)?;
    }
    // Members lose their data before they receive the snapshot's. After an interrupted restore there is no data left to protect.
    if !was_interrupted
        && let Some(room) = context.vms.restore_space(&names(plan.controllers())).await.map_err(OpError::failed)?
    {
        restorable(snapshot.bytes, room).map_err(|why| OpError::failed(why).left("No changes were made."))?;
    }

    context.log.journal.begin_with(ClusterStep::Restore, None, json!({ "snapshot": name, "etcd_only": true }))?;
    correct_clocks(env, &context).await;
    let finish = format!("ktcw-vm snapshot restore {name} -c {} again finishes it", plan.cluster);
    replace_data(env, &context, &path).await.map_err(|error| error.left(LEFT_HALFWAY).hint(finish))?;
    context.log.journal.done(ClusterStep::Restore, None)?;

    env.status("waiting for the API servers, the nodes, the controller manager and the scheduler");
    restart_node_agents(&context).await?;
    delete_removed_nodes(env, &context).await?;
    update_addons(&context).await?;
    context.settle().await?;
    if verification == Verification::Skip {
        return Ok(None);
    }
    let since = Since::resumed(Timestamp::now());
    Ok(Some(await_healthy(&plan, &context.vms.keyring, guests, since, &Events::discard()).await?))
}

/// Refuses data of a newer minor version. etcdutl would restore it without complaint, and then no member would start.
fn ensure_not_newer(snapshot: &EtcdSnapshot, plan: &Plan) -> Result<(), OpError> {
    let Some(saved) = snapshot.releases else { return Ok(()) };
    let running = plan.releases();
    let is_newer = Product::ALL.iter().any(|&product| saved.get(product).minor > running.get(product).minor);
    if !is_newer {
        return Ok(());
    }
    Err(OpError::usage(format!("snapshot {} is from {saved}, but the cluster runs {running}", snapshot.name))
        .reason(Reason::Incompatible)
        .left("No changes were made.")
        .hint(format!("upgrade the cluster first: ktcw-vm upgrade -c {}", plan.cluster)))
}

/// Checks the snapshot's file against the recorded digest, and against the one that etcd has appended to it.
async fn ensure_intact(snapshot: &EtcdSnapshot, path: &Path, cluster: &ClusterName) -> Result<(), OpError> {
    let bytes = tokio::fs::read(path).await.map_err(|error| OpError::failed(error).context(path.display()))?;
    if sha256_hex(&bytes) != snapshot.sha256 || !has_valid_checksum(&bytes) {
        return Err(OpError::failed(format!("{} is damaged: its checksum differs", path.display()))
            .reason(Reason::Damaged)
            .left("No changes were made.")
            .hint(format!("restore another snapshot: ktcw-vm snapshot list -c {cluster}")));
    }
    Ok(())
}

/// Stops the API servers and etcd, replaces the data of every member with the snapshot at `path`, and starts both again.
async fn replace_data(env: &Env, context: &DrillContext, path: &Path) -> Result<(), OpError> {
    let members = names(context.plan.controllers());
    let control_planes = names(context.plan.control_planes());
    env.status("stopping the API servers");
    for node in &control_planes {
        perform(context, Act::Down { node: node.clone(), process: Process::KubeApiserver, graceful: true }).await?;
    }
    env.status("stopping etcd and deleting its data");
    for node in &members {
        perform(context, Act::Down { node: node.clone(), process: Process::Etcd, graceful: true }).await?;
        perform(context, Act::Wipe { node: node.clone() }).await?;
    }
    env.status("restoring the data on every member");
    perform(context, Act::RestoreData { nodes: members.clone(), snapshot: path.display().to_string() }).await?;
    env.status("starting etcd, then the API servers");
    for node in &members {
        perform(context, Act::Start { node: node.clone(), process: Process::Etcd }).await?;
    }
    let timeout = context.plan.timers.etcd_deadline();
    ktcw_fault::etcd::await_healthy(&context.etcd_cluster, timeout).await.map_err(OpError::failed)?;
    for node in &control_planes {
        perform(context, Act::Start { node: node.clone(), process: Process::KubeApiserver }).await?;
    }
    Ok(())
}

async fn perform(context: &DrillContext, act: Act) -> Result<(), OpError> {
    context.vms.perform(&act).await.map_err(OpError::failed)
}

/// Sets the clocks of all nodes, because one that has rebooted by itself may be off by seconds. A clock that cannot be set does
/// not stop the restore; the checks report it.
async fn correct_clocks(env: &Env, context: &DrillContext) {
    let plan = &context.plan;
    let guest = &*context.vms.guest;
    let mut clocks = power::sync_clocks(plan, guest, Timestamp::now, &names(plan.nodes.iter()), Memory::Kept).await;
    clocks.retain(|(_, shift)| !shift.as_ref().is_ok_and(|shift| shift.by_ms == 0));
    power::clocks_lines(&clocks).iter().for_each(|line| env.status(line.trim_start()));
}

/// Restarts every kubelet and kube-proxy, because a watch from before the restore may stay silent.
/// It also registers the workers that were added after the snapshot.
async fn restart_node_agents(context: &DrillContext) -> Result<(), OpError> {
    let plan = &context.plan;
    let with_agents = plan.nodes.iter().filter(|node| node.units.iter().any(|unit| unit == "kube-proxy.service"));
    let restarted = try_join_all(with_agents.map(|node| restart_agents_of(context, node))).await;
    restarted.map(drop).map_err(|error| error.left("etcd's data is restored.").hint(format!("ktcw-vm up -c {}", plan.cluster)))
}

/// Restarts a node's kube-proxy and its kubelet, if it has one, and labels the node again.
async fn restart_agents_of(context: &DrillContext, node: &NodePlan) -> Result<(), OpError> {
    let plan = &context.plan;
    let api = &context.kube.fresh;
    let guest = &*context.vms.guest;
    let deadline = plan.timers.node_ready_deadline();
    // `ensure_registered` waits for the API, and itself restarts the kubelet of a node that the API does not know.
    let kubelet_needs_restart =
        node.has_kubelet() && !apply::ensure_registered(plan, node, api, guest).await.map_err(OpError::failed)?;
    let line = format!("systemctl restart kube-proxy.service{}", if kubelet_needs_restart { " kubelet.service" } else { "" });
    run_ok(guest, &node.name, Cmd::new(&line, deadline)).await.map_err(OpError::failed)?;
    if node.has_kubelet() {
        wait::retry(format!("{} to register", node.name), deadline, || api.label_node(plan, node))
            .await
            .map_err(OpError::failed)?;
    }
    Ok(())
}

/// Repeats the changes that `up` has made to the add-ons since the snapshot.
async fn update_addons(context: &DrillContext) -> Result<(), OpError> {
    let plan = &context.plan;
    let api = &context.kube.fresh;
    for addon in &plan.addons {
        let definitions = addons::definitions(addon);
        let deadline = plan.timers.apiserver_deadline();
        let installed = wait::retry("the API to accept the add-ons", deadline, || api.install_addon(addon, &definitions)).await;
        installed.map_err(|error| {
            OpError::failed(error).left("etcd's data is restored.").hint(format!("ktcw-vm up -c {}", plan.cluster))
        })?;
    }
    Ok(())
}

/// Deletes the Node objects of the workers that were removed after the snapshot.
async fn delete_removed_nodes(env: &Env, context: &DrillContext) -> Result<(), OpError> {
    let plan = &context.plan;
    let api = &context.kube.fresh;
    let forget = || async {
        for node in unplanned_nodes(plan, api.nodes().await?.iter().filter_map(node_name).collect()) {
            api.unregister(&node).await?;
            env.status(&format!("deleted Node object {node}: the node was removed after the snapshot"));
        }
        Ok::<_, ApiError>(())
    };
    let timeout = plan.timers.apiserver_deadline();
    let waited = wait::retry("the Node objects of removed nodes to be deleted", timeout, forget).await;
    waited.map_err(|error| {
        OpError::failed(error)
            .left("etcd's data is restored, but the API may list nodes that were removed after the snapshot.")
            .hint(format!("ktcw-vm kubectl -c {0} get nodes; ktcw-vm kubectl -c {0} delete node NAME", plan.cluster))
    })
}

/// Nodes in the API that are not in the plan. A node that is being removed stays until its VM is deleted.
fn unplanned_nodes(plan: &Plan, known: Vec<NodeName>) -> Vec<NodeName> {
    known.into_iter().filter(|name| !plan.nodes.iter().chain(&plan.leaving).any(|node| node.name == *name)).collect()
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodePlan>) -> Vec<NodeName> {
    nodes.map(|node| node.name.clone()).collect()
}

/// Whether an interrupted restore of etcd must be finished. Fails if a restore is not allowed now.
fn has_interrupted_restore(command: Command, dir: &ClusterDir) -> Result<bool, OpError> {
    let history = dir.history()?;
    if !open_restore(&history).is_some_and(|open| open.etcd_only) {
        return preconditions::check(command, dir).map(|()| false);
    }
    // An open lab does not block it.
    let state = ClusterState::recorded(dir.spec(), &history, &LabRecords::default())?;
    preconditions::allowed(command, &state, dir.name().as_str()).map(|()| true)
}

/// Starts VMs that are off or paused. After an interrupted restore no other command may do that.
async fn ensure_vms_run(env: &Env, context: &DrillContext, vms: &Vms, name: &Name) -> Result<(), OpError> {
    let cluster = &context.plan.cluster;
    let failed = |error: OpError| {
        error.left(LEFT_HALFWAY).hint(format!(
            "retry: ktcw-vm snapshot restore {name} -c {cluster}; or delete the cluster: ktcw-vm down -c {cluster}"
        ))
    };
    let resumed = vms.ensure_running().await.map_err(|error| failed(error.into()))?;
    if resumed.is_empty() {
        return Ok(());
    }
    env.status(&format!("started {}; waiting until they answer", snapshot::listed(&resumed)));
    let clocks = power::sync_clocks_after_boot(&context.plan, &*context.vms.guest, Timestamp::now, &resumed).await;
    match clocks.into_iter().find_map(|(node, shift)| shift.err().map(|why| (node, why))) {
        None => Ok(()),
        Some((node, why)) => Err(failed(OpError::failed(why).context(&node))),
    }
}

/// Removes the files of interrupted saves.
///
/// # Errors
/// `Kind::Failed` if the files cannot be listed or deleted. Another call deletes the rest.
pub fn remove_incomplete(env: &Env, dir: &ClusterDir, lock: &Lock) -> Result<(), OpError> {
    for file in dir.remove_incomplete_etcd_snapshots(lock)? {
        env.status(&format!("removed {file}, left by an interrupted save"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::lab::close_with_its_cluster;
    use crate::samples::with_open_lab;
    use ktcw_model::plan::samples;
    use ktcw_state::Lock;

    #[test]
    fn an_etcd_restore_finishes_only_an_interrupted_etcd_restore() {
        let begin = |dir: &ClusterDir, lock: &Lock, step: ClusterStep, etcd_only: bool| {
            let (journal, _) = dir.journal(lock, ktcw_state::random_id(), "test").expect("opens");
            journal.begin_with(step, None, json!({ "snapshot": "one", "etcd_only": etcd_only })).expect("written");
        };
        let place = tempfile::tempdir().expect("a directory");
        let (dir, lock) = with_open_lab(place.path());
        let open_lab = has_interrupted_restore(Command::RestoreEtcd, &dir).expect_err("its faults keep members away");
        begin(&dir, &lock, ClusterStep::Restore, true);
        assert!(has_interrupted_restore(Command::RestoreEtcd, &dir).expect("it must be finished"));
        close_with_its_cluster(&dir, &lock).expect("closed");
        assert!(has_interrupted_restore(Command::RestoreEtcd, &dir).expect("it is finished"));
        begin(&dir, &lock, ClusterStep::Restore, false);
        let mixed = has_interrupted_restore(Command::RestoreEtcd, &dir).expect_err("VMs of two moments");
        assert_eq!((open_lab.reason, mixed.reason), (Some(Reason::LabOpen), Some(Reason::Unfinished)));
        insta::assert_snapshot!([open_lab.text(), mixed.text()].join("\n"));
        let (journal, _) = dir.journal(&lock, ktcw_state::random_id(), "test").expect("opens");
        journal.done(ClusterStep::Restore, None).expect("written");
        assert!(!has_interrupted_restore(Command::RestoreEtcd, &dir).expect("nothing stands in the way"));
        begin(&dir, &lock, ClusterStep::DownToGolden, false);
        assert!(has_interrupted_restore(Command::RestoreEtcd, &dir).is_err());
    }

    #[test]
    fn nodes_removed_after_the_snapshot_are_deleted_from_the_api() {
        let mut plan = samples::plan("ktcw", 1, 2, samples::kvm());
        let known = || (0..4).map(NodeName::worker).collect::<Vec<_>>();
        assert_eq!(unplanned_nodes(&plan, known()), [NodeName::worker(2), NodeName::worker(3)]);
        plan.leaving = samples::plan("ktcw", 1, 3, samples::kvm()).nodes.pop();
        assert_eq!(unplanned_nodes(&plan, known()), [NodeName::worker(3)]);
        assert_eq!(unplanned_nodes(&plan, vec![NodeName::worker(1)]), []);
    }
}
