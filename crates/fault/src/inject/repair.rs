//! Undoes the faults of earlier drills: everything still found on the cluster, and every fault in the journal.
//!
//! Idempotent. It does not need the process that injected the fault.

use crate::etcd::{EtcdCluster, FILL_KEYS, PROBE_KEYS, WARM_KEYS, await_healthy, delete_keys, recovery_timeout};
use crate::inject::perform;
use crate::model::act::Act;
use crate::model::error::FaultError;
use crate::model::injector::{FaultLog, FaultLogError, Injector, Leftover, Pending, Scope};
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// How often to look for leftovers and undo them before reporting a failure.
const ROUNDS: usize = 3;

/// Writes of a killed run may still arrive: etcd keeps a silent stream open for 5 s, and TCP retransmits lost packets within 3.5
/// s. Cleanup is complete when no new key has appeared for this long, in `QUIET_POLLS` checks.
const QUIET: Duration = Duration::from_millis(3500);
const QUIET_POLLS: u32 = 7;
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

/// Called before each act.
pub type BeforeAct<'a> = &'a (dyn Fn(&Act) + Sync);

/// Undoes everything that drills have left behind, and returns descriptions of what was undone.
///
/// First undoes leftovers that are not in the journal (a VM must be on before anything else can be undone in it), then runs
/// the repair scripts from the journal, then undoes what is still found.
///
/// # Errors
/// [`RepairError::NotRepaired`] has the first failure. The other faults were still tried, and the timers on the nodes may still be
/// armed. [`RepairError::Log`] if the journal cannot be read or written.
pub async fn repair(etcd_cluster: &EtcdCluster, injector: &dyn Injector, log: &dyn FaultLog) -> Result<Vec<String>, RepairError> {
    let pending = log.pending()?;
    // Leave these to their scripts, which undo things in the right order.
    let known: Vec<Act> = pending.iter().flat_map(|fault| fault.repair.iter().chain(&fault.tidy)).cloned().collect();
    let mut done = Vec::new();
    let mut failed = undo_leftovers(etcd_cluster, injector, &Scope::AllNodes, &known, &mut done).await.err();
    if pending.is_empty() {
        finish(injector, failed).await?;
        delete_keys_of_drills(etcd_cluster, &mut done).await;
        return Ok(done);
    }
    // That error may be solved by the scripts below; the last check decides.
    failed = None;
    let mut finished = Vec::new();
    for fault in &pending {
        match finish_one(etcd_cluster, injector, fault, &mut done).await {
            Ok(()) => {
                finished.push(&fault.run);
                done.push(format!("{} ({}{})", fault.drill, if fault.until.is_some() { "" } else { "run " }, fault.run));
            }
            // Continue, so that one fault that cannot be repaired does not keep the others active.
            Err(why) => {
                failed.get_or_insert(why);
            }
        }
    }
    if let Err(error) = undo_leftovers(etcd_cluster, injector, &Scope::AllNodes, &[], &mut done).await {
        failed.get_or_insert(error);
    }
    let ended = finish(injector, failed).await;
    // Clear the journal last: if this process dies earlier, the journal still shows that timers may be armed. If another fault
    // could not be repaired, its own journal entry shows that.
    if ended.is_ok() || finished.len() < pending.len() {
        for run in finished {
            log.clear(run)?;
        }
    }
    ended?;
    Ok(done)
}

/// Deletes the keys written by interrupted runs, if etcd responds. A failure does not fail the repair.
async fn delete_keys_of_drills(etcd_cluster: &EtcdCluster, done: &mut Vec<String>) {
    let prefixes = [PROBE_KEYS.to_owned(), WARM_KEYS.to_owned(), FILL_KEYS.to_owned()];
    let mut keys = delete_keys(etcd_cluster, &prefixes).await;
    let mut quiet = 0;
    for _ in 0..MAX_POLLS {
        if keys == 0 || quiet == QUIET_POLLS {
            break;
        }
        sleep(QUIET / QUIET_POLLS).await;
        let late = delete_keys(etcd_cluster, &prefixes).await;
        quiet = if late == 0 { quiet + 1 } else { 0 };
        keys += late;
    }
    if keys > 0 {
        done.push(format!("{keys} keys written by drills"));
    }
}

