//! Undoes the faults of earlier drills: everything still found on the cluster, and every fault in the journal.
//!
//! Idempotent. It does not need the process that injected the fault.

use crate::etcd::{EtcdCluster, FILL_KEYS, PROBE_KEYS, WARM_KEYS, await_healthy, delete_keys, recovery_timeout};
use crate::inject::perform;
use crate::model::act::Act;
use crate::model::error::FaultError;
use crate::model::fault_log::{FaultLog, FaultLogError, Pending};
use crate::model::injector::{Injector, Leftover, RepairScope};
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// How often to look for leftovers and undo them before reporting a failure.
const ROUNDS: usize = 3;

/// How long no new key must appear before the cleanup of keys is complete. The writes of a killed run may still arrive: etcd keeps a
/// silent stream open for 5 s, and TCP retransmits lost packets within 3.5 s.
const QUIET: Duration = Duration::from_millis(3500);
/// How often the cleanup looks for new keys during [`QUIET`].
const QUIET_POLLS: u32 = 7;
/// The cleanup gives up after this many looks, even if keys keep appearing.
const MAX_POLLS: u32 = QUIET_POLLS * 4;

/// Why a [`repair`] is incomplete. It is safe to try again.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The fault stays in the journal.
    #[error("the fault could not be repaired: {0}")]
    NotRepaired(String),
    /// The journal could not be read, so nothing was undone, or a repaired fault could not be cleared from it.
    #[error(transparent)]
    Log(#[from] FaultLogError),
}

/// The acts that [`perform_each`] could not perform.
#[derive(Debug, thiserror::Error)]
#[error("{first_error}")]
pub struct FailedActs {
    /// The acts in their original order, for another attempt.
    pub acts: Vec<Act>,
    /// Why the first of them failed.
    pub first_error: FaultError,
}

/// A callback that learns of each act before it begins.
pub type BeforeAct<'a> = &'a (dyn Fn(&Act) + Sync);

/// Undoes everything that drills have left behind, and returns descriptions of what was undone.
/// That includes injected faults whose time is not over yet.
///
/// First undoes leftovers that are not in the journal (a VM must be on before anything else can be undone in it), then runs
/// the repair scripts from the journal, then undoes what is still found.
///
/// # Errors
/// [`RepairError::NotRepaired`] has the first failure. The other faults were still tried, and the timers on the nodes may still be
/// armed. [`RepairError::Log`] if the journal cannot be read or written.
pub async fn repair(etcd_cluster: &EtcdCluster, injector: &dyn Injector, log: &dyn FaultLog) -> Result<Vec<String>, RepairError> {
    let pending = log.pending()?;
    // The scripts in the journal undo things in the right order, so their acts are left to them.
    let journaled: Vec<Act> = pending.iter().flat_map(|fault| fault.repair.iter().chain(&fault.tidy)).cloned().collect();
    let mut done = Vec::new();
    let first_pass = undo_leftovers(etcd_cluster, injector, &RepairScope::AllNodes, &journaled, &mut done).await;
    if pending.is_empty() {
        disarm_all_if_repaired(injector, first_pass).await?;
        delete_keys_of_drills(etcd_cluster, &mut done).await;
        return Ok(done);
    }

    // An error of the first pass is ignored here, because the scripts may solve it. The last pass decides.
    let mut first_error = None;
    let mut repaired_runs = Vec::new();
    for fault in &pending {
        match repair_from_journal(etcd_cluster, injector, fault, &mut done).await {
            Ok(()) => {
                repaired_runs.push(&fault.run);
                done.push(describe_repaired(fault));
            }
            // The loop continues, so that one fault that cannot be repaired does not keep the others active.
            Err(error) => {
                first_error.get_or_insert(error);
            }
        }
    }
    let last_pass = undo_leftovers(etcd_cluster, injector, &RepairScope::AllNodes, &[], &mut done).await;
    let outcome = disarm_all_if_repaired(injector, first_error.map_or(last_pass, Err)).await;

    // Clear the journal last: if this process dies earlier, the journal still shows that timers may be armed. If another fault
    // could not be repaired, its own journal entry shows that.
    let has_unrepaired_fault = repaired_runs.len() < pending.len();
    if outcome.is_ok() || has_unrepaired_fault {
        for run in repaired_runs {
            log.clear(run)?;
        }
    }
    outcome?;
    Ok(done)
}

/// Names a repaired fault, with the run of its drill or the ID that `fault inject` has given it.
fn describe_repaired(Pending { drill, run, until, .. }: &Pending) -> String {
    if until.is_some() { format!("{drill} ({run})") } else { format!("{drill} (run {run})") }
}

