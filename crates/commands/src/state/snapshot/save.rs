//! `ktcw-vm snapshot save`.

use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::snapshot::save::{SaveRequest, Saved, save_opened};
use ktcw_engine::snapshot::unsaved_work;

/// Locks the cluster and saves it.
///
/// # Errors
/// `Reason::AlreadyExists` if the name is in use, `Kind::Host` if disk space is short, `Reason::Unhealthy` if a required check fails. If
/// the save itself fails, VMs may stay paused, and the error says whether the snapshot is complete. See also the
/// [common errors](crate#errors).
pub async fn save(env: &Env, args: &SaveRequest) -> Result<Saved, OpError> {
    let opened = LockedCluster::new(env, &format!("snapshot save {}", args.name), |session| {
        preconditions::check(Command::SaveSnapshot, &session.dir)
    })?;
    let saved = save_opened(&opened, args).await?;
    unsaved_work::record_none(&opened, &saved.record).await;
    Ok(saved)
}
