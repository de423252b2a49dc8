//! Plans a sweep, which tries every applicable fault on every role of an application, and counts its results. No I/O.

use crate::access::pods::view;
use crate::file::drill::{Drill, Expect};
use crate::history::attempts::Tally;
use crate::report::{Report, RunSummary};
use crate::roles::roles;
use crate::verdict::DrillOutcome;
use k8s_openapi::api::core::v1::Pod;
use ktcw_fault::choose::choose;
use ktcw_fault::kinds::{POWER_OFF, PRESETS};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{Chosen, FaultTarget};
use ktcw_fault::model::time_bounds::{Bound, Timing};
use ktcw_fault::model::view::ClusterView;
use ktcw_model::plural::counted;
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a sweep keeps of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    pub run: String,
    pub result: DrillOutcome,
    pub reasons: Vec<String>,
    pub seed: u64,
    /// What the cell's rule has meant in this run.
    pub target: FaultTarget,
}

impl RunResult {
    /// For a run that has ended with an error. `judged`: its verdict, if it had one before its repair failed.
    pub fn after_error(drill: &Drill, seed: u64, error: &str, judged: Option<&RunSummary>) -> RunResult {
        let (run, result, reasons) = match judged {
            Some(RunSummary::Judged { drill: name, run, result: DrillOutcome::Fail, reasons, .. }) if *name == drill.name => {
                (run.clone(), DrillOutcome::Fail, reasons.clone())
            }
            _ => (drill.name.clone(), DrillOutcome::Invalid, vec![error.to_owned()]),
        };
        RunResult { run, result, reasons, seed, target: drill.target.clone() }
    }

    /// `drill`: that of the cell.
    pub fn of(drill: &Drill, report: &Report) -> RunResult {
        let Report { judgement, record, .. } = report;
        let Chosen { nodes, pods, .. } = &record.first_step().chosen;
        let target = match (&drill.target, &nodes[..], &pods[..]) {
            (FaultTarget::OnePod(_), _, [pod]) => FaultTarget::Pod(pod.name.clone()),
            (FaultTarget::NodeOf(_), [node], _) => FaultTarget::Node(node.clone()),
            (exact, ..) => exact.clone(),
        };
        RunResult {
            run: record.run.clone(),
            result: judgement.result,
            reasons: judgement.reasons.clone(),
            seed: record.seed,
            target,
        }
    }
}

/// One fault on one role, with its runs so far.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    pub role: String,
    /// One of [`PRESETS`].
    pub fault: String,
    pub drill: Drill,
    /// Why the fault cannot affect this role. Such a cell is listed, but never run.
    pub not_applicable: Option<String>,
    pub runs: Vec<RunResult>,
}

impl Cell {
    pub fn has_failed(&self) -> bool {
        self.runs.iter().any(|run| run.result == DrillOutcome::Fail)
    }

    /// The last run that failed, or else the last invalid one, or else the last one.
    pub fn worst_run(&self) -> Option<&RunResult> {
        self.runs.iter().max_by_key(|run| (run.result == DrillOutcome::Fail, run.result == DrillOutcome::Invalid))
    }

    /// The drill that repeats its last failure, with the same seed and on the same pod or node.
    pub fn repetition(&self) -> Option<Drill> {
        let RunResult { run, reasons, seed, target, .. } = self.worst_run().filter(|_| self.has_failed())?;
        let story = format!("In a sweep, this {}. Run {run}: {}", self.tally().to_lowercase(), reasons.join("; "));
        Some(Drill { story, seed: Some(*seed), target: target.clone(), ..self.drill.clone() })
    }

    /// Runs are not deterministic, so this counts them and never says "safe".
    pub fn tally(&self) -> String {
        let count = |wanted| self.runs.iter().filter(|run| run.result == wanted).count();
        let (failed, invalid) = (count(DrillOutcome::Fail), count(DrillOutcome::Invalid));
        let valid = self.runs.len() - invalid;
        let failures = format!("{} in {failed} of {}", if failed > 0 { "FAILED" } else { "failed" }, counted(valid, "run"));
        match (valid, invalid) {
            (0, 0) if self.not_applicable.is_some() => "not applicable".to_owned(),
            (0, 0) => "not run yet".to_owned(),
            (0, _) => format!("{invalid} invalid"),
            (_, 0) => failures,
            _ => format!("{failures}, {invalid} invalid"),
        }
    }

    pub fn runs_left(&self, wanted: usize) -> usize {
        if self.not_applicable.is_some() { 0 } else { wanted.saturating_sub(self.runs.len()) }
    }
}

