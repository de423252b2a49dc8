//! Reduces a drill that fails: it drops rounds and steps, then shortens faults, then uses fewer targets, while the same check
//! still fails.
//!
//! Runs are random. So one failure accepts a smaller drill, but only several passes reject it. The candidates take turns, because
//! the first failure of any of them saves the remaining runs of all.

use crate::search::result::{FailedCheck, InvalidStreak, RunResult, Stuck};
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_judge::file::drill::{Drill, Expect};
use ktcw_judge::file::schedule::{Action, Step};
use ktcw_judge::file::validate::problems;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::plural::counted;
use std::collections::BTreeSet;
use std::ops::Range;

/// The accepted chance of rejecting a candidate that fails as often as the drills before it.
const CHANCE_OF_A_MISS: f64 = 0.05;
/// However often the drills before it have failed, a candidate gets at least this many runs.
const MIN_TRIES: usize = 2;
/// However rare the failure is, a candidate gets no more runs than this.
const MAX_TRIES: usize = 8;
/// One invalid run may be bad luck. This many reject a candidate, which may lack a step that another one needs.
const MAX_INVALID: usize = 2;
/// Of a schedule with more steps than this, a whole half may be unnecessary.
const MAX_STEPS_WITHOUT_HALVING: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Runs the original until it fails.
    Reproduce,
    DropRounds,
    DropSteps,
    ShortenFaults,
    DropTargets,
    /// Runs the result a few more times.
    Confirm,
}

impl Phase {
    fn next(self) -> Phase {
        match self {
            Phase::Reproduce => Phase::DropRounds,
            Phase::DropRounds => Phase::DropSteps,
            Phase::DropSteps => Phase::ShortenFaults,
            Phase::ShortenFaults => Phase::DropTargets,
            Phase::DropTargets | Phase::Confirm => Phase::Confirm,
        }
    }
}

/// A drill that the shrinker tries, with its results so far.
#[derive(Debug, Clone, PartialEq)]
pub struct Candidate {
    /// The original, or a version with fewer rounds or steps, shorter faults or fewer targets.
    pub drill: Drill,
    /// How many of its runs have failed the check.
    pub failures: usize,
    /// Its valid runs.
    pub runs: usize,
    invalid_runs: usize,
}

impl Candidate {
    fn new(drill: Drill) -> Candidate {
        Candidate { drill, failures: 0, runs: 0, invalid_runs: 0 }
    }

    /// Describes its results, as in "failed in 4 of 5 runs".
    pub fn tally(&self) -> String {
        format!("failed in {} of {}", self.failures, counted(self.runs, "run"))
    }
}

/// Looks for a smaller drill with the same failure. Run the drill from [`next`](Self::next), give its result to
/// [`record`](Self::record), and repeat.
pub struct Shrinker {
    /// The smallest drill that has failed, or the original.
    pub best: Candidate,
    /// The check that must keep failing. It is `None` until the original has failed.
    pub check: Option<FailedCheck>,
    /// The ID of the check that the user wants to keep failing, if any.
    check_id: Option<String>,
    /// The IDs of all checks that have failed in any run.
    failed_ids: BTreeSet<String>,
    phase: Phase,
    /// The smaller versions of `best` that the current phase tries.
    candidates: Vec<Candidate>,
    /// How often the earlier best drills have failed.
    earlier_failures: usize,
    /// How many valid runs the earlier best drills have had.
    earlier_runs: usize,
    final_runs: usize,
    invalid: InvalidStreak,
}

impl Shrinker {
    /// Begins with the original drill. `check_id` names the check to keep failing; by default, it is the first that fails.
    /// `final_runs` is how often the result runs in all.
    pub fn new(drill: Drill, check_id: Option<String>, final_runs: usize) -> Shrinker {
        Shrinker {
            best: Candidate::new(drill),
            check: None,
            check_id,
            failed_ids: BTreeSet::new(),
            phase: Phase::Reproduce,
            candidates: Vec::new(),
            earlier_failures: 0,
            earlier_runs: 0,
            final_runs,
            invalid: InvalidStreak::default(),
        }
    }

