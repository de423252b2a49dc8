//! `ktcw-vm snapshot restore`.

use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::records::etcd_snapshot;
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot::lookup::named;
use ktcw_engine::snapshot::restore::{Restored, Verification, confirm_discard, may_restore, restore_record};
use ktcw_engine::snapshot::{restore_etcd, unsaved_work};
use ktcw_health::HealthReport;
use ktcw_state::ClusterDir;

/// The snapshot of that name, if it has only etcd's data.
///
/// # Errors
/// The [common errors](crate#errors) of opening a cluster and, if there is such a snapshot, of a state that forbids restoring it.
pub fn find_etcd_snapshot(env: &Env, name: &Name) -> Result<Option<etcd_snapshot::EtcdSnapshot>, OpError> {
    let dir = ClusterDir::open(&env.state_dir, &env.cluster)?;
    let found = etcd_snapshot::named(&dir, name)?;
    // Refuse the restore now, before waiting for the lock.
    if found.is_some() {
        preconditions::check(Command::RestoreEtcd, &dir)?;
    }
    Ok(found)
}

/// Restores a snapshot that has only etcd's data. On a terminal, it asks first. Returns the checks, if asked for.
///
/// # Errors
/// `Kind::Failed` if the user declines, and the errors of [`restore_etcd::restore`].
pub async fn restore_etcd_only(
    env: &Env,
    snapshot: &etcd_snapshot::EtcdSnapshot,
    verification: Verification,
) -> Result<Option<HealthReport>, OpError> {
    confirm_discard(env, &format!("restore etcd's data from snapshot {}", snapshot.name), snapshot.taken)?;
    restore_etcd::restore(env, snapshot, verification).await
}

/// Restores a snapshot of all VMs. On a terminal, it asks first.
///
/// # Errors
/// `Kind::Failed` if the user declines.
/// `Reason::NotFound` for an unknown snapshot, `Reason::Incompatible` if it no longer fits the cluster or QEMU, `Reason::HostUnfit` if the
/// host cannot run the VMs; nothing is changed then. If the restore itself fails, VMs may be paused at different states until it is
/// repeated. See also the [common errors](crate#errors).
pub async fn restore(env: &Env, name: &Name, verification: Verification) -> Result<Restored, OpError> {
    let precheck = |session: &Session| {
        named(&session.dir, name)?;
        // While a lab is open only `lab reset` may restore, and only the lab's snapshot.
        preconditions::check(Command::RestoreSnapshot, &session.dir)
    };
    let opened = LockedCluster::new(env, &format!("snapshot restore {name}"), precheck)?;
    let record = may_restore(&opened, name).await?;
    confirm_discard(env, &format!("restore snapshot {name}"), record.taken)?;
    let restored = restore_record(&opened, record, verification).await?;
    unsaved_work::record_none(&opened, &restored.record).await;
    Ok(restored)
}
