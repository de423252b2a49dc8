//! Keeps a cluster that lost a host during a restore, a lab or an upgrade. None of these can end without the host, and each would
//! forbid replacing its nodes. So a restore or a lab ends on the other hosts first, and an upgrade continues afterwards.

use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, ClusterState, Command, Condition};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::records::etcd_snapshot;
use ktcw_engine::records::lab::{self, LabRecords};
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::{Name, State};
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_engine::snapshot::restore::{Verification, restore_record};
use ktcw_engine::snapshot::{self, lookup, restore_etcd};
use ktcw_model::spec::NodeName;
use ktcw_model::step::NodeStep;
use ktcw_model::version::Releases;
use ktcw_state::{ClusterDir, Lock};
use std::sync::Arc;

/// Refuses the states that this module does not resolve.
pub(super) fn check_state(dir: &ClusterDir) -> Result<(), OpError> {
    let mut state = ClusterState::recorded(dir.spec(), &dir.history()?, &LabRecords::default())?;
    state.0.retain(|condition| {
        !matches!(
            condition,
            Condition::InterruptedRestore(_) | Condition::InterruptedEtcdRestore(_) | Condition::UnfinishedUpgrade
        )
    });
    preconditions::allowed(Command::DrainHost, &state, dir.name().as_str())
}

/// The snapshot that the remaining nodes must return to: that of the open lab, or else that of an interrupted restore.
pub(super) fn snapshot_to_restore(dir: &ClusterDir) -> Result<Option<Name>, OpError> {
    let of_lab = snapshot_of_open_lab(dir)?;
    let of_restore = open_restore(&dir.history()?).and_then(|open| Name::parse(&open.snapshot).ok());
    Ok(of_lab.or(of_restore))
}

/// The snapshot of the open lab, if it is complete and the lab is not already closing.
fn snapshot_of_open_lab(dir: &ClusterDir) -> Result<Option<Name>, OpError> {
    let open = lab::load_lab_records(dir)?.open.filter(|open| open.phase != lab::Phase::Closing);
    let name = open.and_then(|open| Name::parse(&open.snapshot()).ok());
    Ok(name.filter(|name| lookup::named(dir, name).is_ok_and(|record| record.state == State::Complete)))
}

/// Restores the snapshot of [`snapshot_to_restore`] on the remaining nodes, and closes the lab. Also marks the unfinished upgrade
/// steps of lost nodes as done. The hosts must already be recorded as lost. If the snapshot has only etcd's data, restoring it is
/// all that happens.
pub(super) async fn end_restore_and_lab(env: &Env) -> Result<(), OpError> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    let name = snapshot_to_restore(&dir)?;
    if let Some(name) = &name
        && let Some(saved) = etcd_snapshot::named(&dir, name)?
    {
        return Box::pin(restore_etcd::restore(env, &saved, Verification::Skip)).await.map(drop);
    }
    let mut cluster = LockedCluster::new(env, "host remove", |_| Ok(()))?;
    cluster.vms.plan = Arc::new(cluster.vms.plan.without_lost_nodes());
    if let Some(name) = &name {
        Box::pin(restore_record(&cluster, lookup::named(&dir, name)?, Verification::Skip)).await?;
    }
    let (journal, history) = cluster.journal("host remove")?;
    if let Some(open) = lab::load_lab_records(&dir)?.open {
        let name = Name::parse(&open.snapshot()).map_err(OpError::failed)?;
        snapshot::remove_if_ours(&lookup::context(&cluster, &journal, &|text| env.status(text)), &name).await?;
        lab::close_fault_step(&journal, &history, &open)?;
        lab::close_with_its_cluster(&dir, &cluster.lock)?;
    }
    for node in cluster.session.plan.nodes.iter().map(|node| &node.name).filter(|node| dir.spec().is_lost(node)) {
        let steps = [NodeStep::UpgradeEtcd.of(node), NodeStep::UpgradeKubernetes.of(node)];
        steps.iter().filter(|step| history.is_unfinished(step)).try_for_each(|step| journal.done(step, Some(node)))?;
    }
    Ok(())
}

/// During an upgrade, gives a new node the oldest versions among the remaining controllers. An older etcd could not join, and a
/// kubelet must not be newer than an API server.
pub(super) fn choose_versions(dir: &mut ClusterDir, lock: &Lock, node: &NodeName) -> Result<(), OpError> {
    let is_upgrading = Upgrade::unfinished(&dir.history()?).is_some();
    let Some(plan) = dir.load_plan()?.filter(|_| is_upgrading) else { return Ok(()) };
    let remaining = plan.without_lost_nodes();
    let etcd = remaining.controllers().map(|other| plan.releases_of(&other.name).etcd).min();
    let kubernetes = remaining.control_planes().map(|other| plan.releases_of(&other.name).kubernetes).min();
    let mut versions = plan.spec.versions.clone();
    if let Some((kubernetes, etcd)) = kubernetes.zip(etcd) {
        versions.nodes.insert(node.clone(), Releases { kubernetes, etcd });
    }
    Ok(dir.save_target(lock, &plan.with_versions(versions))?)
}
