//! `lab reset`: restores the lab's snapshot, or with `--keep` only tidies up. It then deletes the snapshot, and closes the lab.
//! After a crash at any point the next reset finishes it.

use crate::cluster::LabCluster;
use crate::format::Lab;
use crate::lookup::refused;
use crate::scripts::ensure_all_succeeded;
use crate::shop::{self, installation};
use crate::{debrief, records};
use jiff::Timestamp;
use ktcw_engine::cluster::locked::or_interrupted;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::observe::health::await_healthy;
use ktcw_engine::records::lab::{Open, Phase, Refused, ResetAction, ResetFacts, TRIAL_SNAPSHOT};
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::snapshot::restore::{Restored, Verification, confirm_discard, restore_record};
use ktcw_engine::{Env, Kind, OpError};
use ktcw_health::Since;
use ktcw_model::event::Events;
use ktcw_model::host_time;
use ktcw_state::ClusterDir;
use std::path::PathBuf;

/// What becomes of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// It goes back to the state before the lab.
    Restore(Verification),
    /// It stays as it is, unless an interrupted restore must be finished.
    Keep,
}

/// A lab that is over, so that its name is no secret any more.
pub struct Ended {
    /// The lab's name.
    pub lab: String,
    /// Its number, if it was started blind.
    pub incident: Option<u32>,
    /// Whether the learner has solved it.
    pub is_solved: bool,
    /// The page with the debrief of an incident that was given up.
    pub debrief: Option<PathBuf>,
}

/// How a lab was closed.
pub struct Closed {
    /// The lab.
    pub ended: Ended,
    /// Whether the cluster was restored, kept as it was, or needed no restore.
    pub rewind: ResetAction,
    /// The result of the restore, if there was one.
    pub restored: Option<Restored>,
    /// What could not be removed from a cluster that was kept, each with the command that does it later.
    pub leftovers: Vec<String>,
}

/// Closes the open lab. Each phase is recorded before it begins, so that another reset can continue. On a terminal, it asks before the
/// restore.
///
/// # Errors
/// `Reason::NotFound` if no lab is open, or its snapshot is needed but missing. `Kind::CheckFailed` if the restored cluster is not healthy.
/// Otherwise the errors of a restore. The lab is not closed then, and the reset can be repeated.
pub async fn reset(env: &Env, ending: Ending) -> Result<Closed, OpError> {
    let mut cluster = lock(env, Command::ResetLab.words())?;
    let action = format!("close {}", cluster.open()?.title());
    close(&mut cluster, ending, &action, true).await
}

/// Locks a cluster that has an open lab in any phase, and may be restored.
pub(crate) fn lock(env: &Env, verb: &str) -> Result<LabCluster, OpError> {
    LabCluster::lock(env, verb, |session| {
        if records::load(&session.dir)?.open.is_none() {
            return Err(refused(&session.dir)(Refused::None));
        }
        preconditions::check(Command::ResetLab, &session.dir)
    })
}

/// `action` is for the question before the restore. Unless the attempt `is_over`, it leaves no result and no debrief.
pub(crate) async fn close(cluster: &mut LabCluster, ending: Ending, action: &str, is_over: bool) -> Result<Closed, OpError> {
    let open = cluster.open()?.clone();
    let snapshot = open.snapshot();
    let interrupted = open_restore(&cluster.dir().history()?);
    let mixed = interrupted.is_some_and(|restore| restore.etcd_only || [&snapshot, TRIAL_SNAPSHOT].contains(&&*restore.snapshot));
    if open.phase == Phase::Trial && ending == Ending::Keep {
        // The cluster has the fault of the trial, and only the trial's snapshot has what the user wants to keep.
        return Err(refused(cluster.dir())(Refused::InTrial(open.title())));
    }
    let facts = ResetFacts { has_snapshot: cluster.has_snapshot(&snapshot)?, keep: ending == Ending::Keep, mixed };
    let rewind = cluster.records.may_reset(facts).map_err(refused(cluster.dir()))?;
    let mut restored = None;
    let mut leftovers = Vec::new();
    match rewind {
        ResetAction::Restore => restored = Some(restore(cluster, ending, action, mixed).await?),
        ResetAction::Nothing { may_be_paused } => {
            if may_be_paused {
                cluster.resume_after_save().await?;
            }
            leftovers.extend(remove_shop(cluster).await.err().map(|error| describe_leftover(&error)));
        }
        ResetAction::Keep => {
            drop(cluster.dismiss_attendant().await?);
            leftovers = or_interrupted(&cluster.locked.stop, "The lab is still open.", tidy(cluster)).await??;
        }
    }
    let post = cluster.dismiss_attendant().await?;
    let ended = if is_over { end(cluster)? } else { Ended::of(&open) };
    cluster.update(|open| open.phase = Phase::Closing)?;
    for name in [TRIAL_SNAPSHOT, &snapshot] {
        cluster.remove_snapshot(name).await.map_err(|error| {
            error.left("The lab's snapshot is partly deleted.").hint(format!("ktcw-vm lab reset -c {}", cluster.dir().name()))
        })?;
    }
    cluster.close_fault_step()?;
    cluster.dir().remove_lab_log(&post)?;
    cluster.update_records(|records| if is_over { records.close(Timestamp::now()) } else { records.open = None })?;
    Ok(Closed { ended, rewind, restored, leftovers })
}

impl Ended {
    fn of(open: &Open<Lab>) -> Ended {
        Ended { lab: open.lab.name.clone(), incident: open.incident, is_solved: open.solved.is_some(), debrief: None }
    }
}

