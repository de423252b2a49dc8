//! The control run, which shows how an application behaves without a fault: what it has seen, how long it must be, and which verdicts
//! need one. The `runner` does it.

use ktcw_fault::model::clock::{At, Gap};
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::check::id::CheckId;
use ktcw_judge::check::incidents::is_only_around_faults;
use ktcw_judge::check::result::Check;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::application::ApplicationHistory;
use ktcw_judge::history::attempts::Tally;
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::history::pods::Frame;
use ktcw_judge::report::Report;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::event::Verdict;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// What the runs with faults need to know about a control run that has passed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Control {
    /// The name of the run, as `drill report` takes it.
    pub run: String,
    /// How often each probe, and then each client, has failed.
    pub tallies: Vec<Tally>,
    /// The owners of pods and the resources that worked at its end.
    pub healthy: BTreeSet<String>,
    /// The length of the schedule that it has waited for, in cluster time. Zero if its file does not say.
    #[serde(default)]
    pub length: Duration,
    /// The pod that took the client's writes, by its name in reports. It is `None` if it is unknown, or there is no client.
    #[serde(default)]
    pub write_pod: Option<String>,
}

impl Control {
    /// Reduces the report of a control run. Returns `None` if it is no control run, or has not passed.
    pub fn of(report: &Report) -> Option<Control> {
        if !report.is_passing_control() {
            return None;
        }
        let history = report.record.application.as_ref();
        Some(Control {
            run: report.record.run.clone(),
            tallies: report.tallies(),
            healthy: history.and_then(|history| history.frames.last()).map(Frame::healthy).unwrap_or_default(),
            write_pod: history.and_then(|history| history.write_pod.clone()?.ok()),
            length: report.record.drill.length(&Timing::native()),
        })
    }

    /// Whether it was at least as long as this drill. A shorter one misses what goes wrong later without any fault.
    pub fn covers(&self, drill: &Drill) -> bool {
        self.length >= drill.length(&Timing::native())
    }
}

/// What a command knows about its application without a fault. The default is that no control run has happened.
#[derive(Default)]
pub struct ControlState {
    /// The latest control run that has passed.
    pub seen: Option<Control>,
    /// Whether an earlier command has done that run. The host may have been quieter then.
    pub(crate) is_reused: bool,
    /// Whether the user wants to inspect the cluster if the next run fails. A control run must then not discard that state.
    pub keeps_failed_state: bool,
    /// A control run that has not passed. No further run may follow then.
    pub failure: Option<Box<Report>>,
}

impl ControlState {
    /// The state after a control run of this command.
    pub fn after(seen: Control) -> ControlState {
        ControlState { seen: Some(seen), ..ControlState::default() }
    }

    /// The state after a control run of an earlier command.
    pub fn reusing(seen: Control) -> ControlState {
        ControlState { is_reused: true, ..ControlState::after(seen) }
    }

    /// Whether the verdict of this run stands without a further control run.
    pub fn is_enough_for(&self, report: &Report) -> bool {
        let is_long_enough = self.seen.as_ref().is_some_and(|seen| seen.covers(&report.record.drill));
        if !is_long_enough {
            return !needs_control(report);
        }
        !(self.is_reused && may_be_excused(report))
    }
}

/// Whether a run without a control run of its length must get one. It needs none if the application has worked perfectly
/// apart from the faults, and nothing has failed except for a loss that only a fault explains.
pub fn needs_control(report: &Report) -> bool {
    let Some(history) = report.record.application.as_ref().filter(|_| report.record.marks.inject.is_some()) else {
        return report.judgement.result == DrillOutcome::Fail && report.record.application.is_some();
    };
    if !had_all_pods(report, history) || has_failed_attempt_outside_faults(report, history) {
        return true;
    }
    // An RPO may have accepted the loss, which it must not do for writes that the application drops by itself.
    let has_loss = report.judgement.loss.is_some();
    if has_loss && !is_loss_around_faults(report, history) {
        return true;
    }
    let is_loss = |check: &Check| has_loss && check.id == CheckId::Lost;
    report.judgement.result == DrillOutcome::Fail && !report.judgement.deciding_checks().all(is_loss)
}

/// Whether it has not passed for a reason that another control run could excuse. Wrong data is a FAIL even without a fault.
pub fn may_be_excused(report: &Report) -> bool {
    let checks = &report.judgement.checks;
    let has_wrong_data = checks.iter().any(|check| check.violates_guarantee() && !check.waived);
    let was_noisier = checks.iter().any(|check| check.id == CheckId::Baseline && check.verdict != Verdict::Pass);
    (report.judgement.result == DrillOutcome::Fail || was_noisier) && !has_wrong_data
}

/// Judges the run again, with the tallies of a control run that has followed it.
pub fn with_control(mut report: Report, tallies: Vec<Tally>) -> Report {
    if let Some(history) = &mut report.record.application {
        history.control = tallies;
    }
    Report::new(report.record)
}

/// Judges the run again, because the control run that has followed it has not passed.
pub fn with_failed_control(mut report: Report, why: Failure) -> Report {
    if let Some(history) = &mut report.record.application {
        history.failed_control = Some(why);
    }
    Report::new(report.record)
}

/// The reasons why a run has not passed, with the blame for the first.
pub(crate) fn as_failure(report: &Report) -> Failure {
    let blame = report.judgement.blame.unwrap_or(Blame::Application);
    Failure { blame, ..Failure::application(report.judgement.reasons.join("; ")) }
}

/// Whether all pods were ready until the first fault, and no container has restarted before it.
fn had_all_pods(report: &Report, history: &ApplicationHistory) -> bool {
    let pods = report.record.pod_history(&history.frames).without_dead();
    let before_faults = Gap { from: At::ZERO, to: report.record.first_fault() };
    let was_complete = pods.ignored().is_empty() && pods.incomplete_before().next().is_none();
    was_complete && pods.problems(before_faults).is_empty() && pods.restarted(before_faults).is_empty()
}

/// Whether a probe or a write has failed before the first fault, or after the recovery from the last one.
fn has_failed_attempt_outside_faults(report: &Report, history: &ApplicationHistory) -> bool {
    let has_failed = |series: usize| {
        let before = history.baseline(series, report.record.first_fault());
        let observed = history.observation.map(|observation| history.usable(series, observation)).unwrap_or_default();
        before.iter().chain(&observed).any(|attempt| !attempt.is_ok())
    };
    // The figures also cover the time between a recovery and the observation, but only for the worst copy of the client.
    (0..history.attempts.len()).any(has_failed) || report.judgement.availability.iter().any(|series| series.after.failures > 0)
}

/// Whether all lost writes are next to a fault.
fn is_loss_around_faults(report: &Report, history: &ApplicationHistory) -> bool {
    let Some(findings) = &report.judgement.data else { return false };
    let lost: BTreeSet<u64> = findings.missing().collect();
    is_only_around_faults(&report.record, &history.writes, &lost)
}
