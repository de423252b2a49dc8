//! Does control runs, which show how an application behaves without a fault.
//!
//! Most verdicts do not depend on one. So if the runs start from a snapshot, a control run follows only when a run has left a doubt.
//! The module `control` has those rules.

use super::Runner;
use crate::control::Control;
use crate::control::ControlState;
use crate::control::{as_failure, with_control, with_failed_control};
use crate::explain::explain;
use crate::reports::Unobserved;
use crate::testbed::{Purpose, Testbed};
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot::save::Checks;
use ktcw_fault::model::target::NoTarget;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::report::Report;
use ktcw_judge::verdict::DrillOutcome;

/// The snapshot that keeps what a failed run has left, while its control run uses the cluster. If the user has a snapshot of this
/// name, ours gets a number.
const FAILED_RUN: &str = "failed-run";

/// Which control run to do.
pub struct ControlRequest<'a> {
    /// The drill, whose faults the run leaves out.
    pub drill: &'a Drill,
    /// The snapshot to start from. Without one, the run starts from the current state.
    pub start: Option<&'a Name>,
    /// The seed that chooses the targets.
    pub seed: u64,
    /// Whether the run must happen even if the drill's fault would have no effect, because it also serves other faults.
    pub is_shared: bool,
}

/// How a control run has ended.
pub enum ControlOutcome {
    /// Runs with faults may follow.
    Passed(Control),
    /// The application does not work even without a fault.
    NotPassed(Box<Report>),
    /// The cluster lacks the targets, so nothing was done.
    NoTarget(NoTarget),
}

/// Words Ctrl-C for a control run that follows a fault. Its own error would say that no fault was injected.
fn explain_interrupted_control(error: OpError) -> OpError {
    if error.kind != Kind::Interrupted {
        return error;
    }
    let reworded = OpError::new(error.kind, "interrupted during the control run; no fault is active");
    OpError { left: error.left, hint: error.hint, ..reworded }
}

impl<T: Testbed> Runner<'_, T> {
    /// Does a control run before any run with faults, and publishes its report.
    pub async fn control(&mut self, request: ControlRequest<'_>) -> Result<ControlOutcome, OpError> {
        let ControlRequest { drill, start, seed, is_shared } = request;
        let report = match self.run(drill, start, seed, Purpose::Control { is_shared }).await? {
            Ok(report) => report,
            Err(why) => return Ok(ControlOutcome::NoTarget(why)),
        };
        self.publish(&report);
        let Some(seen) = Control::of(&report) else { return Ok(ControlOutcome::NotPassed(Box::new(report))) };
        if !drill.may_reset_data() {
            self.control_writes = report.new_values();
        }
        Ok(ControlOutcome::Passed(seen))
    }

    /// Explains a missing target, for callers to which that is an error like any other.
    pub fn no_target(&self, why: NoTarget) -> OpError {
        explain(self.testbed.plan(), why.into())
    }

    /// Does a run with faults, and publishes its report. If the verdict needs more than `control` knows, a control run from
    /// `start` follows first, and updates `control`. If that does not pass, the run is INVALID unless its data is wrong.
    ///
    /// The inner error means that the cluster lacks the drill's targets, so nothing was done.
    pub async fn run_against(
        &mut self,
        control: &mut ControlState,
        drill: &Drill,
        start: Option<&Name>,
        seed: u64,
    ) -> Result<Result<Report, NoTarget>, OpError> {
        let report = match self.run(drill, start, seed, Purpose::Fault(control.seen.as_ref())).await? {
            Ok(report) => report,
            Err(why) => return Ok(Err(why)),
        };
        match start.filter(|_| !control.is_enough_for(&report)) {
            Some(start) => Box::pin(self.publish_after_control(report, control, drill, start)).await.map(Ok),
            None => {
                self.publish(&report);
                Ok(Ok(report))
            }
        }
    }

    /// Does the control run that `report` needs, judges the report again, and publishes it. An error does not prevent that,
    /// because the evidence of a rare failure must not get lost.
    async fn publish_after_control(
        &mut self,
        report: Report,
        control: &mut ControlState,
        drill: &Drill,
        start: &Name,
    ) -> Result<Report, OpError> {
        self.env.status("a control run follows, to see whether the same happens without a fault");
        let must_keep_state = control.keeps_failed_state && report.judgement.result == DrillOutcome::Fail;
        let mut kept_state = None;
        let work = async {
            if must_keep_state {
                kept_state = self.save_failed_state().await?;
            }
            self.control_afterwards(control, drill, start, report.record.seed).await
        };
        let ended = work.await.map_err(explain_interrupted_control);

        let mut report = match &ended {
            Ok(Ok(seen)) => with_control(report, seen.tallies.clone()),
            Ok(Err(why)) => with_failed_control(report, why.clone()),
            Err(error) => with_failed_control(report, Failure::ours(&error.message)),
        };
        let returns_to_failure = kept_state.is_some() && ended.is_ok() && report.judgement.result == DrillOutcome::Fail;
        if let Some(history) = &mut report.record.application {
            history.state_was_replaced = !returns_to_failure;
        }
        self.publish(&report);

        if let Err(error) = ended {
            if let Some(kept_state) = &kept_state {
                let command = format!("ktcw-vm snapshot restore {kept_state} -c {}", self.env.cluster);
                self.env.status(&format!("a snapshot has the state after the failed run; to inspect it: {command}"));
            }
            return Err(error);
        }
        if let Some(kept_state) = &kept_state {
            if returns_to_failure {
                self.restore(kept_state).await?;
            }
            self.delete(kept_state).await?;
            self.snapshots.origin = Some(start.clone());
        }
        Ok(report)
    }

    /// Does a control run after a run with faults, and updates `control`. The inner error says why it has not passed.
    async fn control_afterwards(
        &mut self,
        control: &mut ControlState,
        drill: &Drill,
        start: &Name,
        seed: u64,
    ) -> Result<Result<Control, Failure>, OpError> {
        let report = match self.run(drill, Some(start), seed, Purpose::Control { is_shared: true }).await? {
            Ok(report) => report,
            Err(why) => return Ok(Err(Failure::application(why))),
        };
        if report.judgement.result == DrillOutcome::Invalid {
            // It is no result of its own, because the report of the run with the fault gives the same reasons.
            self.testbed.publish(&mut Unobserved, &report);
            let command = format!("ktcw-vm drill report {} -c {}", report.record.run, self.env.cluster);
            self.env.status(&format!("the control run did not pass; to see it with its logs: {command}"));
        } else {
            self.publish(&report);
        }
        let Some(seen) = Control::of(&report) else {
            let why = as_failure(&report);
            control.failure = Some(Box::new(report));
            return Ok(Err(why));
        };
        control.seen = Some(seen.clone());
        control.is_reused = false;
        Ok(Ok(seen))
    }

    /// Saves the cluster as a failed run has left it. Returns `None` if that is impossible, which must not prevent the verdict.
    async fn save_failed_state(&mut self) -> Result<Option<Name>, OpError> {
        let note = "the state after a failed run, until its control run has ended";
        self.delete_outdated(note).await?;
        let name = self.testbed.free_name(FAILED_RUN)?;
        match self.save(&name, note, Checks::Skip).await {
            Ok(()) => Ok(Some(name)),
            Err(error) if error.kind == Kind::Interrupted => Err(error),
            Err(error) => {
                self.env.status(&format!("warning: the control run will discard the state of this run: {}", error.message));
                Ok(None)
            }
        }
    }
}
