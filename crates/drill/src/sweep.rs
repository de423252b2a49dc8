//! A sweep is a search whose schedules are single faults: every applicable one on every role. This plans them, and arranges the
//! search's results as a matrix. It does no I/O.

mod aim;

use crate::check::coverage::Coverage;
use crate::check::recovery_point::Loss;
use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use crate::report::table_layout::table;
use crate::search::draw::Schedule;
use crate::search::result::RunResult;
use crate::search::{Run, Search};
use crate::sweep::aim::{Aim, AimPlanner};
use crate::verdict::DrillOutcome;
use k8s_openapi::api::core::v1::Pod;
use ktcw_fault::kinds::PRESETS;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_fault::model::view::ClusterView;
use ktcw_model::plural::counted;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One fault on one role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    /// The label selector of its pods, the name of one pod, or a phrase such as "the pod that takes the writes".
    pub role: String,
    /// The name of its fault in [`PRESETS`].
    pub fault: String,
    /// The schedule of the cell's first run.
    pub schedule: Schedule,
    /// The targets that its runs take in turn. It is empty if they all have the target of `schedule`.
    #[serde(default)]
    turns: Vec<FaultTarget>,
    /// Why the fault cannot affect this role. Such a cell is listed, but never run.
    not_applicable: Option<String>,
}

/// Plans all cells of a drill. `pods` are those of its namespaces, and `write_pod` is the one that takes the writes, if that is
/// known.
pub fn cells(drill: &Drill, pods: &[Pod], cluster: &ClusterView, write_pod: Option<&str>) -> Vec<Cell> {
    let planner = AimPlanner::new(drill, pods, cluster, write_pod);
    let mut cells = Vec::new();
    for (name, fault) in PRESETS {
        let fault = fault.or_stall(drill.derived_stall_ms());
        for (nth, aim) in planner.aims(&fault).into_iter().enumerate() {
            let not_applicable = planner.obstacle(&fault, &aim, 0);
            let Aim { row, target, turns, .. } = aim;
            let action = Action::Fault { fault: fault.clone(), target, hold: hold(&fault, drill), is_optional: false };
            let steps = vec![Step { at: DurationExpr::seconds(0.0), action }];
            let schedule = Schedule { number: 1, suffix: format!("{name}-{}", nth + 1), origin: format!("{name}: {row}"), steps };
            cells.push(Cell { role: row, fault: name.to_owned(), schedule, turns, not_applicable });
        }
    }
    cells
}

/// Returns how long a fault lasts: the drill's own time, but at least long enough for someone to notice the fault.
fn hold(fault: &Fault, drill: &Drill) -> DurationExpr {
    let least = fault.kind().profile().map_or(0.0, |profile| profile.min_hold_s.into());
    let own = drill.hold.clone().unwrap_or_else(|| DurationExpr::seconds(1.0));
    std::cmp::max_by_key(own, DurationExpr::seconds(least), |bound| bound.of(&Timing::native()))
}

/// A cell of one drill, with its runs so far.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// The drill, which is its column in the matrix.
    pub drill: &'a Drill,
    /// The cell, which is its row in the matrix.
    pub cell: &'a Cell,
    /// The search that has the runs of all cells of this drill.
    pub search: &'a Search,
}

