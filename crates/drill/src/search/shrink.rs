//! Reduces a drill that fails: it drops rounds and steps, then shortens faults, then uses fewer targets, while the same check still fails.
//!
//! Runs are random. So one failure accepts a smaller drill, but only several passes reject it. The candidates take turns, because the
//! first failure of any of them saves the remaining runs of all.

use crate::file::drill::{Drill, Expect};
use crate::file::schedule::{Action, Step};
use crate::file::validate::problems;
use crate::search::result::{FailedCheck, InvalidStreak, RunResult, Stuck};
use crate::verdict::DrillOutcome;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_model::plural::counted;
use std::collections::BTreeSet;
use std::ops::Range;

/// The accepted chance of rejecting a candidate that fails as often as the drills before it.
const MISS: f64 = 0.05;
/// However rare the failure is, a candidate gets no more runs than this.
const MAX_TRIES: usize = 8;
/// One invalid run may be bad luck. This many reject a candidate, which may lack a step that another one needs.
const MAX_INVALID: usize = 2;
/// Of a schedule with more steps, a whole half may be unnecessary.
const SHORT: usize = 4;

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

    /// Such as "failed in 4 of 5 runs".
    pub fn tally(&self) -> String {
        format!("failed in {} of {}", self.failures, counted(self.runs, "run"))
    }
}

/// Looks for a smaller drill with the same failure. Run the drill from [`next`](Self::next), give its result to
/// [`record`](Self::record), and repeat.
pub struct Shrinker {
    /// The smallest drill that has failed, or the original.
    pub best: Candidate,
    /// The check that must keep failing. `None`: the original has not failed yet.
    pub check: Option<FailedCheck>,
    check_id: Option<String>,
    /// The IDs of all checks that have failed in any run.
    failed_ids: BTreeSet<String>,
    phase: Phase,
    candidates: Vec<Candidate>,
    /// The failures and runs of the earlier best drills.
    earlier: (usize, usize),
    final_runs: usize,
    invalid: InvalidStreak,
}

impl Shrinker {
    /// `check_id`: that of the check to keep failing; by default, the first that fails. `final_runs`: how often the result runs in all.
    pub fn new(drill: Drill, check_id: Option<String>, final_runs: usize) -> Shrinker {
        let (check, failed_ids, candidates, earlier, invalid) = Default::default();
        Shrinker {
            best: Candidate::new(drill),
            check,
            check_id,
            failed_ids,
            phase: Phase::Reproduce,
            candidates,
            earlier,
            final_runs,
            invalid,
        }
    }

    /// The drill to run from the snapshot. `None`: the shrinker is done.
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

    /// Why `check` is still `None`. The wanted ID may be misspelt.
    pub fn why_not_reproduced(&self) -> Stuck {
        match self.check_id.clone().filter(|_| !self.failed_ids.is_empty()) {
            Some(wanted) => Stuck::OtherFailure { wanted, others: Vec::from_iter(self.failed_ids.iter().cloned()).join(", ") },
            None => Stuck::NoFailure(self.best.runs),
        }
    }

    /// `result`: the result of the drill from `next`. Returns whether `best` has changed, or has failed for the first time.
    pub fn record(&mut self, result: &RunResult) -> bool {
        let turn = self.turn();
        // A candidate that cannot work must not count twice towards the end of the whole shrink.
        if result.verdict != DrillOutcome::Invalid || turn.is_none_or(|index| self.candidates[index].invalid_runs == 0) {
            self.invalid.record(result);
        }
        self.failed_ids.extend(result.failed.iter().map(|failed| failed.id.to_string()));
        if self.check.is_none() {
            self.check =
                result.failed.iter().find(|failed| self.check_id.as_ref().is_none_or(|id| id == failed.id.as_str())).cloned();
        }
        let has_failed = result.failed.iter().any(|failed| self.check.as_ref().is_some_and(|check| check.id == failed.id));
        let candidate = turn.map_or(&mut self.best, |index| &mut self.candidates[index]);
        match result.verdict {
            DrillOutcome::Invalid => candidate.invalid_runs += 1,
            DrillOutcome::Pass | DrillOutcome::Fail => candidate.runs += 1,
        }
        candidate.failures += usize::from(has_failed);
        let is_progress = has_failed && self.phase != Phase::Confirm;
        if let Some(index) = turn.filter(|_| has_failed) {
            let replaced = std::mem::replace(&mut self.best, self.candidates.swap_remove(index));
            self.earlier = (self.earlier.0 + replaced.failures, self.earlier.1 + replaced.runs);
            self.enter(self.phase);
        }
        while self.check.is_some() && self.phase != Phase::Confirm && self.turn().is_none() {
            self.enter(match self.phase {
                Phase::Reproduce => Phase::DropRounds,
                Phase::DropRounds => Phase::DropSteps,
                Phase::DropSteps => Phase::ShortenFaults,
                Phase::ShortenFaults => Phase::DropTargets,
                Phase::DropTargets | Phase::Confirm => Phase::Confirm,
            });
        }
        is_progress
    }

