//! Runs one drill: the checks before it, a baseline, the schedule, the repair, the recovery, an observation, and the final reads.
//!
//! The runner only collects evidence, and never asks for a verdict. Once a fault is in the journal, every outcome (error, panic,
//! Ctrl-C) ends with a repair.

mod baseline;
mod data_targets;
mod load_backoff;
pub mod options;
pub(crate) mod overlap;
pub(crate) mod precheck;
#[cfg(test)]
mod precheck_tests;
mod recovery;
#[cfg(test)]
mod repair_tests;
mod retarget;
#[cfg(test)]
mod run_tests;
mod settle;
mod state;
pub(crate) mod timeline;
pub mod upgrade;
mod workloads;

use crate::file::drill::Drill;
use crate::history::failure::Failure;
use crate::history::record::Record;
use crate::run::options::{Options, RunError, Stage};
use crate::run::state::RunState;
use crate::run::timeline::{Stop, Timeline};
use futures::FutureExt as _;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::inject::repair::undo_leftovers;
use ktcw_fault::model::injector::{FaultLog, Injector, Scope};
use std::panic::AssertUnwindSafe;

/// Runs one drill. Also returns a record if the run ended early.
///
/// # Errors
/// After [`RunError::NotRepaired`], the fault may still be active. After [`RunError::Interrupted`] and [`RunError::NotCleared`], it is
/// repaired. With any other variant, this run has injected no fault. A run that fails its checks is not an error.
pub async fn run(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    log: &dyn FaultLog,
    options: &Options,
) -> Result<Record, RunError> {
    if let Some(pending) = log.pending()?.first() {
        return Err(RunError::Active { drill: pending.drill.clone(), run: pending.run.clone() });
    }
    // The caller has disabled the default Ctrl-C handling, so react to it from the start.
    let checking = Box::pin(precheck::precheck(drill, etcd_cluster, injector, options));
    let found = options.cancel.run_until_cancelled(checking).await.ok_or(RunError::NotStarted)??;
    let mut state = RunState::new(drill, etcd_cluster, injector, log, options, found);
    if state.record.aborted.is_some() {
        return Ok(state.record);
    }
    if !state.record.is_control {
        if !state.record.first_step().chosen.nodes.is_empty() {
            state.announce_targets(Stage::TargetsChosen, &format!("{} targets", drill.name));
        }
        // Write the repair script to the journal before changing anything.
        log.record(&state.pending(&state.record.first_step().script.repair))?;
    }

    let mut ending = guarded(options, state.prepare()).await;
    let timeline = Timeline::new(&state);
    if ending.is_ok() {
        ending = guarded(options, timeline.run()).await;
    }
    // Ignores Ctrl-C: the repair must finish.
    let (repaired, done) = timeline.repair().await;
    done.write_to(&mut state.record);
    match ending {
        Ok(()) | Err(Stop::Unproven) => {}
        Err(Stop::MissedRecovery(why)) => state.record.missed_recovery = Some(why),
        Err(Stop::Failed(failure)) => state.record.aborted = Some(failure),
    }

    state.settle(options.cancel.is_cancelled() || repaired.is_err()).await;
    let was_interrupted = options.cancel.is_cancelled();
    let discard_record = was_interrupted && repaired.is_ok();
    let (mut record, tidied) = Box::pin(state.finish(discard_record)).await;
    // A preparation that could not be undone counts as a fault that is still active.
    let mut repaired = repaired.and(tidied);
    if repaired.is_ok() && !record.is_control {
        // A node that hangs for another reason must not be blamed on the application.
        let checked = undo_leftovers(etcd_cluster, injector, &Scope::AllNodes, &[], &mut Vec::new()).await;
        repaired = checked.map_err(|error| error.to_string());
    }
    if let Err(why) = repaired {
        // The leftovers were listed before the cleanup that failed.
        if record.after.leftovers.as_ref().is_ok_and(Vec::is_empty) {
            record.after.leftovers = Err(why.clone());
        }
        return Err(RunError::NotRepaired { why, record: Some(Box::new(record)) });
    }
    match if record.is_control { Ok(()) } else { log.clear(&options.run) } {
        Err(why) => Err(RunError::NotCleared { why, record: (!discard_record).then(|| Box::new(record)) }),
        Ok(()) if options.cancel.is_cancelled() && record.is_control => Err(RunError::NotStarted),
        Ok(()) if options.cancel.is_cancelled() => Err(RunError::Interrupted),
        Ok(()) => Ok(record),
    }
}

/// Turns Ctrl-C and a panic into errors, so that the repair can follow.
async fn guarded(options: &Options, work: impl Future<Output = Result<(), impl Into<Stop>>>) -> Result<(), Stop> {
    match options.cancel.run_until_cancelled(AssertUnwindSafe(Box::pin(work)).catch_unwind()).await {
        Some(Ok(result)) => result.map_err(Into::into),
        Some(Err(_)) => Err(Failure::ours("internal error (panic)").into()),
        None => Err(Failure::user("interrupted").into()),
    }
}
