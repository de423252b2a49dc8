//! `lab reset`: restores the lab's snapshot, deletes it and closes the lab. With `--keep` only closes the lab.
//! After a crash at any point the next reset finishes it.

use crate::format::Lab;
use crate::lookup::{refused, snapshot_of};
use crate::records;
use crate::start::{has_snapshot, resume_after_save};
use jiff::Timestamp;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::lab::{LabRecords, Open, Phase, Refused, ResetAction, ResetFacts, close_fault_step};
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot;
use ktcw_engine::snapshot::lookup::context;
use ktcw_engine::snapshot::restore::{Restored, Verification, confirm_discard, may_restore, restore_record};
use ktcw_model::spec::ClusterName;
use ktcw_state::ClusterDir;

/// How a lab was closed.
pub struct Closed {
    /// The cluster in which the lab was open.
    pub cluster: ClusterName,
    /// The lab's name.
    pub lab: String,
    /// Whether the cluster was restored, kept as it was, or needed no restore.
    pub rewind: ResetAction,
    /// The result of the restore, if there was one.
    pub restored: Option<Restored>,
}

/// Restores the snapshot of the open lab, deletes it, and closes the lab. With `keep`, the cluster stays as it is, unless an
/// interrupted restore must be finished. With `Verification::Run`, the restored cluster must pass the health checks. Each phase
/// is recorded before it begins, so that another reset can continue. On a terminal, it asks before the restore.
///
/// # Errors
/// `Reason::NotFound` if no lab is open, or its snapshot is needed but missing. `Kind::CheckFailed` if the restored cluster is not healthy.
/// Otherwise the errors of [`restore`](ktcw_commands::state::snapshot::restore::restore). The lab is not closed then, and the reset can be repeated.
pub async fn reset(env: &Env, keep: bool, verification: Verification) -> Result<Closed, OpError> {
    // After an interrupted restore, the VMs are a mix of two states, so the cluster cannot be kept as it is.
    let mut is_half_restored = false;
    let opened = LockedCluster::new(env, "lab reset", |session: &Session| {
        is_half_restored = has_interrupted_restore(&session.dir)?;
        preconditions::check(Command::ResetLab, &session.dir)
    })?;
    let dir = &opened.session.dir;
    let mut lab_records: LabRecords<Lab> = records::load(dir)?;
    let Some(lab) = lab_records.open.as_ref().map(|open| open.lab.clone()) else {
        return Err(refused(dir)(Refused::None));
    };
    let mut has_snapshot = has_snapshot(&opened, &lab)?;
    let rewind = lab_records.may_reset(ResetFacts { has_snapshot, keep, mixed: is_half_restored }).map_err(refused(dir))?;
    let name = snapshot_of(&lab)?;
    let mut restored = None;
    match rewind {
        ResetAction::Nothing { may_be_paused: true } => has_snapshot = resume_after_save(&opened, &lab).await?,
        ResetAction::Nothing { may_be_paused: false } | ResetAction::Keep => {}
        ResetAction::Restore => {
            // This check comes first, so that the lab stays open if the restore is refused.
            let record = may_restore(&opened, &name).await.map_err(|error| suggest_keep(error, dir, is_half_restored))?;
            confirm_discard(env, &format!("close lab {}", lab.name), record.taken)
                .map_err(|error| suggest_keep(OpError { hint: None, ..error }, dir, is_half_restored))?;
            update_open_lab(&opened, &mut lab_records, |open| open.phase = Phase::Rewinding)?;
            let outcome = restore_record(&opened, record, verification).await.map_err(|error| {
                error.hint(format!("retry: ktcw-vm lab reset -c {}; or delete the cluster: ktcw-vm down -c {0}", dir.name()))
            })?;
            let is_healthy = outcome.is_healthy();
            update_open_lab(&opened, &mut lab_records, |open| open.rewound(is_healthy))?;
            if !is_healthy {
                outcome.lines().iter().for_each(|line| env.status(line));
                return Err(unhealthy_after_restore(&lab.name, &name, dir));
            }
            restored = Some(outcome);
        }
    }
    update_open_lab(&opened, &mut lab_records, |open| open.phase = Phase::Closing)?;
    let (journal, history) = opened.journal("lab")?;
    if has_snapshot {
        let removed = snapshot::remove_if_ours(&context(&opened, &journal, &|text| env.status(text)), &name).await;
        removed.map_err(|error| {
            OpError::from(error)
                .left("The lab's snapshot is partly deleted.")
                .hint(format!("ktcw-vm lab reset -c {}", dir.name()))
        })?;
    }
    close_fault_step(&journal, &history, &lab)?;
    lab_records.close(Timestamp::now());
    dir.save_labs(&opened.lock, &lab_records)?;
    Ok(Closed { cluster: dir.name().clone(), lab: lab.name, rewind, restored })
}

/// Whether a restore of the lab's snapshot, or of etcd's data, was interrupted. Fails if no lab is open in any phase.
fn has_interrupted_restore(dir: &ClusterDir) -> Result<bool, OpError> {
    let lab_records = records::load(dir)?;
    let open = lab_records.running().or_else(|error| lab_records.open.as_ref().ok_or(error)).map_err(refused(dir))?;
    let snapshot = snapshot_of(&open.lab)?;
    Ok(open_restore(&dir.history()?).is_some_and(|restore| restore.etcd_only || restore.snapshot == snapshot.as_str()))
}

/// Changes the record of the open lab, and saves it.
fn update_open_lab(
    opened: &LockedCluster,
    lab_records: &mut LabRecords<Lab>,
    change: impl FnOnce(&mut Open<Lab>),
) -> Result<(), OpError> {
    if let Some(open) = &mut lab_records.open {
        change(open);
    }
    Ok(opened.session.dir.save_labs(&opened.lock, lab_records)?)
}

/// Adds to a refused restore how to close the lab without it.
fn suggest_keep(error: OpError, dir: &ClusterDir, is_half_restored: bool) -> OpError {
    let cluster = dir.name();
    let solution = if is_half_restored {
        format!("ktcw-vm down -c {cluster} deletes the cluster")
    } else {
        format!("ktcw-vm lab reset --keep -c {cluster} closes the lab without restoring the cluster")
    };
    let hint = error.hint.as_ref().map_or_else(String::new, |hint| format!("{hint}; "));
    error.hint(format!("{hint}{solution}"))
}

/// The error for a cluster that fails a health check after its snapshot was restored.
fn unhealthy_after_restore(lab: &str, name: &Name, dir: &ClusterDir) -> OpError {
    let cluster = dir.name();
    OpError::new(Kind::CheckFailed, format!("snapshot {name} is restored, but the cluster is not healthy: lab {lab} stays open"))
        .left(format!("Snapshot {name} is kept."))
        .hint(format!(
            "ktcw-vm verify -c {cluster} shows details; ktcw-vm lab reset -c {cluster} restores it again; \
         ktcw-vm lab reset --keep -c {cluster} closes the lab anyway"
        ))
}
