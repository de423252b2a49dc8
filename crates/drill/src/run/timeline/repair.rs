//! Makes sure that every fault is undone. There are four lines of defence:
//!
//! 1. Each step repairs its own fault at the end of its hold.
//! 2. The final repair follows every outcome of a run, and repeats what has failed or was never tried.
//! 3. If this process dies, timers on the nodes undo the fault.
//! 4. The journal lets another process repair whatever is left after that.

use super::outstanding::OutstandingRepairs;
use super::steps::{Milestone, StepHandle};
use super::{Timeline, TimelineRecord};
use crate::run::state::RunState;
use futures::FutureExt as _;
use futures::future::join_all;
use ktcw_fault::inject::PROOF_TIMEOUT;
use ktcw_fault::inject::repair::{disarm_if_repaired, leftovers, undo};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault_log::{FaultLogError, Pending};
use ktcw_fault::model::injector::{Leftover, RepairScope};
use ktcw_fault::model::script::Script;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_judge::history::failure::Failure;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

/// The timers inside the targets fire at least this long after the planned repair.
const DEAD_MAN_MARGIN: Duration = Duration::from_secs(30);
/// They also wait for at least this many election timeouts.
const DEAD_MAN_ELECTIONS: u32 = 30;

/// Returns the time from arming until the timers inside the targets repair the fault by themselves. They only fire if this
/// program has died.
pub(crate) fn dead_man_timeout(hold: &DurationExpr, script: &Script, timing: &Timing) -> Duration {
    let margin = DEAD_MAN_MARGIN.max(timing.election() * DEAD_MAN_ELECTIONS);
    hold.of(timing) + margin + PROOF_TIMEOUT * 2 + script.allowance(timing)
}

/// How the final repair has ended.
struct FinalRepair {
    result: Result<(), FaultError>,
    /// The effects that are still there, or the reason why they could not be listed.
    leftovers: Result<Vec<Leftover>, String>,
}

impl Timeline<'_> {
    /// Journals the repair of a script, and starts timers on its nodes that perform it after `timeout`, in case this process is
    /// killed. Refuses a fault that would share its repair with an active one, because the first repair would end both.
    pub(crate) async fn ensure_repair(&self, script: &Script, timeout: Duration) -> Result<(), Failure> {
        let _only_step_that_arms = self.arming.lock().await;
        let now = self.state.clock.now();
        if let Some(act) = self.outstanding.shared_with(script) {
            return Err(Failure::user(format!(
                "two faults of the same kind overlap on one target, and would share one repair ({act})"
            )));
        }
        self.outstanding.add(script, now.plus(timeout));
        self.journal().map_err(Failure::ours)?;
        let timers = self.outstanding.timers_for(script);
        let delay = timers.due.map_or(timeout, |due| due.since(now));
        self.state.injector.arm(&timers.acts, delay).await.map_err(Failure::ours)
    }

    fn journal(&self) -> Result<(), FaultLogError> {
        let entry = self.state.journal_entry(&self.outstanding.journalled());
        self.state.log.record(&Pending { in_effect: self.outstanding.in_effect(), ..entry })
    }

    /// Takes outstanding acts off the list, and tells views which faults have ended with that. The journal keeps their repairs.
    pub(super) fn settle(&self, take_off: impl FnOnce(&OutstandingRepairs)) {
        let before = self.outstanding.in_effect();
        take_off(&self.outstanding);
        if self.outstanding.in_effect() != before {
            // If this fails, the earlier entry is just as good for a repair.
            let _ = self.journal();
        }
    }

    /// Undoes the fault of one step. An act that fails stays outstanding for the final repair, and the step stays active until
    /// then.
    pub(super) async fn repair_step(&self, step: StepHandle<'_>) {
        step.mark(Milestone::RepairStarted);
        let repair = step.script().repair;
        for act in &repair {
            if step.is_repaired_by_power_cut(act) || self.perform_repair(step, act).await.is_ok() {
                self.settle(|outstanding| outstanding.remove(act));
            }
        }
        if !repair.iter().any(|act| self.outstanding.contains(act)) {
            step.end();
            self.avoid_disturbed_nodes();
        }
    }

    /// Performs one act of a step's repair. Some of these cut a node's power, which the other steps and the judge must know.
    async fn perform_repair(&self, step: StepHandle<'_>, act: &Act) -> Result<(), FaultError> {
        step.interrupt_other_faults(std::slice::from_ref(act));
        self.state.with_load_backoff(self.start_act(act)).await?;
        if !act.powers_off().is_empty() {
            step.update(|step| step.power_cycles.push((self.state.clock.now(), act.clone())));
        }
        Ok(())
    }

    /// Ends the timeline with the final repair. Returns whether that has succeeded, and what the timeline adds to the record.
    pub(crate) async fn repair(self) -> (Result<(), FaultError>, TimelineRecord) {
        let FinalRepair { result, leftovers } = if self.state.record.is_control {
            FinalRepair { result: Ok(()), leftovers: Ok(Vec::new()) }
        } else {
            self.repair_everything().await
        };
        let record = TimelineRecord {
            steps: self.steps.into_records(),
            snapshot_revision: self.snapshot_revision.get(),
            leftovers,
            ended: self.state.clock.now(),
        };
        (result, record)
    }

    /// Undoes whatever is left, and waits until the targets have booted. If that fails, the timers on the nodes stay armed, and
    /// the result lists what is still there.
    async fn repair_everything(&self) -> FinalRepair {
        let RunState { injector, .. } = *self.state;
        // An act whose step has panicked panics again here, and that must not prevent the repair.
        let _ = AssertUnwindSafe(join_all(self.uncancellable_acts.take())).catch_unwind().await;
        self.steps.start_remaining_repairs();
        self.state.report_progress("checking that nothing is left of the fault");

        // The run is still measuring, so it checks the other nodes only when it has finished.
        let scope = self.steps.scope();
        let undone = self.state.with_load_backoff(self.undo(&scope, &self.outstanding.acts())).await;
        self.steps.end_all();
        if undone.is_ok() {
            self.settle(OutstandingRepairs::clear);
        }
        let leftovers = match undone {
            Ok(()) => Ok(Vec::new()),
            Err(_) => leftovers(injector, &scope, &self.state.cleanup_acts()).await.map_err(|error| error.to_string()),
        };
        FinalRepair { result: disarm_if_repaired(injector, &scope, undone).await, leftovers }
    }

    /// Performs these acts, and then undoes any other effect that the nodes in `scope` show. The preparations of the run stay.
    pub(super) async fn undo(&self, scope: &RepairScope, acts: &[Act]) -> Result<(), FaultError> {
        let RunState { etcd_cluster, injector, .. } = self.state;
        let cleanup = self.state.cleanup_acts();
        undo(etcd_cluster, *injector, scope, acts, &cleanup, &mut Vec::new(), &|act| self.state.report_act(act)).await
    }
}