impl<'a> Entry<'a> {
    fn runs(self) -> impl Iterator<Item = &'a Run> {
        self.search.runs.iter().filter(|run| run.schedule.suffix == self.cell.schedule.suffix)
    }

    /// Returns the results of its runs, except one that has only shown that the fault does not apply.
    pub fn results(self) -> impl Iterator<Item = &'a RunResult> {
        self.runs().map(|run| &run.result).filter(|result| result.not_applicable.is_none())
    }

    /// Why the fault cannot affect this role, as the plan or a run has shown.
    pub fn not_applicable(self) -> Option<&'a str> {
        self.cell.not_applicable.as_deref().or_else(|| self.runs().find_map(|run| run.result.not_applicable.as_deref()))
    }

    /// The last run that failed, or else the last invalid one, or else the last one.
    pub fn worst_run(self) -> Option<&'a RunResult> {
        self.results().max_by_key(|run| (run.verdict == DrillOutcome::Fail, run.verdict == DrillOutcome::Invalid))
    }

    /// The drill that repeats its last failure.
    pub fn repetition(self) -> Option<Drill> {
        self.runs().filter_map(|run| self.search.repetition(self.drill, run)).last()
    }

    /// Describes its results, as in "FAILED 1 of 3 runs". Runs are not deterministic, so this counts them and never says "safe".
    pub fn tally(self) -> String {
        let failed = self.count(DrillOutcome::Fail);
        let invalid = self.count(DrillOutcome::Invalid);
        let valid = failed + self.count(DrillOutcome::Pass);
        let runs = counted(valid, "run");
        let results = if failed > 0 { format!("FAILED {failed} of {runs}") } else { format!("passed {valid} of {runs}") };
        match (valid, invalid) {
            (0, 0) if self.not_applicable().is_some() => "not applicable".to_owned(),
            (0, 0) => "not run yet".to_owned(),
            (0, _) => format!("{invalid} invalid"),
            (_, 0) => results,
            _ => format!("{results}, {invalid} invalid"),
        }
    }

    fn count(self, verdict: DrillOutcome) -> usize {
        self.results().filter(|run| run.verdict == verdict).count()
    }

    /// The loss of its runs that reaches back furthest.
    pub fn worst_loss(self) -> Option<Loss> {
        Loss::worst(self.results().filter_map(|run| run.loss))
    }

    /// The tally, followed by what a PASS has lost or does not show, and by the pods that its valid runs have hit.
    pub fn outcome(self) -> String {
        let Some(coverage) = Coverage::together(self.results().flat_map(|run| &run.coverage)) else { return self.tally() };
        let is_empty_pass = coverage.missed_claims.is_some() && self.worst_run().is_some_and(|run| run.caveat().is_some());
        let accepted = self.worst_loss().filter(|loss| loss.is_accepted);
        let loss = accepted.map(|loss| format!(", with a loss of {:.2} s", loss.reach().as_secs_f64())).unwrap_or_default();
        let caveat = if is_empty_pass { ", but reached no claim" } else { "" };
        format!("{}{loss}{caveat} · {}", self.tally(), coverage.describe_hit())
    }

    /// Returns how many runs it still needs, if each cell should have `wanted` of them.
    pub fn runs_left(self, wanted: usize) -> usize {
        if self.not_applicable().is_some() { 0 } else { wanted.saturating_sub(self.results().count()) }
    }

    /// Returns the schedule of its next run. The runs of a cell have consecutive numbers, and so consecutive seeds, which take
    /// the pods of a role in turn.
    pub fn next_schedule(self) -> Schedule {
        let Cell { schedule, turns, .. } = self.cell;
        let earlier_runs = self.runs().count();
        let steps = match turns.iter().cycle().nth(earlier_runs) {
            Some(target) => schedule.steps.iter().map(|step| step.clone().aimed_at(target.clone())).collect(),
            None => schedule.steps.clone(),
        };
        Schedule { number: earlier_runs as u64 + 1, steps, ..schedule.clone() }
    }

    /// Returns the position of its fault in [`PRESETS`], which decides the order of runs and rows.
    fn rank(self) -> Option<usize> {
        PRESETS.iter().position(|(fault, _)| *fault == self.cell.fault)
    }
}

/// Returns the entry to run next, or `None` if each has its `wanted` runs. Every one runs once before any runs twice.
pub fn next<'a>(entries: &[Entry<'a>], wanted: usize) -> Option<Entry<'a>> {
    entries
        .iter()
        .copied()
        .filter(|entry| entry.runs_left(wanted) > 0)
        .min_by_key(|entry| (entry.results().count(), entry.rank()))
}

/// Returns a table with a row for each role and fault, and a column for each drill.
pub fn matrix(entries: &[Entry]) -> String {
    let mut drills: Vec<&str> = entries.iter().map(|entry| entry.drill.name.as_str()).collect();
    drills.dedup();
    let mut rows = BTreeMap::new();
    for entry @ Entry { drill, cell, .. } in entries {
        rows.entry((&cell.role, entry.rank(), &cell.fault))
            .or_insert_with(BTreeMap::new)
            .insert(drill.name.as_str(), entry.outcome());
    }
    let lines = rows.iter().map(|((role, _, fault), tallies)| {
        let tallies = drills.iter().map(|name| tallies.get(name).map_or("–", String::as_str));
        [role.as_str(), fault].into_iter().chain(tallies)
    });
    table([&["role", "fault"], &drills[..]].concat(), lines, 0..0)
}

#[cfg(test)]
mod tests;
