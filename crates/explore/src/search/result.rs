//! What a search or a shrinker keeps of a run.

use crate::search::damage::Damage;
use ktcw_fault::model::target::{Chosen, FaultTarget};
use ktcw_judge::check::coverage::{Coverage, MissedClaims};
use ktcw_judge::check::id::CheckId;
use ktcw_judge::check::recovery_point::Loss;
use ktcw_judge::check::restarts::Restart;
use ktcw_judge::history::record::Record;
use ktcw_judge::history::step::StepRecord;
use ktcw_judge::report::{Report, accepted_loss_notes};
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::plural::counted;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// One invalid run may be bad luck. This many in a row have a cause that another schedule does not remove.
const MAX_INVALID_IN_A_ROW: usize = 4;

/// A check that has made a run a FAIL. Its ID identifies the same failure in other runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedCheck {
    pub(crate) id: CheckId,
    /// What was checked, such as "recovery of the client's writes".
    pub title: String,
}

/// The verdict of a run, its main figures, and what is needed to repeat it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    /// The name of the run, as `drill report` takes it. It is empty if the run has no report.
    pub run: String,
    /// The verdict. It is also INVALID if the run has ended without a report.
    #[serde(rename = "result")] // as in a report
    pub verdict: DrillOutcome,
    /// What failed, or what makes the run invalid; one line each. Empty for a PASS.
    pub reasons: Vec<String>,
    /// The checks that make it a FAIL. Failures whose first one has the same ID count as equal.
    pub failed: Vec<FailedCheck>,
    /// The names of the faults that took effect, and of the actions that ran. Empty for an invalid run.
    pub tested: BTreeSet<String>,
    /// The seed that has chosen its targets.
    pub seed: u64,
    /// The pod or the node that the seed has chosen for the first fault, if its rule leaves a choice.
    pub target: Option<FaultTarget>,
    /// Why the fault cannot be tried on this cluster, if only the run could show that. Such a run is invalid.
    pub not_applicable: Option<String>,
    /// The restarts of containers that no fault has caused.
    pub restarts: Vec<Restart>,
    /// The client's writes that are missing. A PASS has some if the drill's RPO accepts them.
    #[serde(default)]
    pub loss: Option<Loss>,
    /// The longest outage, and what was lost. `None` for an invalid run.
    #[serde(default)]
    pub damage: Option<Damage>,
    /// Which pods the faults have hit. `None` for an invalid run.
    #[serde(default)]
    pub coverage: Option<Coverage>,
    /// What the installation has kept the run from testing, and why an accepted loss may be worse than it looks; one sentence each.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl RunResult {
    /// Reduces a report. Only a FAIL has failed checks, and an INVALID run counts as having tested nothing.
    pub fn of(report: &Report) -> RunResult {
        let Report { judgement, record, .. } = report;
        let about_installation = record.application.iter().flat_map(|history| history.warnings.clone());
        let mut result = RunResult {
            run: record.run.clone(),
            verdict: judgement.result,
            reasons: judgement.reasons.clone(),
            failed: Vec::new(),
            tested: BTreeSet::new(),
            seed: record.seed,
            target: target_chosen_by_seed(record),
            not_applicable: None,
            restarts: judgement.restarts.clone(),
            loss: judgement.loss,
            damage: Damage::of(report),
            coverage: None,
            warnings: about_installation.chain(accepted_loss_notes(report)).collect(),
        };
        if judgement.result == DrillOutcome::Invalid {
            result.not_applicable = record.first_step().not_applicable().map(str::to_owned);
        } else {
            result.tested = record.steps.iter().filter_map(tested_name).collect();
            result.coverage = judgement.coverage.clone();
        }
        if judgement.result == DrillOutcome::Fail {
            result.failed =
                judgement.deciding_checks().map(|check| FailedCheck { id: check.id, title: check.title.clone() }).collect();
        }
        result
    }

    /// Returns why its PASS says nothing about lost writes, if that is so.
    pub fn caveat(&self) -> Option<MissedClaims> {
        self.coverage.as_ref()?.missed_claims.filter(|_| self.verdict == DrillOutcome::Pass)
    }

    /// Returns the result for a run that has ended without a verdict.
    pub fn invalid(why: &str) -> RunResult {
        RunResult {
            run: String::new(),
            verdict: DrillOutcome::Invalid,
            reasons: vec![why.to_owned()],
            failed: Vec::new(),
            tested: BTreeSet::new(),
            seed: 0,
            target: None,
            not_applicable: None,
            restarts: Vec::new(),
            loss: None,
            damage: None,
            coverage: None,
            warnings: Vec::new(),
        }
    }
}

