//! Whether the verdict of a run with faults depends on how the application behaves without them.

use super::data::Report;
use crate::check::id::CheckId;
use crate::check::incidents::is_only_around_faults;
use crate::check::result::Check;
use crate::history::application::ApplicationHistory;
use crate::history::attempts::Tally;
use crate::history::failure::{Blame, Failure};
use crate::verdict::DrillOutcome;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::event::Verdict;
use std::collections::BTreeSet;

impl Report {
    /// Whether a run without a control run of its length must get one. It needs none if the application has worked perfectly
    /// apart from the faults, and nothing has failed except for a loss that only a fault explains.
    pub(crate) fn needs_control(&self) -> bool {
        let Some(history) = self.record.application.as_ref().filter(|_| self.record.marks.inject.is_some()) else {
            return self.judgement.result == DrillOutcome::Fail && self.record.application.is_some();
        };
        if !self.had_all_pods(history) || self.has_failed_attempt_outside_faults(history) {
            return true;
        }
        // An RPO may have accepted the loss, which it must not do for writes that the application drops by itself.
        let has_loss = self.judgement.loss.is_some();
        if has_loss && !self.is_loss_around_faults(history) {
            return true;
        }
        let is_loss = |check: &Check| has_loss && check.id == CheckId::Lost;
        self.judgement.result == DrillOutcome::Fail && !self.judgement.deciding_checks().all(is_loss)
    }

    /// Whether it has not passed for a reason that another control run could excuse. Wrong data is a FAIL even without a fault.
    pub(crate) fn may_be_excused(&self) -> bool {
        let checks = &self.judgement.checks;
        let has_wrong_data = checks.iter().any(|check| check.violates_guarantee() && !check.waived);
        let was_noisier = checks.iter().any(|check| check.id == CheckId::Baseline && check.verdict != Verdict::Pass);
        (self.judgement.result == DrillOutcome::Fail || was_noisier) && !has_wrong_data
    }

    /// Judges the run again, with the tallies of a control run that has followed it.
    pub(crate) fn with_control(mut self, tallies: Vec<Tally>) -> Report {
        if let Some(history) = &mut self.record.application {
            history.control = tallies;
        }
        Report::new(self.record)
    }

    /// Judges the run again, because the control run that has followed it has not passed.
    pub(crate) fn with_failed_control(mut self, why: Failure) -> Report {
        if let Some(history) = &mut self.record.application {
            history.failed_control = Some(why);
        }
        Report::new(self.record)
    }

    /// The reasons why this run has not passed, with the blame for the first.
    pub(crate) fn as_failure(&self) -> Failure {
        let blame = self.judgement.blame.unwrap_or(Blame::Application);
        Failure { blame, ..Failure::application(self.judgement.reasons.join("; ")) }
    }

    /// Whether all pods were ready until the first fault, and no container has restarted before it.
    fn had_all_pods(&self, history: &ApplicationHistory) -> bool {
        let pods = self.record.pod_history(&history.frames).without_dead();
        let before_faults = Gap { from: At::ZERO, to: self.record.first_fault() };
        let was_complete = pods.ignored().is_empty() && pods.incomplete_before().next().is_none();
        was_complete && pods.problems(before_faults).is_empty() && pods.restarted(before_faults).is_empty()
    }

    /// Whether a probe or a write has failed before the first fault, or after the recovery from the last one.
    fn has_failed_attempt_outside_faults(&self, history: &ApplicationHistory) -> bool {
        let has_failed = |series: usize| {
            let before = history.baseline(series, self.record.first_fault());
            let observed = history.observation.map(|observation| history.usable(series, observation)).unwrap_or_default();
            before.iter().chain(&observed).any(|attempt| !attempt.is_ok())
        };
        // The figures also cover the time between a recovery and the observation, but only for the worst copy of the client.
        (0..history.attempts.len()).any(has_failed) || self.judgement.availability.iter().any(|series| series.after.failures > 0)
    }

    /// Whether all lost writes are next to a fault.
    fn is_loss_around_faults(&self, history: &ApplicationHistory) -> bool {
        let Some(findings) = &self.judgement.data else { return false };
        let lost: BTreeSet<u64> = findings.missing().collect();
        is_only_around_faults(&self.record, &history.writes, &lost)
    }
}