    /// Returns the drill to run from the snapshot, or `None` if the shrinker is done.
    ///
    /// # Errors
    /// The original does not fail, or the last runs were all invalid.
    pub fn next(&self) -> Result<Option<&Drill>, Stuck> {
        self.invalid.check()?;
        match self.phase {
            Phase::Reproduce if self.best.runs >= MAX_TRIES => Err(self.why_not_reproduced()),
            Phase::Confirm if self.best.runs >= self.final_runs => Ok(None),
            _ => Ok(Some(&self.turn().map_or(&self.best, |index| &self.candidates[index]).drill)),
        }
    }

    /// Explains why `check` is still `None`. The wanted ID may be misspelt.
    pub fn why_not_reproduced(&self) -> Stuck {
        match self.check_id.clone().filter(|_| !self.failed_ids.is_empty()) {
            Some(wanted) => Stuck::OtherFailure { wanted, others: Vec::from_iter(self.failed_ids.iter().cloned()).join(", ") },
            None => Stuck::NoFailure(self.best.runs),
        }
    }

    /// Takes the result of the drill from `next`. A candidate that has failed the check becomes the best drill, and a phase
    /// without further candidates ends. Returns whether `best` has changed, or has failed for the first time.
    pub fn record(&mut self, result: &RunResult) -> bool {
        // Without a candidate, it was the turn of `best` itself.
        let turn = self.turn();
        // A candidate that cannot work must not count twice towards the end of the whole shrink.
        if result.verdict != DrillOutcome::Invalid || turn.is_none_or(|index| self.candidates[index].invalid_runs == 0) {
            self.invalid.record(result);
        }
        self.note_failed_checks(result);
        let has_failed = self.check.as_ref().is_some_and(|check| result.failed.iter().any(|failed| failed.id == check.id));
        let candidate = turn.map_or(&mut self.best, |index| &mut self.candidates[index]);
        match result.verdict {
            DrillOutcome::Invalid => candidate.invalid_runs += 1,
            DrillOutcome::Pass | DrillOutcome::Fail => candidate.runs += 1,
        }
        candidate.failures += usize::from(has_failed);

        let is_progress = has_failed && self.phase != Phase::Confirm;
        if has_failed && let Some(index) = turn {
            self.accept(index);
        }
        while self.check.is_some() && self.phase != Phase::Confirm && self.turn().is_none() {
            self.enter(self.phase.next());
        }
        is_progress
    }

    /// Remembers which checks have failed, and chooses the one to keep failing if there is none yet.
    fn note_failed_checks(&mut self, result: &RunResult) {
        self.failed_ids.extend(result.failed.iter().map(|failed| failed.id.to_string()));
        if self.check.is_none() {
            let wanted = result.failed.iter().find(|failed| self.check_id.as_ref().is_none_or(|id| id == failed.id.as_str()));
            self.check = wanted.cloned();
        }
    }

    /// Makes a candidate the best drill, and begins the current phase again with smaller versions of it.
    fn accept(&mut self, index: usize) {
        let replaced = std::mem::replace(&mut self.best, self.candidates.swap_remove(index));
        self.earlier_failures += replaced.failures;
        self.earlier_runs += replaced.runs;
        self.enter(self.phase);
    }

    /// Returns the best drill so far as an ordinary drill file, or `None` if it has not failed yet.
    pub fn result(&self) -> Option<Drill> {
        let story = format!("This is a shrunk drill. Its check \"{}\" {}.", self.check.as_ref()?.title, self.best.tally());
        Some(Drill { story, ..self.best.drill.clone() })
    }

    /// Returns the index of the candidate with the fewest runs, or `None` if all are rejected.
    fn turn(&self) -> Option<usize> {
        let tries = self.passes_to_reject();
        let candidates = self.candidates.iter().enumerate();
        let open = candidates.filter(|(_, candidate)| candidate.runs < tries && candidate.invalid_runs < MAX_INVALID);
        open.min_by_key(|(_, candidate)| candidate.runs + candidate.invalid_runs).map(|(index, _)| index)
    }