/// Returns the name under which a step counts as tested: that of its fault, if it got as far as its proof, or the title of its
/// command.
fn tested_name(step: &StepRecord) -> Option<String> {
    match &step.fault {
        Some(fault) if step.proven.is_some() => fault.preset_name().map(str::to_owned),
        Some(_) => None,
        None => Some(step.title.clone()),
    }
}

/// Returns a target that names the pod or the node that the seed has chosen for the first fault, if its rule leaves a choice.
fn target_chosen_by_seed(record: &Record) -> Option<FaultTarget> {
    let Chosen { nodes, pods, .. } = &record.first_step().chosen;
    match (&record.drill.target, &nodes[..], &pods[..]) {
        (Some(FaultTarget::OnePod(_)), _, [pod]) => Some(record.drill.target_for_pod(pod)),
        (Some(FaultTarget::NodeOf(_)), [node], _) => Some(FaultTarget::Node(node.clone())),
        _ => None,
    }
}

/// What these runs together leave open: the pods that they have not hit, the losses that they have accepted, and the warnings
/// about the installation. One sentence each.
pub fn limits<'a>(runs: impl Iterator<Item = &'a RunResult> + Clone) -> Vec<String> {
    let coverage = Coverage::together(runs.clone().flat_map(|run| &run.coverage));
    let losses = accepted_losses(runs.clone());
    let warnings: BTreeSet<&String> = runs.flat_map(|run| &run.warnings).collect();
    coverage.iter().flat_map(Coverage::gaps).chain(losses).chain(warnings.into_iter().cloned()).collect()
}

/// Says how many runs have passed with a loss. Returns `None` if none has.
fn accepted_losses<'a>(runs: impl Iterator<Item = &'a RunResult>) -> Option<String> {
    let losses: Vec<Loss> = runs.filter(|run| run.verdict == DrillOutcome::Pass).filter_map(|run| run.loss).collect();
    let runs = counted(losses.len(), "run");
    Some(format!("{runs} passed with a loss that client.rpo accepts, the worst {}", Loss::worst(losses)?))
}

/// Why a search or a shrinker cannot go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stuck {
    /// Too many runs in a row were invalid. It has the reasons of the last one.
    #[error("stopped after {MAX_INVALID_IN_A_ROW} invalid runs in a row; the last one: {0}")]
    Invalid(String),
    /// None of the drawn schedules can affect the application within the user's limits.
    #[error(
        "no schedule fits the application: it has no running pods with labels, or --faults and search.at_most leave nothing to try"
    )]
    NoSchedule,
    /// The drill to shrink has not failed in this many valid runs.
    #[error("the drill passed all {0} runs, so there is nothing to shrink")]
    NoFailure(usize),
    /// The drill to shrink has failed, but never the check that the user has named.
    #[error("check {wanted} has not failed; the failed checks are: {others}")]
    OtherFailure {
        /// The ID from `--check`.
        wanted: String,
        /// The IDs of the checks that have failed, separated by commas.
        others: String,
    },
}

/// The reasons of the invalid runs since the last valid one.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct InvalidStreak(Vec<String>);

impl InvalidStreak {
    /// Extends the streak with an invalid run, or ends it with a valid one. A fault that does not apply changes nothing.
    pub(crate) fn record(&mut self, result: &RunResult) {
        match result.verdict {
            DrillOutcome::Invalid if result.not_applicable.is_some() => {}
            DrillOutcome::Invalid => self.0.push(result.reasons.join("; ")),
            DrillOutcome::Pass | DrillOutcome::Fail => self.0.clear(),
        }
    }

    /// Fails if the streak is too long.
    pub(crate) fn check(&self) -> Result<(), Stuck> {
        self.0.get(MAX_INVALID_IN_A_ROW - 1).map_or(Ok(()), |last| Err(Stuck::Invalid(last.clone())))
    }
}