async fn finish(injector: &dyn Injector, failed: Option<FaultError>) -> Result<(), RepairError> {
    let ended = disarm_if_repaired(injector, &Scope::AllNodes, failed.map_or(Ok(()), Err)).await;
    ended.map_err(|error| RepairError::NotRepaired(error.message))
}

/// Removes the timers inside the targets after a successful repair. After a failed one they stay, because they may still undo the
/// fault on a node that cannot be reached.
///
/// # Errors
/// The error in `undone`, or else that of [`Injector::disarm`], after which some timers may still be armed.
pub async fn disarm_if_repaired(
    injector: &dyn Injector,
    scope: &Scope,
    undone: Result<(), FaultError>,
) -> Result<(), FaultError> {
    undone?;
    injector.disarm(scope).await
}

/// Repairs one fault from the journal, however far it got.
async fn finish_one(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    fault: &Pending,
    done: &mut Vec<String>,
) -> Result<(), FaultError> {
    undo(etcd_cluster, injector, &Scope::AllNodes, &fault.repair, &fault.tidy, done, &|_| ()).await?;
    await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await?;
    perform_each(etcd_cluster, injector, &fault.tidy, &|_| ()).await.map_err(|(_, error)| error)?;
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
    scope: &Scope,
    acts: &[Act],
    tidy: &[Act],
    done: &mut Vec<String>,
    begin: BeforeAct<'_>,
) -> Result<(), FaultError> {
    let first = perform_each(etcd_cluster, injector, acts, begin).await;
    let seen = undo_leftovers(etcd_cluster, injector, scope, tidy, done).await;
    let Err((again, _)) = first else { return seen };
    perform_each(etcd_cluster, injector, &again, begin).await.map_err(|(_, error)| error)?;
    undo_leftovers(etcd_cluster, injector, scope, tidy, done).await
}

/// Performs all acts in order, even after a failure.
///
/// # Errors
/// The acts that have failed, for a retry, and the error of the first one. All other acts are done.
pub async fn perform_each(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    acts: &[Act],
    begin: BeforeAct<'_>,
) -> Result<(), (Vec<Act>, FaultError)> {
    let mut failed: Option<(Vec<Act>, FaultError)> = None;
    for act in acts {
        begin(act);
        if let Err(error) = perform(etcd_cluster, injector, act).await {
            failed.get_or_insert_with(|| (vec![], error)).0.push(act.clone());
        }
    }
    failed.map_or(Ok(()), Err)
}

/// Lists what faults have left behind, except what `later` undoes.
///
/// # Errors
/// That of [`Injector::leftovers`]: the nodes could not be inspected, so a fault may still be active.
pub async fn leftovers(injector: &dyn Injector, scope: &Scope, later: &[Act]) -> Result<Vec<Leftover>, FaultError> {
    let mut all = injector.leftovers(scope).await?;
    all.retain(|left| !later.contains(&left.undo));
    Ok(all)
}

/// Undoes leftovers in several rounds, even if some cannot be undone.
///
/// # Errors
/// The leftovers cannot be listed, or one is still present after three rounds. In that case, the error is that of the last act that
/// failed, or else it names the leftover. `done` has what was undone.
pub async fn undo_leftovers(
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    scope: &Scope,
    later: &[Act],
    done: &mut Vec<String>,
) -> Result<(), FaultError> {
    let mut last: Option<FaultError> = None;
    // Undoing one leftover can reveal another: the clock of a VM is only visible when it is on.
    for _ in 0..ROUNDS {
        let found = leftovers(injector, scope, later).await?;
        if found.is_empty() {
            return Ok(());
        }
        for left in found {
            match perform(etcd_cluster, injector, &left.undo).await {
                Ok(()) => {
                    let description = left.to_string();
                    if !done.contains(&description) {
                        done.push(description);
                    }
                }
                Err(error) => last = Some(error),
            }
        }
    }
    match leftovers(injector, scope, later).await?.first() {
        None => Ok(()),
        Some(left) => Err(last.unwrap_or_else(|| FaultError::ours(format!("{left} is still present")).performing(&left.undo))),
    }
}