    /// Returns how often a candidate must pass to be rejected. The rarer the failure has been so far, the more passes it takes.
    fn passes_to_reject(&self) -> usize {
        let failures = self.earlier_failures + self.best.failures;
        let runs = self.earlier_runs + self.best.runs;
        // This is Laplace's rule of succession, because a few failures in a row do not prove that every run fails.
        let failure_rate = (failures + 1) as f64 / (runs + 2) as f64;
        (CHANCE_OF_A_MISS.ln() / (1.0 - failure_rate).ln()).ceil().clamp(MIN_TRIES as f64, MAX_TRIES as f64) as usize
    }

    /// Begins a phase. Its candidates are those smaller versions of the best drill that are valid.
    fn enter(&mut self, phase: Phase) {
        let mut drills = smaller_drills(&self.best.drill, phase);
        drills.retain(|drill| problems(drill).is_empty());
        self.phase = phase;
        self.candidates = drills.into_iter().map(Candidate::new).collect();
    }
}

/// Returns the versions of a drill that a phase tries.
fn smaller_drills(drill: &Drill, phase: Phase) -> Vec<Drill> {
    let steps = drill.schedule();
    let schedules = match phase {
        Phase::DropRounds if drill.rounds > 1 => return vec![Drill { rounds: drill.rounds / 2, ..drill.clone() }],
        // `expect` describes the first fault, which must therefore stay.
        Phase::DropSteps => fewer_steps(&steps, usize::from(drill.expect != Expect::default())),
        Phase::ShortenFaults => each_changed(&steps, shorter),
        Phase::DropTargets => each_changed(&steps, narrower),
        Phase::Reproduce | Phase::DropRounds | Phase::Confirm => Vec::new(),
    };
    schedules.iter().filter_map(|steps| drill.with_schedule(steps)).collect()
}

/// Returns the schedule without either half if it is long, and without each single step. The first `kept` steps stay.
fn fewer_steps(steps: &[Step], kept: usize) -> Vec<Vec<Step>> {
    let count = steps.len();
    let mut dropped = Vec::new();
    if count > MAX_STEPS_WITHOUT_HALVING {
        dropped.extend([kept..count / 2, count / 2..count]);
    }
    dropped.extend((kept..count).map(|index| index..index + 1));
    dropped.into_iter().map(|range| without(steps, range)).collect()
}

fn without(steps: &[Step], dropped: Range<usize>) -> Vec<Step> {
    [&steps[..dropped.start], &steps[dropped.end..]].concat()
}

/// The schedules in which one step has one of the actions that `variants` offers for it.
fn each_changed(steps: &[Step], variants: fn(&Action) -> Vec<Action>) -> Vec<Vec<Step>> {
    let mut schedules = Vec::new();
    for (index, step) in steps.iter().enumerate() {
        for action in variants(&step.action) {
            let mut changed = steps.to_vec();
            changed[index].action = action;
            schedules.push(changed);
        }
    }
    schedules
}

/// Halves the hold, down to a second.
fn shorter(action: &Action) -> Vec<Action> {
    let Action::Fault { fault, target, hold, is_optional } = action.clone() else { return Vec::new() };
    let half = (hold.of(&Timing::native()).as_secs_f64() / 2.0).floor();
    Vec::from_iter((half >= 1.0).then(|| Action::Fault { fault, target, hold: DurationExpr::seconds(half), is_optional }))
}

/// Returns the same fault on fewer targets: without each of its replicas in turn, or on one pod or worker instead of all.
fn narrower(action: &Action) -> Vec<Action> {
    let Action::Fault { fault, target, hold, is_optional } = action.clone() else { return Vec::new() };
    let targets = match target {
        FaultTarget::Replicas { of, numbers } => {
            let subsets = numbers.iter().map(|dropped| numbers.iter().copied().filter(|number| number != dropped).collect());
            subsets.map(|numbers| FaultTarget::Replicas { of: of.clone(), numbers }).collect()
        }
        FaultTarget::Pods(selector) => vec![FaultTarget::OnePod(selector)],
        FaultTarget::AllWorkers => vec![FaultTarget::Worker],
        _ => Vec::new(),
    };
    targets.into_iter().map(|target| Action::Fault { fault: fault.clone(), target, hold: hold.clone(), is_optional }).collect()
}
