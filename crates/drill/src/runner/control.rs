//! Does the control run of a drill, or reuses an earlier one.
//!
//! Reuse must not cause a wrong verdict. Only a control run without a failed attempt is kept for other commands, so it excuses nothing.
//! And a FAIL that a control run could excuse is reported only after a new one.

use super::{Purpose, Runner};
use crate::file::drill::Drill;
use crate::history::failure::Failure;
use crate::report::Report;
use crate::runs::explain;
use crate::search::result::{Control, RunResult};
use crate::setup::inputs::{digest, variables_of};
use crate::verdict::DrillOutcome;
use ktcw_engine::cluster::tools;
use ktcw_engine::error::OpError;
use ktcw_engine::records::snapshot::Name;
use ktcw_fault::model::target::NoTarget;
use std::path::Path;

/// A control run that has passed, with all that is needed to repeat it.
pub struct ControlRun {
    request: ControlRequest,
    /// What the runs with faults are compared with.
    pub seen: Control,
    /// Whether an earlier command has done it.
    pub is_reused: bool,
    /// The result of its repetition, if that has not passed. No further run may follow then.
    pub failed_repetition: Option<RunResult>,
}

/// Which control run to do.
#[derive(Clone)]
pub struct ControlRequest {
    /// The drill, whose faults the run leaves out.
    pub drill: Drill,
    /// The snapshot to start from. Without one, the run starts from the current state.
    pub start: Option<Name>,
    /// The seed that chooses the targets.
    pub seed: u64,
    /// Whether the run serves all faults of a sweep or a search.
    pub is_shared: bool,
}

/// How a control run has ended.
pub enum ControlOutcome {
    /// Runs with faults may follow.
    Passed(Box<ControlRun>),
    /// The application does not work even without a fault.
    NotPassed(Box<Report>),
    /// The cluster lacks the targets, so nothing was done.
    NoTarget(NoTarget),
}

/// Why a control run is done.
#[derive(PartialEq, Eq)]
enum Occasion {
    /// No earlier one can be reused.
    First,
    /// A run with faults has not passed against a reused one.
    Repetition,
}

/// Reads the result that an earlier command has saved, unless the file is missing or has `null`.
fn read_saved(path: &Path) -> Option<Control> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

impl Runner<'_> {
    /// Does a control run, unless an earlier command has saved a flawless one for the same drill and application.
    pub async fn control(&mut self, request: ControlRequest) -> Result<ControlOutcome, OpError> {
        let path = self.control_file(&request).await?.map(|file| self.cluster.session.dir.reports().join(file));
        match path.as_deref().and_then(read_saved) {
            Some(seen) => Ok(ControlOutcome::Passed(Box::new(self.reuse(request, seen)))),
            None => self.run_control(request, Occasion::First).await,
        }
    }

    /// Accepts the result of an earlier control run, and tells the user so.
    pub(crate) fn reuse(&self, request: ControlRequest, seen: Control) -> ControlRun {
        self.env.status(&format!("reusing the control run {}, because the drill and its application are unchanged", seen.run));
        ControlRun { request, seen, is_reused: true, failed_repetition: None }
    }

    /// Explains a missing target, for callers to which that is an error like any other.
    pub fn no_target(&self, why: NoTarget) -> OpError {
        explain(&self.cluster.session.plan, why.into())
    }

    /// Does a run with faults, and publishes its report. If the run has not passed, and a new control run might excuse that, it
    /// repeats a reused control run before publishing, and updates `control`. The run is INVALID if the repetition does not pass.
    ///
    /// The inner error means that the cluster lacks the drill's targets, so nothing was done.
    pub async fn run_against(
        &mut self,
        control: &mut ControlRun,
        drill: &Drill,
        start: Option<&Name>,
        seed: u64,
    ) -> Result<Result<Report, NoTarget>, OpError> {
        let mut report = match self.run(drill, start, seed, Purpose::Fault(&control.seen)).await? {
            Ok(report) => report,
            Err(why) => return Ok(Err(why)),
        };
        if control.is_reused && report.rests_on_control() {
            self.env.status("the run has not passed; repeating the control run, to see whether the fault is the cause");
            match self.run_control(control.request.clone(), Occasion::Repetition).await {
                Ok(ControlOutcome::Passed(new)) => {
                    report = report.with_repeated_control(new.seen.tallies.clone());
                    *control = *new;
                }
                Ok(ControlOutcome::NotPassed(failed)) => {
                    control.failed_repetition = Some(RunResult::of(&failed));
                    report = report.without_control(Failure::application(failed.judgement.reasons.join("; ")));
                }
                Ok(ControlOutcome::NoTarget(why)) => report = report.without_control(Failure::application(why)),
                Err(error) => {
                    // The evidence of a rare failure must not get lost.
                    self.publish(&report.without_control(Failure::ours(&error.message)));
                    return Err(error);
                }
            }
        }
        self.publish(&report);
        Ok(Ok(report))
    }

    /// Does a control run, publishes its report, and saves its result for later commands if no attempt has failed.
    async fn run_control(&mut self, request: ControlRequest, occasion: Occasion) -> Result<ControlOutcome, OpError> {
        let file = self.control_file(&request).await?;
        let ControlRequest { drill, start, seed, is_shared } = &request;
        let report = match self.run(drill, start.as_ref(), *seed, Purpose::Control { is_shared: *is_shared }).await? {
            Ok(report) => report,
            Err(why) => return Ok(ControlOutcome::NoTarget(why)),
        };
        // An INVALID repetition is left out, because the report of the run with the fault gives the same reasons.
        if occasion == Occasion::First || report.judgement.result != DrillOutcome::Invalid {
            self.publish(&report);
        }
        let seen = Control::of(&report);
        if let Some(file) = file {
            // `null` replaces an earlier result.
            let reusable = serde_json::to_vec(&seen.as_ref().filter(|seen| seen.is_flawless())).map_err(OpError::failed)?;
            self.cluster.session.dir.save_report(&file, &reusable)?;
        }
        let Some(seen) = seen else { return Ok(ControlOutcome::NotPassed(Box::new(report))) };
        if !drill.may_reset_data() {
            self.control_writes = report.new_values();
        }
        Ok(ControlOutcome::Passed(Box::new(ControlRun { request, seen, is_reused: false, failed_repetition: None })))
    }

    /// The name of the file, among the reports, that keeps the result of this control run. It is a digest of all that affects the
    /// run; the snapshot implies the time dilation. A drill without a setup has no such file, because its application may have
    /// changed.
    async fn control_file(&mut self, ControlRequest { drill, start, .. }: &ControlRequest) -> Result<Option<String>, OpError> {
        let Some(start) = start.as_ref().filter(|_| drill.setup.is_some()) else { return Ok(None) };
        let files = self.digest_of(&Drill { seed: None, rounds: 1, ..drill.clone() }, start).await?;
        Ok(Some(format!("{}.control", digest(&(files, variables_of(drill, tools::var), env!("CARGO_PKG_VERSION")))?)))
    }
}
