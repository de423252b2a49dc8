//! `lab reset`: restores the lab's snapshot, deletes it and closes the lab. With `--keep` only closes the lab.
//! After a crash at any point the next reset finishes it.

use crate::practice::lab::lookup::{refused, snapshot_of};
use crate::practice::lab::start::{has_snapshot, resume_after_save};
use jiff::Timestamp;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::lab::{LabRecords, Open, Phase, Refused, ResetAction, close_fault_step, load_lab_records};
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot;
use ktcw_engine::snapshot::lookup::context;
use ktcw_engine::snapshot::restore::{Restored, may_restore, restore_record};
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
    /// Result of the restore, if there was one.
    pub restored: Option<Restored>,
}

/// Closes the open lab. `keep`: does not restore the cluster.
///
/// # Errors
/// `Reason::NotFound` if no lab is open, or its snapshot is needed but missing. `Kind::CheckFailed` if the restored cluster is not healthy.
/// Otherwise those of [`restore`](crate::state::snapshot::restore::restore). The lab is not closed then, and the reset can be repeated.
pub async fn reset(env: &Env, keep: bool, verify: bool) -> Result<Closed, OpError> {
    // Set below if a restore of the lab's snapshot was interrupted.
    let mut mixed = false;
    let ours = |session: &Session| {
        mixed = false;
        let lab_records = load_lab_records(&session.dir)?;
        let open = lab_records
            .running()
            .map(|open| open.lab.clone())
            .or_else(|error| lab_records.open.clone().map(|open| open.lab).ok_or(error));
        let own = snapshot_of(&open.map_err(refused(&session.dir))?)?;
        mixed = open_restore(&session.dir.history()?).is_some_and(|open| open.etcd_only || open.snapshot == own.as_str());
        preconditions::check(Command::ResetLab, &session.dir)
    };
    let opened = LockedCluster::new(env, "lab reset", ours)?;
    let dir = &opened.session.dir;
    let mut lab_records: LabRecords = load_lab_records(dir)?;
    let Some(lab) = lab_records.open.as_ref().map(|open| open.lab.clone()) else {
        return Err(refused(dir)(Refused::None));
    };
    let mut has_snapshot = has_snapshot(&opened, &lab)?;
    let rewind = lab_records.may_reset(has_snapshot, keep, mixed).map_err(refused(dir))?;
    let name = snapshot_of(&lab)?;
    let mut back = None;
    let enter = |lab_records: &mut LabRecords, change: &dyn Fn(&mut Open)| {
        lab_records.open.as_mut().map(change);
        dir.save_labs(&opened.lock, lab_records)
    };
    match rewind {
        ResetAction::Nothing { may_be_paused: true } => has_snapshot = resume_after_save(&opened, &lab).await?,
        ResetAction::Nothing { may_be_paused: false } | ResetAction::Keep => {}
        ResetAction::Restore => {
            // Check first: if the restore is refused, the lab stays open.
            let record = may_restore(&opened, &name).await.map_err(|error| suggest_keep(error, dir, mixed))?;
            enter(&mut lab_records, &|open| open.phase = Phase::Rewinding)?;
            let restored = restore_record(&opened, record, verify).await.map_err(|error| {
                error.hint(format!("retry: ktcw-vm lab reset -c {}; or delete the cluster: ktcw-vm down -c {0}", dir.name()))
            })?;
            let healthy = restored.is_healthy();
            enter(&mut lab_records, &|open| open.rewound(healthy))?;
            if !healthy {
                restored.lines().iter().for_each(|line| env.status(line));
                return Err(unhealthy_after_restore(&lab.name, &name, dir));
            }
            back = Some(restored);
        }
    }
    enter(&mut lab_records, &|open| open.phase = Phase::Closing)?;
    let (journal, history) = opened.journal("lab")?;
    if has_snapshot {
        let removed = snapshot::remove(&context(&opened, &journal, &|text| env.status(text)), &name).await;
        removed.map_err(|error| {
            OpError::from(error)
                .left("The lab's snapshot is partly deleted.")
                .hint(format!("ktcw-vm lab reset -c {}", dir.name()))
        })?;
    }
    close_fault_step(&journal, &history, &lab)?;
    lab_records.close(Timestamp::now());
    dir.save_labs(&opened.lock, &lab_records)?;
    Ok(Closed { cluster: dir.name().clone(), lab: lab.name, rewind, restored: back })
}

/// Adds to a refused restore how to close the lab without it.
fn suggest_keep(error: OpError, dir: &ClusterDir, mixed: bool) -> OpError {
    let cluster = dir.name();
    let solution = match mixed {
        true => format!("ktcw-vm down -c {cluster} deletes the cluster"),
        false => format!("ktcw-vm lab reset --keep -c {cluster} closes the lab without restoring the cluster"),
    };
    let hint = error.hint.as_ref().map_or_else(String::new, |hint| format!("{hint}; "));
    error.hint(format!("{hint}{solution}"))
}

/// The snapshot is restored, but a check failed.
fn unhealthy_after_restore(lab: &str, name: &Name, dir: &ClusterDir) -> OpError {
    let cluster = dir.name();
    OpError::new(Kind::CheckFailed, format!("snapshot {name} is restored, but the cluster is not healthy: lab {lab} stays open"))
        .left(format!("Snapshot {name} is kept."))
        .hint(format!(
            "ktcw-vm verify -c {cluster} shows details; ktcw-vm lab reset -c {cluster} restores it again; \
         ktcw-vm lab reset --keep -c {cluster} closes the lab anyway"
        ))
}
