//! A sweep is a search whose schedules are single faults: every applicable one on every role. This plans them, and arranges the
//! search's results as a matrix. No I/O.

use crate::access::pods::{view, view_among};
use crate::file::drill::Drill;
use crate::file::schedule::{Action, Step};
use crate::roles::roles;
use crate::search::draw::Schedule;
use crate::search::trial::Trial;
use crate::search::{Search, Tried};
use crate::verdict::DrillOutcome;
use k8s_openapi::api::core::v1::Pod;
use ktcw_fault::choose::choose;
use ktcw_fault::kinds::{POWER_OFF, PRESETS};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{Bound, Timing};
use ktcw_fault::model::view::ClusterView;
use ktcw_model::plural::counted;
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One fault on one role.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    pub role: String,
    /// One of [`PRESETS`].
    pub fault: String,
    /// That of its first run.
    pub schedule: Schedule,
    /// Why the fault cannot affect this role. Such a cell is listed, but never run.
    not_applicable: Option<String>,
}

/// All cells of a drill. `pods`: those of its namespaces.
pub fn cells(drill: &Drill, pods: &[Pod], cluster: &ClusterView) -> Vec<Cell> {
    let roles = roles(pods);
    let nodes: BTreeSet<NodeName> = pods.iter().filter_map(|pod| view(pod, false)).map(|pod| pod.pod.node).collect();
    let mut cells = Vec::new();
    for (name, fault) in PRESETS {
        let fault = fault.or_stall(drill.derived_stall_ms());
        let of_roles = roles.iter().map(|(role, own)| (role.as_str(), target(&fault, role.clone(), own.len()), own.as_slice()));
        let of_all = (name == POWER_OFF && nodes.len() > 1).then_some(("all workers", FaultTarget::AllWorkers, &[][..]));
        for (nth, (role, target, own)) in of_roles.chain(of_all).enumerate() {
            let cluster = ClusterView { pods: pods.iter().filter_map(|pod| view_among(pod, own)).collect(), ..cluster.clone() };
            let not_applicable = match choose(&drill.request(&fault, &target), &cluster, 0) {
                Ok(chosen) => fault.kind().applies(&chosen, &cluster).err().map(|why| why.message),
                Err(why) => Some(why.to_string()),
            };
            let action = Action::Fault { fault: fault.clone(), target, hold: hold(&fault, drill), is_optional: false };
            let steps = vec![Step { at: Bound::seconds(0.0), action }];
            let schedule =
                Schedule { number: 1, suffix: format!("{name}-{}", nth + 1), origin: format!("{name}: {role}"), steps };
            cells.push(Cell { role: role.to_owned(), fault: name.to_owned(), schedule, not_applicable });
        }
    }
    cells
}

/// One replica of the role or its node, or a majority if the fault forms a group.
fn target(fault: &Fault, role: String, replicas: usize) -> FaultTarget {
    match fault {
        Fault::Partition { together: true, .. } => FaultTarget::Replicas { of: role, numbers: (0..=replicas / 2).collect() },
        _ if fault.kind().accepts(&FaultTarget::Worker).is_ok() => FaultTarget::NodeOf(role),
        _ => FaultTarget::OnePod(role),
    }
}

/// The drill's own time, but at least long enough for someone to notice the fault.
fn hold(fault: &Fault, drill: &Drill) -> Bound {
    let least = fault.kind().profile().map_or(0.0, |profile| profile.min_hold_s.into());
    let own = drill.hold.clone().unwrap_or_else(|| Bound::seconds(1.0));
    std::cmp::max_by_key(own, Bound::seconds(least), |bound| bound.of(&Timing::native()))
}

/// A cell of one drill, with its runs so far.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    pub drill: &'a Drill,
    pub cell: &'a Cell,
    pub search: &'a Search,
}

