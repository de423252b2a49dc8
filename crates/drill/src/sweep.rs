//! A sweep is a search whose schedules are single faults: every applicable one on every role. This plans them, and arranges the
//! search's results as a matrix. No I/O.

mod aim;

use crate::check::coverage::Coverage;
use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use crate::report::table::table;
use crate::search::draw::Schedule;
use crate::search::result::RunResult;
use crate::search::{Run, Search};
use crate::sweep::aim::{Aim, Planner};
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
    /// One of [`PRESETS`].
    pub fault: String,
    /// The schedule of its first run.
    pub schedule: Schedule,
    /// The targets that its runs take in turn. Empty if they all have that of `schedule`.
    #[serde(default)]
    turns: Vec<FaultTarget>,
    /// Why the fault cannot affect this role. Such a cell is listed, but never run.
    not_applicable: Option<String>,
}

/// All cells of a drill. `pods`: those of its namespaces. `write_pod`: the one that takes the writes, if that is known.
pub fn cells(drill: &Drill, pods: &[Pod], cluster: &ClusterView, write_pod: Option<&str>) -> Vec<Cell> {
    let planner = Planner::new(drill, pods, cluster, write_pod);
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

/// The drill's own time, but at least long enough for someone to notice the fault.
fn hold(fault: &Fault, drill: &Drill) -> DurationExpr {
    let least = fault.kind().profile().map_or(0.0, |profile| profile.min_hold_s.into());
    let own = drill.hold.clone().unwrap_or_else(|| DurationExpr::seconds(1.0));
    std::cmp::max_by_key(own, DurationExpr::seconds(least), |bound| bound.of(&Timing::native()))
}

/// A cell of one drill, with its runs so far.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// Its column in the matrix.
    pub drill: &'a Drill,
    /// Its row in the matrix.
    pub cell: &'a Cell,
    /// Has the runs of all cells of this drill.
    pub search: &'a Search,
}

impl<'a> Entry<'a> {
    fn runs(self) -> impl Iterator<Item = &'a Run> {
        self.search.runs.iter().filter(|run| run.schedule.suffix == self.cell.schedule.suffix)
    }

    /// Without one that has only shown that the fault does not apply.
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

    /// Runs are not deterministic, so this counts them and never says "safe".
    pub fn tally(self) -> String {
        let count = |wanted| self.results().filter(|run| run.verdict == wanted).count();
        let (failed, invalid) = (count(DrillOutcome::Fail), count(DrillOutcome::Invalid));
        let valid = failed + count(DrillOutcome::Pass);
        let (word, some) = if failed > 0 { ("FAILED", failed) } else { ("passed", valid) };
        let results = format!("{word} {some} of {}", counted(valid, "run"));
        match (valid, invalid) {
            (0, 0) if self.not_applicable().is_some() => "not applicable".to_owned(),
            (0, 0) => "not run yet".to_owned(),
            (0, _) => format!("{invalid} invalid"),
            (_, 0) => results,
            _ => format!("{results}, {invalid} invalid"),
        }
    }

    /// The tally, followed by the pods that its valid runs have hit, and by what their PASS does not show.
    pub fn outcome(self) -> String {
        let Some(coverage) = Coverage::together(self.results().flat_map(|run| &run.coverage)) else { return self.tally() };
        let is_empty_pass = coverage.missed_claims.is_some() && self.worst_run().is_some_and(|run| run.caveat().is_some());
        format!("{}{} · {}", self.tally(), if is_empty_pass { ", but reached no claim" } else { "" }, coverage.describe_hit())
    }

    /// `wanted`: the number of runs for each cell.
    pub fn runs_left(self, wanted: usize) -> usize {
        if self.not_applicable().is_some() { 0 } else { wanted.saturating_sub(self.results().count()) }
    }

    /// The runs of a cell have consecutive numbers, and so consecutive seeds, which take the pods of a role in turn.
    pub fn next_schedule(self) -> Schedule {
        let Cell { schedule, turns, .. } = self.cell;
        let earlier_runs = self.runs().count();
        let steps = match turns.iter().cycle().nth(earlier_runs) {
            Some(target) => schedule.steps.iter().map(|step| step.clone().aimed_at(target.clone())).collect(),
            None => schedule.steps.clone(),
        };
        Schedule { number: earlier_runs as u64 + 1, steps, ..schedule.clone() }
    }

    fn rank(self) -> Option<usize> {
        PRESETS.iter().position(|(fault, _)| *fault == self.cell.fault)
    }
}

/// The entry to run next. Every one runs once before any runs twice. `None`: each has its `wanted` runs.
pub fn next<'a>(entries: &[Entry<'a>], wanted: usize) -> Option<Entry<'a>> {
    entries
        .iter()
        .copied()
        .filter(|entry| entry.runs_left(wanted) > 0)
        .min_by_key(|entry| (entry.results().count(), entry.rank()))
}

/// A row for each role and fault, and a column for each drill.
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