    /// The best drill so far, as an ordinary drill file. `None`: it has not failed yet.
    pub fn result(&self) -> Option<Drill> {
        let story = format!("This is a shrunk drill. Its check \"{}\" {}.", self.check.as_ref()?.title, self.best.tally());
        Some(Drill { story, ..self.best.drill.clone() })
    }

    /// The candidate with the fewest runs, unless all are rejected.
    fn turn(&self) -> Option<usize> {
        // Laplace's rule of succession, because a few failures in a row do not prove that every run fails.
        let rate = (self.earlier.0 + self.best.failures + 1) as f64 / (self.earlier.1 + self.best.runs + 2) as f64;
        let tries = (MISS.ln() / (1.0 - rate).ln()).ceil().clamp(2.0, MAX_TRIES as f64) as usize;
        let open = self
            .candidates
            .iter()
            .enumerate()
            .filter(|(_, candidate)| candidate.runs < tries && candidate.invalid_runs < MAX_INVALID);
        open.min_by_key(|(_, candidate)| candidate.runs + candidate.invalid_runs).map(|(index, _)| index)
    }

    fn enter(&mut self, phase: Phase) {
        let (drill, steps) = (&self.best.drill, self.best.drill.schedule());
        // `expect` describes the first fault.
        let kept = usize::from(drill.expect != Expect::default());
        let schedules = match phase {
            Phase::DropSteps => fewer_steps(&steps, kept),
            Phase::ShortenFaults => each_changed(&steps, shorter),
            Phase::DropTargets => each_changed(&steps, narrower),
            Phase::Reproduce | Phase::DropRounds | Phase::Confirm => Vec::new(),
        };
        let halved =
            (phase == Phase::DropRounds && drill.rounds > 1).then(|| Drill { rounds: drill.rounds / 2, ..drill.clone() });
        let drills = schedules
            .iter()
            .filter_map(|steps| drill.with_schedule(steps))
            .chain(halved)
            .filter(|drill| problems(drill).is_empty());
        (self.phase, self.candidates) = (phase, drills.map(Candidate::new).collect());
    }
}

/// The schedule without either half if it is long, and without each single step. The first `kept` steps stay.
fn fewer_steps(steps: &[Step], kept: usize) -> Vec<Vec<Step>> {
    let (count, middle) = (steps.len(), steps.len() / 2);
    let halves = [kept..middle, middle..count].into_iter().filter(|_| count > SHORT);
    let dropped = halves.chain((kept..count).map(|index| index..index + 1));
    dropped.map(|range| without(steps, range)).collect()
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

fn narrower(action: &Action) -> Vec<Action> {
    let Action::Fault { fault, target, hold, is_optional } = action.clone() else { return Vec::new() };
    let targets = match target {
        FaultTarget::Replicas { of, numbers } => {
            let without = |dropped| numbers.iter().copied().filter(|number| number != dropped).collect();
            numbers.iter().map(|dropped| FaultTarget::Replicas { of: of.clone(), numbers: without(dropped) }).collect()
        }
        FaultTarget::Pods(selector) => vec![FaultTarget::OnePod(selector)],
        FaultTarget::AllWorkers => vec![FaultTarget::Worker],
        _ => Vec::new(),
    };
    targets.into_iter().map(|target| Action::Fault { fault: fault.clone(), target, hold: hold.clone(), is_optional }).collect()
}
