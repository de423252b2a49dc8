//! What a search or a shrinker keeps of a run.

use crate::history::record::StepRecord;
use crate::report::Report;
use crate::verdict::DrillOutcome;
use ktcw_fault::model::clock::At;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One invalid run may be bad luck. This many in a row have a cause that another schedule does not remove.
const MAX_INVALID_IN_A_ROW: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedCheck {
    pub id: String,
    pub title: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// For `drill report`. Empty: the run has no report.
    pub run: String,
    pub result: DrillOutcome,
    pub reasons: Vec<String>,
    /// The checks that make it a FAIL. Failures whose first one has the same ID count as equal.
    pub failed: Vec<FailedCheck>,
    /// The names of the faults that took effect, and of the actions that ran. Empty for an invalid run.
    pub tested: BTreeSet<String>,
    /// Cluster time.
    pub seconds_before_fault: f64,
    pub seconds_after_fault: f64,
}

impl Trial {
    pub fn of(Report { judgement, record, .. }: &Report) -> Trial {
        let is_reason =
            |reason: String| judgement.result == DrillOutcome::Fail && judgement.reasons.iter().any(|it| it.ends_with(&reason));
        let failed = judgement.checks.iter().filter(|check| is_reason(check.reason()));
        let name = |step: &StepRecord| match &step.fault {
            Some(fault) => fault.preset_name().filter(|_| step.proven != At::ZERO).map(str::to_owned),
            None => Some(step.title.clone()),
        };
        Trial {
            run: record.run.clone(),
            result: judgement.result,
            reasons: judgement.reasons.clone(),
            failed: failed.map(|check| FailedCheck { id: check.id.clone(), title: check.title.clone() }).collect(),
            tested: record.steps.iter().filter_map(name).filter(|_| judgement.result != DrillOutcome::Invalid).collect(),
            seconds_before_fault: record.marks.inject.seconds(),
            seconds_after_fault: record.marks.end.since(record.marks.inject).as_secs_f64(),
        }
    }

    /// For a run that has ended without a verdict.
    pub fn invalid(why: &str) -> Trial {
        let (run, failed, tested, seconds_before_fault, seconds_after_fault) = Default::default();
        Trial {
            run,
            result: DrillOutcome::Invalid,
            reasons: vec![why.to_owned()],
            failed,
            tested,
            seconds_before_fault,
            seconds_after_fault,
        }
    }
}

/// Why a search or a shrinker cannot go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stuck {
    #[error("stopped after {MAX_INVALID_IN_A_ROW} invalid runs in a row; the last one: {0}")]
    Invalid(String),
    #[error(
        "no schedule fits the application: it has no running pods with labels, or --faults and search.at_most leave nothing to try"
    )]
    NoSchedule,
    #[error("the drill failed in 0 of {0} runs, so there is nothing to shrink")]
    NoFailure(usize),
    #[error("check {wanted} has not failed; the failed checks are: {others}")]
    OtherFailure { wanted: String, others: String },
}

/// The reasons of the invalid runs since the last valid one.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct InvalidStreak(Vec<String>);

impl InvalidStreak {
    pub fn record(&mut self, trial: &Trial) {
        match trial.result {
            DrillOutcome::Invalid => self.0.push(trial.reasons.join("; ")),
            DrillOutcome::Pass | DrillOutcome::Fail => self.0.clear(),
        }
    }

    pub fn check(&self) -> Result<(), Stuck> {
        self.0.get(MAX_INVALID_IN_A_ROW - 1).map_or(Ok(()), |last| Err(Stuck::Invalid(last.clone())))
    }
}
