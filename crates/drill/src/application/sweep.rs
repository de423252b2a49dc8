//! Plans a sweep, which tries every applicable fault on every role of an application, and counts its results. No I/O.

use super::report::RunResult;
use super::targets::running;
use crate::judge::DrillOutcome;
use crate::model::application::Side;
use crate::model::drill::{Drill, Fault, FaultTarget};
use crate::model::time_bounds::{Bound, Timing};
use k8s_openapi::api::core::v1::Pod;
use ktcw_model::plural::counted;
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The faults of a sweep by name, the most telling ones first.
pub const FAULTS: [(&str, Fault); 12] = [
    ("kill-pod", Fault::KillPod {}),
    ("power-off", Fault::PowerOff {}),
    ("partition-peers", Fault::Partition { from: Side::Peers }),
    ("delete-pod", Fault::DeletePod {}),
    ("pause-pod", Fault::PausePod {}),
    ("drain", Fault::Drain {}),
    ("partition-api", Fault::Partition { from: Side::Api }),
    ("delay", Fault::Slow { delay_ms: 200, jitter_ms: 50, loss_percent: 0 }),
    ("loss", Fault::Slow { delay_ms: 0, jitter_ms: 0, loss_percent: 20 }),
    ("stall-disk", Fault::StallDisk {}),
    ("fill-disk", Fault::FillDisk {}),
    ("skew-clock", Fault::SkewClock { seconds: 300 }),
];

/// Labels that controllers add to tell replicas or revisions apart.
const INSTANCE_LABELS: [&str; 5] = [
    "pod-template-hash",
    "pod-template-generation",
    "controller-revision-hash",
    "statefulset.kubernetes.io/pod-name",
    "apps.kubernetes.io/pod-index",
];

/// One fault on one role, with its runs so far.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cell {
    pub role: String,
    /// One of [`FAULTS`].
    pub fault: String,
    pub drill: Drill,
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
}

/// Running pods with the same labels have the same role. Faults of disks apply only to roles that have a claim or a host path.
pub fn cells(drill: &Drill, pods: &[Pod], workers: usize) -> Vec<Cell> {
    let mut roles: BTreeMap<String, bool> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| running(pod).is_some()) {
        let labels = pod.metadata.labels.iter().flatten().filter(|(key, _)| !INSTANCE_LABELS.contains(&key.as_str()));
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let selector = labels.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",");
        *roles.entry(selector).or_default() |=
            volumes.any(|volume| volume.persistent_volume_claim.is_some() || volume.host_path.is_some());
    }
    roles.remove("");
    let nodes: BTreeSet<NodeName> = pods.iter().filter_map(running).map(|pod| pod.node).collect();
    let mut cells = Vec::new();
    for (name, fault) in FAULTS {
        let applies = |has_volume: bool| match fault {
            Fault::StallDisk {} | Fault::FillDisk {} => has_volume,
            Fault::Partition { from: Side::Peers } => workers > 1,
            _ => true,
        };
        let target = if fault.targets_pods() { FaultTarget::OnePod } else { FaultTarget::NodeOf };
        let of_roles =
            roles.iter().filter(|(_, has_volume)| applies(**has_volume)).map(|(role, _)| (role.as_str(), target(role.clone())));
        let of_all =
            (fault == Fault::PowerOff {} && workers > 1 && nodes.len() > 1).then_some(("all workers", FaultTarget::AllWorkers));
        for (nth, (role, target)) in of_roles.chain(of_all).enumerate() {
            let drill = Drill {
                name: format!("{:.42}-{name}-{}", drill.name, nth + 1),
                title: format!("{name}: {role}"),
                story: String::new(),
                fault: fault.clone(),
                target,
                hold: hold(&fault, &drill.hold),
                then: Vec::new(),
                ..drill.clone()
            };
            cells.push(Cell { role: role.to_owned(), fault: name.to_owned(), drill, runs: Vec::new() });
        }
    }
    cells
}

/// The drill's own time, but at least long enough for someone to notice the fault.
fn hold(fault: &Fault, own: &Bound) -> Bound {
    let least = match fault {
        Fault::KillPod {} | Fault::DeletePod {} | Fault::PowerOff {} | Fault::Drain {} => 0.0,
        // By default, Kubernetes waits 50 seconds for a silent node.
        Fault::Partition { from: Side::Api } => 60.0,
        _ => 10.0,
    };
    std::cmp::max_by_key(own.clone(), Bound::seconds(least), |bound| bound.of(&Timing::native()))
}

/// Runs are not deterministic, so this counts them and never says "safe".
pub fn tally(results: &[RunResult]) -> String {
    let count = |wanted| results.iter().filter(|run| run.result == wanted).count();
    let (failed, invalid) = (count(DrillOutcome::Fail), count(DrillOutcome::Invalid));
    let valid =
        format!("{} in {failed} of {}", if failed > 0 { "FAILED" } else { "failed" }, counted(results.len() - invalid, "run"));
    match (results.len() - invalid, invalid) {
        (0, 0) => "not run yet".to_owned(),
        (0, _) => format!("{invalid} invalid"),
        (_, 0) => valid,
        _ => format!("{valid}, {invalid} invalid"),
    }
}

/// The progress of a sweep, as it is saved between two runs. Drill name → its column.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Matrix(pub BTreeMap<String, Column>);

/// The cells of a drill whose control run has passed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Column {
    /// Of the drill and its setup. When it changes, the results no longer apply.
    pub digest: String,
    /// From which its runs start.
    pub snapshot: String,
    pub cells: Vec<Cell>,
}

/// The part of a matrix that the user has asked for.
#[derive(Debug, Clone)]
pub struct Selection {
    pub drills: Vec<String>,
    /// Names from [`FAULTS`]. Empty: all.
    pub faults: Vec<String>,
    /// For each cell.
    pub runs: usize,
}

impl Matrix {
    /// The selected cells with their drill's name and their index in its column.
    pub fn selected<'a>(&'a self, selection: &'a Selection) -> impl Iterator<Item = (&'a String, usize, &'a Cell)> {
        let columns = selection.drills.iter().filter_map(|name| self.0.get_key_value(name));
        columns
            .flat_map(|(name, column)| column.cells.iter().enumerate().map(move |(index, cell)| (name, index, cell)))
            .filter(|(.., cell)| selection.faults.is_empty() || selection.faults.contains(&cell.fault))
    }

    /// The drill's name and the cell to run next. Every cell runs once before any runs twice. `None`: the sweep is complete.
    pub fn next(&mut self, selection: &Selection) -> Option<(String, &mut Cell)> {
        let open = self.selected(selection).filter(|(.., cell)| cell.runs.len() < selection.runs);
        let (name, index, _) = open.min_by_key(|(_, index, cell)| (cell.runs.len(), *index))?;
        let name = name.clone();
        self.0.get_mut(&name).map(|column| (name, &mut column.cells[index]))
    }

    /// A row for each role and fault, and a column for each drill.
    pub fn table(&self, selection: &Selection) -> String {
        let mut rows = BTreeMap::new();
        for (name, _, cell) in self.selected(selection) {
            let key = (&cell.role, FAULTS.iter().position(|(fault, _)| *fault == cell.fault), &cell.fault);
            rows.entry(key).or_insert_with(BTreeMap::new).insert(name, tally(&cell.runs));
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