/// Deletes the keys written by interrupted runs, if etcd responds. A failure does not fail the repair.
async fn delete_keys_of_drills(etcd_cluster: &EtcdCluster, done: &mut Vec<String>) {
    let prefixes = [PROBE_KEYS.to_owned(), WARM_KEYS.to_owned(), FILL_KEYS.to_owned()];
    let mut deleted = delete_keys(etcd_cluster, &prefixes).await;
    if deleted == 0 {
        return;
    }
    let mut quiet_polls = 0;
    for _ in 0..MAX_POLLS {
        if quiet_polls == QUIET_POLLS {
            break;
        }
        sleep(QUIET / QUIET_POLLS).await;
        let late = delete_keys(etcd_cluster, &prefixes).await;
        quiet_polls = if late == 0 { quiet_polls + 1 } else { 0 };
        deleted += late;
    }
    if deleted > 0 {
        done.push(format!("{deleted} keys written by drills"));
    }
}

/// Does [`disarm_if_repaired`] for the whole cluster.
async fn disarm_all_if_repaired(injector: &dyn Injector, undone: Result<(), FaultError>) -> Result<(), RepairError> {
    let disarmed = disarm_if_repaired(injector, &RepairScope::AllNodes, undone).await;
    disarmed.map_err(|error| RepairError::NotRepaired(error.message))
}

/// Removes the timers inside the targets after a successful repair. After a failed one they stay, because they may still undo the
/// fault on a node that cannot be reached.
///
/// # Errors
/// The error in `undone`, or else that of [`Injector::disarm`], after which some timers may still be armed.
pub async fn disarm_if_repaired(
    injector: &dyn Injector,
    scope: &RepairScope,
    undone: Result<(), FaultError>,
) -> Result<(), FaultError> {
    undone?;
    injector.disarm(scope).await
}

/// Repairs one fault from the journal, however far it got.
async fn repair_from_journal(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    fault: &Pending,
    done: &mut Vec<String>,
) -> Result<(), FaultError> {
    undo(etcd_cluster, injector, &RepairScope::AllNodes, &fault.repair, &fault.tidy, done, &|_| ()).await?;
    await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await?;
    perform_each(etcd_cluster, injector, &fault.tidy, &|_| ()).await.map_err(|failed| failed.first_error)?;
    delete_keys_of_drills(etcd_cluster, done).await;
    Ok(())
}

/// Performs `acts`, undoes the leftovers in `scope` except those that `tidy` undoes later, then retries the acts that failed.
///
/// # Errors
/// An act has failed twice, or the last [`undo_leftovers`] has failed. Every act was tried, and `done` has the leftovers that were
/// undone.
pub async fn undo(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    scope: &RepairScope,
    acts: &[Act],
    tidy: &[Act],
    done: &mut Vec<String>,
    before_act: BeforeAct<'_>,
) -> Result<(), FaultError> {
    let first_attempt = perform_each(etcd_cluster, injector, acts, before_act).await;
    let leftovers_undone = undo_leftovers(etcd_cluster, injector, scope, tidy, done).await;
    let Err(failed) = first_attempt else { return leftovers_undone };
    perform_each(etcd_cluster, injector, &failed.acts, before_act).await.map_err(|failed| failed.first_error)?;
    undo_leftovers(etcd_cluster, injector, scope, tidy, done).await
}

/// Performs all acts in order, even after a failure.
pub async fn perform_each(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    acts: &[Act],
    before_act: BeforeAct<'_>,
) -> Result<(), FailedActs> {
    let mut failed = None;
    for act in acts {
        before_act(act);
        if let Err(error) = perform(etcd_cluster, injector, act).await {
            let failed = failed.get_or_insert_with(|| FailedActs { acts: Vec::new(), first_error: error });
            failed.acts.push(act.clone());
        }
    }
    failed.map_or(Ok(()), Err)
}

/// Lists what faults have left behind, except what `later` undoes.
///
/// # Errors
/// The nodes could not be inspected, so a fault may still be active.
pub async fn leftovers(injector: &dyn Injector, scope: &RepairScope, later: &[Act]) -> Result<Vec<Leftover>, FaultError> {
    let mut all = injector.leftovers(scope).await?;
    all.retain(|left| !later.contains(&left.undo));
    Ok(all)
}

/// Undoes the leftovers in `scope` in several rounds, even if some cannot be undone. Skips those that an act in `later` will undo.
///
/// # Errors
/// The leftovers cannot be listed, or one is still present after three rounds. In that case, the error is that of the last act that
/// failed, or else it names the leftover. `done` has what was undone.
pub async fn undo_leftovers(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    scope: &RepairScope,
    later: &[Act],
    done: &mut Vec<String>,
) -> Result<(), FaultError> {
    let mut last_error = None;
    // Undoing one leftover can reveal another: the clock of a VM is only visible when it is on.
    for _ in 0..ROUNDS {
        let found = leftovers(injector, scope, later).await?;
        if found.is_empty() {
            return Ok(());
        }
        for leftover in found {
            if let Err(error) = perform(etcd_cluster, injector, &leftover.undo).await {
                last_error = Some(error);
                continue;
            }
            let description = leftover.to_string();
            if !done.contains(&description) {
                done.push(description);
            }
        }
    }
    let remaining = leftovers(injector, scope, later).await?;
    let Some(leftover) = remaining.first() else { return Ok(()) };
    Err(last_error.unwrap_or_else(|| FaultError::ours(format!("{leftover} is still present")).performing(&leftover.undo)))
}