impl<'a> Entry<'a> {
    fn tried(self) -> impl Iterator<Item = &'a Tried> {
        self.search.tried.iter().filter(|tried| tried.schedule.suffix == self.cell.schedule.suffix)
    }

    /// Without one that has only shown that the fault does not apply.
    pub fn runs(self) -> impl Iterator<Item = &'a Trial> {
        self.tried().map(|tried| &tried.trial).filter(|trial| trial.not_applicable.is_none())
    }

    /// Why the fault cannot affect this role, as the plan or a run has shown.
    pub fn not_applicable(self) -> Option<&'a str> {
        self.cell.not_applicable.as_deref().or_else(|| self.tried().find_map(|tried| tried.trial.not_applicable.as_deref()))
    }

    /// The last run that failed, or else the last invalid one, or else the last one.
    pub fn worst_run(self) -> Option<&'a Trial> {
        self.runs().max_by_key(|run| (run.result == DrillOutcome::Fail, run.result == DrillOutcome::Invalid))
    }

    /// The drill that repeats its last failure.
    pub fn repetition(self) -> Option<Drill> {
        self.tried().filter_map(|tried| self.search.repetition(self.drill, tried)).last()
    }

    /// Runs are not deterministic, so this counts them and never says "safe".
    pub fn tally(self) -> String {
        let count = |wanted| self.runs().filter(|run| run.result == wanted).count();
        let (failed, invalid) = (count(DrillOutcome::Fail), count(DrillOutcome::Invalid));
        let valid = failed + count(DrillOutcome::Pass);
        let failures = format!("{} in {failed} of {}", if failed > 0 { "FAILED" } else { "failed" }, counted(valid, "run"));
        match (valid, invalid) {
            (0, 0) if self.not_applicable().is_some() => "not applicable".to_owned(),
            (0, 0) => "not run yet".to_owned(),
            (0, _) => format!("{invalid} invalid"),
            (_, 0) => failures,
            _ => format!("{failures}, {invalid} invalid"),
        }
    }

    /// `wanted`: the number of runs for each cell.
    pub fn runs_left(self, wanted: usize) -> usize {
        if self.not_applicable().is_some() { 0 } else { wanted.saturating_sub(self.runs().count()) }
    }

    /// The runs of a cell have consecutive numbers, and so consecutive seeds, which take the pods of a role in turn.
    pub fn next_schedule(self) -> Schedule {
        Schedule { number: self.tried().count() as u64 + 1, ..self.cell.schedule.clone() }
    }

    fn rank(self) -> Option<usize> {
        PRESETS.iter().position(|(fault, _)| *fault == self.cell.fault)
    }
}

/// The entry to run next. Every one runs once before any runs twice. `None`: each has its `wanted` runs.
pub fn next<'a>(entries: &[Entry<'a>], wanted: usize) -> Option<Entry<'a>> {
    entries.iter().copied().filter(|entry| entry.runs_left(wanted) > 0).min_by_key(|entry| (entry.runs().count(), entry.rank()))
}

/// A row for each role and fault, and a column for each drill.
pub fn matrix(entries: &[Entry]) -> String {
    let mut drills: Vec<&str> = entries.iter().map(|entry| entry.drill.name.as_str()).collect();
    drills.dedup();
    let mut rows = BTreeMap::new();
    for entry @ Entry { drill, cell, .. } in entries {
        rows.entry((&cell.role, entry.rank(), &cell.fault))
            .or_insert_with(BTreeMap::new)
            .insert(drill.name.as_str(), entry.tally());
    }
    let mut lines = vec![[&["role", "fault"], &drills[..]].concat()];
    for ((role, _, fault), tallies) in &rows {
        let tallies = drills.iter().map(|name| tallies.get(name).map_or("–", String::as_str));
        lines.push([role.as_str(), fault].into_iter().chain(tallies).collect());
    }
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0) + 3;
    let padded = |line: &Vec<&str>| line.iter().enumerate().map(|(i, text)| format!("{text:0$}", width(i))).collect::<String>();
    lines.iter().map(|line| padded(line).trim_end().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests;