/// All cells of a drill. `pods`: those of its namespaces.
pub fn cells(drill: &Drill, pods: &[Pod], cluster: &ClusterView) -> Vec<Cell> {
    let roles = roles(pods);
    let nodes: BTreeSet<NodeName> = pods.iter().filter_map(|pod| view(pod, false)).map(|pod| pod.pod.node).collect();
    let mut cells = Vec::new();
    for (name, fault) in PRESETS {
        let target =
            if fault.kind().accepts(&FaultTarget::AllWorkers).is_ok() { FaultTarget::NodeOf } else { FaultTarget::OnePod };
        let of_roles = roles.iter().map(|(role, own)| (role.as_str(), target(role.clone()), own.as_slice()));
        let of_all = (name == POWER_OFF && nodes.len() > 1).then_some(("all workers", FaultTarget::AllWorkers, &[][..]));
        for (nth, (role, target, own)) in of_roles.chain(of_all).enumerate() {
            let drill = Drill {
                name: format!("{:.42}-{name}-{}", drill.name, nth + 1),
                title: format!("{name}: {role}"),
                story: String::new(),
                fault: fault.or_stall(drill.derived_stall_ms()),
                target,
                hold: hold(&fault, &drill.hold),
                then: Vec::new(),
                // These describe the file's own fault.
                expect: Expect::default(),
                ..drill.clone()
            };
            let pods = pods.iter().filter_map(|pod| view(pod, own.contains(&pod))).collect();
            let not_applicable = check_applies(&drill, &ClusterView { pods, ..cluster.clone() }).err();
            cells.push(Cell { role: role.to_owned(), fault: name.to_owned(), drill, not_applicable, runs: Vec::new() });
        }
    }
    cells
}

fn check_applies(cell: &Drill, cluster: &ClusterView) -> Result<(), String> {
    let chosen = choose(&cell.request(&cell.fault, &cell.target), cluster, 0).map_err(|why| why.to_string())?;
    cell.fault.kind().applies(&chosen, cluster)
}

/// The drill's own time, but at least long enough for someone to notice the fault.
fn hold(fault: &Fault, own: &Bound) -> Bound {
    let least = fault.kind().profile().map_or(0.0, |profile| profile.min_hold_s.into());
    std::cmp::max_by_key(own.clone(), Bound::seconds(least), |bound| bound.of(&Timing::native()))
}

/// The progress of a sweep, as it is saved between two runs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Matrix {
    /// By the name of their drill.
    pub columns: BTreeMap<String, Column>,
    /// A snapshot of the user's own installation that the sweep has restored at its end, and no longer needs.
    pub spare_snapshot: Option<String>,
}

/// The cells of a drill whose control run has passed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Column {
    /// Of the drill and the application. When it changes, the results no longer apply.
    pub digest: String,
    /// From which its runs start.
    pub snapshot: String,
    /// That of each cell's first run. Its further runs count up, so they take the pods of a role in turn.
    pub seed: u64,
    /// What the control run has seen.
    pub control: Vec<Tally>,
    pub cells: Vec<Cell>,
}

/// The part of a matrix that the user has asked for.
#[derive(Debug, Clone)]
pub struct Selection {
    pub drills: Vec<String>,
    /// Names from [`PRESETS`]. Empty: all.
    pub faults: Vec<String>,
    /// For each cell.
    pub runs: usize,
}

impl Selection {
    pub fn has(&self, cell: &Cell) -> bool {
        self.faults.is_empty() || self.faults.contains(&cell.fault)
    }
}

impl Matrix {
    /// The selected cells with their drill's name and their index in its column.
    pub fn selected<'a>(&'a self, selection: &'a Selection) -> impl Iterator<Item = (&'a String, usize, &'a Cell)> {
        let columns = selection.drills.iter().filter_map(|name| self.columns.get_key_value(name));
        let cells =
            columns.flat_map(|(name, column)| column.cells.iter().enumerate().map(move |(index, cell)| (name, index, cell)));
        cells.filter(|(.., cell)| selection.has(cell))
    }

    /// The column and the index of the cell to run next. Every cell runs once before any runs twice. `None`: the sweep is complete.
    pub fn next(&mut self, selection: &Selection) -> Option<(&mut Column, usize)> {
        let open = self.selected(selection).filter(|(.., cell)| cell.runs_left(selection.runs) > 0);
        let (name, index, _) = open.min_by_key(|(_, index, cell)| (cell.runs.len(), *index))?;
        Some((self.columns.get_mut(&name.clone())?, index))
    }

    /// A row for each role and fault, and a column for each drill.
    pub fn table(&self, selection: &Selection) -> String {
        let mut rows = BTreeMap::new();
        for (name, _, cell) in self.selected(selection) {
            let key = (&cell.role, PRESETS.iter().position(|(fault, _)| *fault == cell.fault), &cell.fault);
            rows.entry(key).or_insert_with(BTreeMap::new).insert(name, cell.tally());
        }
        let mut lines =
            vec![["role", "fault"].into_iter().chain(selection.drills.iter().map(String::as_str)).collect::<Vec<_>>()];
        for ((role, _, fault), tallies) in &rows {
            let tallies = selection.drills.iter().map(|name| tallies.get(name).map_or("–", String::as_str));
            lines.push([role.as_str(), fault].into_iter().chain(tallies).collect());
        }
        let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0) + 3;
        let padded =
            |line: &Vec<&str>| line.iter().enumerate().map(|(i, text)| format!("{text:0$}", width(i))).collect::<String>();
        lines.iter().map(|line| padded(line).trim_end().to_owned() + "\n").collect()
    }
}

#[cfg(test)]
mod tests;