/// Ends the attempt. A learner who gives up a blind incident still gets its debrief, which has the solution.
pub(crate) fn end(cluster: &mut LabCluster) -> Result<Ended, OpError> {
    let open = cluster.open()?.clone();
    if !open.is_blind() || open.hit.is_empty() {
        return Ok(Ended::of(&open));
    }
    cluster.update(|open| open.saw_solution = true)?;
    let debrief = debrief::write(cluster.session(), &open, &open.result(Timestamp::now()))?;
    Ok(Ended { debrief: Some(debrief), ..Ended::of(&open) })
}

/// Restores the baseline, and takes the shop out of it while the health checks run.
async fn restore(cluster: &mut LabCluster, ending: Ending, action: &str, is_half_restored: bool) -> Result<Restored, OpError> {
    let name = cluster.dir().name().clone();
    let snapshot = cluster.open()?.snapshot();
    // These checks come first, so that the lab stays open if the restore is refused.
    let with_way_out = |error: OpError| {
        // After an interrupted restore, the VMs are a mix of two states, so the cluster cannot be kept as it is.
        if is_half_restored {
            append_hint(error, &format!("ktcw-vm down -c {name} deletes the cluster"))
        } else {
            suggest_keep(error, cluster.dir())
        }
    };
    let record = cluster.restorable(&snapshot).await.map_err(with_way_out)?;
    confirm_discard(cluster.env(), action, record.taken).map_err(|error| with_way_out(OpError { hint: None, ..error }))?;
    drop(cluster.dismiss_attendant().await?);
    cluster.update(|open| open.phase = Phase::Rewinding)?;

    let retry =
        |error: OpError| error.hint(format!("retry: ktcw-vm lab reset -c {name}; or delete the cluster: ktcw-vm down -c {name}"));
    let began = host_time::now();
    let mut restored = restore_record(&cluster.locked, record, Verification::Skip).await.map_err(retry)?;
    let since = Since::restored(Timestamp::now() - restored.took.saturating_sub(restored.back));
    let session = cluster.session();
    let verifying = async {
        if ending == Ending::Restore(Verification::Skip) {
            return Ok(None);
        }
        cluster.env().status("verifying");
        await_healthy(&restored.plan, &session.keyring, &*session.guests()?, since, &Events::discard()).await.map(Some)
    };
    let finishing = async { tokio::try_join!(verifying, remove_shop(cluster)) };
    let left = format!("Snapshot {snapshot} is restored, but the lab is not closed.");
    let (report, ()) = or_interrupted(&cluster.locked.stop, &left, finishing)
        .await
        .and_then(|done| done)
        .map_err(|error| retry(error.left(&left)))?;
    restored.report = report;
    restored.took = began.elapsed();

    let is_healthy = restored.is_healthy();
    cluster.update(|open| open.rewound(is_healthy))?;
    if !is_healthy {
        restored.lines().iter().for_each(|line| cluster.env().status(line));
        return Err(unhealthy_after_restore(cluster));
    }
    Ok(restored)
}

/// Removes the shop, and what the faults of a solved lab have left. Returns what has stayed, because the cluster may still be broken.
pub(crate) async fn tidy(cluster: &LabCluster) -> Result<Vec<String>, OpError> {
    let open = cluster.open()?;
    let mut leftovers = Vec::from_iter(remove_shop(cluster).await.err().map(|error| describe_leftover(&error)));
    let guests = cluster.session().guests()?;
    let runner = cluster.runner(&*guests)?;
    // In an unsolved lab, these scripts could delete what the repair still needs, such as a backup.
    for cleanup in open.lab.cleanups.iter().filter(|_| open.solved.is_some()) {
        if let Err(error) = ensure_all_succeeded(runner.run(cleanup.on, &cleanup.run, cleanup.seconds).await) {
            leftovers.push(format!("the step that {} has failed: {error}", cleanup.does));
        }
    }
    Ok(leftovers)
}

pub(crate) async fn remove_shop(cluster: &LabCluster) -> Result<(), OpError> {
    if !cluster.open()?.baseline.has_shop {
        return Ok(());
    }
    cluster.env().status("closing the shop");
    let delete = format!("ktcw-vm -c {} kubectl delete namespace {}", cluster.dir().name(), shop::NAMESPACE);
    installation::remove(&cluster.session().api()?).await.map_err(|error| error.hint(delete))
}

fn describe_leftover(error: &OpError) -> String {
    format!("{}; when the cluster works again: {}", error.message, error.hint.as_deref().unwrap_or_default())
}

/// Adds to a refused restore how to close the lab without it.
pub(crate) fn suggest_keep(error: OpError, dir: &ClusterDir) -> OpError {
    append_hint(error, &format!("ktcw-vm lab reset --keep -c {} closes the lab without restoring the cluster", dir.name()))
}

fn append_hint(error: OpError, solution: &str) -> OpError {
    let hint = error.hint.as_ref().map_or_else(String::new, |hint| format!("{hint}; "));
    error.hint(format!("{hint}{solution}"))
}

/// The error for a cluster that fails a health check after its snapshot was restored.
fn unhealthy_after_restore(cluster: &LabCluster) -> OpError {
    let name = cluster.dir().name();
    let snapshot = cluster.open().map(Open::snapshot).unwrap_or_default();
    OpError::new(
        Kind::CheckFailed,
        format!("snapshot {snapshot} is restored, but the cluster is not healthy, so the lab stays open"),
    )
    .left(format!("Snapshot {snapshot} is kept."))
    .hint(format!(
        "ktcw-vm verify -c {name} shows details; ktcw-vm lab reset -c {name} restores it again; \
         ktcw-vm lab reset --keep -c {name} closes the lab anyway"
    ))
}
