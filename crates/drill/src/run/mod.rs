//! Runs one drill: the checks before it, a baseline, the schedule, the repair, the recovery, an observation, and the final reads.
//!
//! The runner only collects evidence, and no verdict changes what it measures. Once a fault is in the journal, every outcome (error, panic,
//! Ctrl-C) ends with a repair.
//!
//! The phases are, in this order: `precheck`, `prepare` (with `baseline` and `retarget`), `timeline`, `settle` (with `recovery`),
//! and `finish`. They share a `RunState`.

mod baseline;
mod data_targets;
mod finish;
mod load_backoff;
pub mod options;
pub mod overlap;
mod planning;
pub(crate) mod precheck;
#[cfg(test)]
mod precheck_tests;
mod prepare;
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

use crate::run::finish::FinalReads;
use crate::run::options::{Options, RunError, Stage};
use crate::run::settle::Patience;
use crate::run::state::RunState;
use crate::run::timeline::{Stop, Timeline};
use futures::FutureExt as _;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::inject::repair::undo_leftovers;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault_log::FaultLog;
use ktcw_fault::model::injector::{Injector, RepairScope};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::record::Record;
use ktcw_judge::verdict::{DrillOutcome, judge};
use std::panic::AssertUnwindSafe;

/// Runs one drill. Also returns a record if the run ended early.
///
/// # Errors
/// After [`RunError::NotRepaired`], the fault may still be active. After [`RunError::Interrupted`] and [`RunError::NotCleared`],
/// it is repaired. With any other variant, this run has injected no fault. A run that fails its checks is not an error.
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
        announce_and_journal(&state)?;
    }

    let repaired = perform_and_repair(&mut state).await;
    let is_abandoned = options.cancel.is_cancelled() || repaired.is_err();
    state.settle(if is_abandoned { Patience::Brief } else { Patience::Full }).await;
    // After Ctrl-C, the record is only of use if the repair has failed.
    let final_reads = if options.cancel.is_cancelled() && repaired.is_ok() { FinalReads::Skip } else { FinalReads::Perform };
    let (record, cleaned) = Box::pin(state.finish(final_reads)).await;

    // A preparation that could not be undone counts as a fault that is still active.
    let mut repaired = repaired.and(cleaned);
    if repaired.is_ok() && must_check_all_nodes(&record, options) {
        repaired = undo_leftovers(etcd_cluster, injector, &RepairScope::AllNodes, &[], &mut Vec::new()).await;
    }
    if let Err(error) = repaired {
        return Err(not_repaired(error, record));
    }
    if !record.is_control
        && let Err(why) = log.clear(&options.run)
    {
        return Err(RunError::NotCleared { why, record: (final_reads == FinalReads::Perform).then(|| Box::new(record)) });
    }
    if options.cancel.is_cancelled() {
        return Err(if record.is_control { RunError::NotStarted } else { RunError::Interrupted });
    }
    Ok(record)
}

/// Whether the run must end with a search for leftovers on all nodes, and not only on its targets. An earlier drill may have left
/// some, unless the run has started from a snapshot. And a node that hangs for another reason must not be blamed on the application.
fn must_check_all_nodes(record: &Record, options: &Options) -> bool {
    !record.is_control && (options.may_have_leftovers || judge(record).result != DrillOutcome::Pass)
}

/// Names the targets of the first fault, and writes its repair to the journal. This must come before anything is changed.
fn announce_and_journal(state: &RunState) -> Result<(), RunError> {
    let first = state.record.first_step();
    if !first.chosen.nodes.is_empty() {
        state.announce_targets(Stage::TargetsChosen, &format!("{} targets", state.drill.name));
    }
    Ok(state.log.record(&state.journal_entry(&first.script.repair))?)
}

/// Prepares the cluster, performs the schedule, and repairs its faults, however the schedule has ended. That ending goes into the
/// record. Returns the result of the repair.
async fn perform_and_repair(state: &mut RunState<'_>) -> Result<(), FaultError> {
    let options = state.options;
    let mut ending = guarded(options, state.prepare()).await;
    let timeline = Timeline::new(state);
    if ending.is_ok() {
        ending = guarded(options, timeline.run()).await;
    }
    // The repair ignores Ctrl-C, because it must finish.
    let (repaired, timeline_record) = timeline.repair().await;
    timeline_record.write_to(&mut state.record);
    match ending {
        Ok(()) | Err(Stop::Unproven) => {}
        Err(Stop::MissedRecovery(why)) => state.record.missed_recovery = Some(why),
        Err(Stop::Failed(failure)) => state.record.aborted = Some(failure),
    }
    repaired
}

/// Returns the error for a failed repair or cleanup, with a record that does not claim that nothing is left.
fn not_repaired(error: FaultError, mut record: Record) -> RunError {
    // The leftovers were listed before the cleanup that failed.
    if record.after.leftovers.as_ref().is_ok_and(Vec::is_empty) {
        record.after.leftovers = Err(error.message.clone());
    }
    RunError::NotRepaired { why: error.message, record: Some(Box::new(record)) }
}

/// Turns Ctrl-C and a panic into errors, so that the repair can follow.
async fn guarded(options: &Options, work: impl Future<Output = Result<(), impl Into<Stop>>>) -> Result<(), Stop> {
    match options.cancel.run_until_cancelled(AssertUnwindSafe(Box::pin(work)).catch_unwind()).await {
        Some(Ok(result)) => result.map_err(Into::into),
        Some(Err(_)) => Err(Failure::ours("internal error (panic)").into()),
        None => Err(Failure::user("interrupted").into()),
    }
}
