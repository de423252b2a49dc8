//! Sends `kill -9` during every kind of fault, its preparation and its repair. After each case the fault is repaired and must leave
//! no trace. `tests/drills_native` covers the faults that need only processes, much faster.

use super::{Cluster, HA, Shape};
use crate::kernel_crashes::healthy;
use crate::rig::{ALL_ADDONS, Rig, step};
use crate::running_drill::{RunningDrill, residue};
use Next::{Drill, KilledRepair, Repair, Up};
use ktcw_drill::file::catalogue::built_in;
use ktcw_drill::run::options::HOLDING;
use std::collections::BTreeSet;
use std::time::Duration;

/// The add-ons must recover too.
const WITH_ADDONS: Shape = Shape { size: &["--etcd", "3", "--workers", "2", ALL_ADDONS], ..HA };

/// What runs after the drill is killed.
#[derive(Debug, Clone, Copy)]
enum Next {
    Repair,
    /// A repair that is also killed after this many seconds, followed by a second repair.
    KilledRepair(u64),
    Up,
    /// The next fault repairs first.
    Drill(&'static str),
}

/// A drill, the step at which it is killed (name, occurrence, and seconds into it), and what runs next. A fault on several
/// nodes prints all its steps before the first takes effect, unless they are a sequence.
type Row = (&'static str, &'static str, usize, u64, Next);

const PROCESSES: &[Row] = &[
    ("leader-kill", "kill etcd", 1, 0, Repair),
    ("quorum-loss", "kill etcd", 2, 1, Drill("move-leader")),
    ("apiserver-kill", HOLDING, 1, 0, Repair),
    ("lease-holder-kill", HOLDING, 1, 0, Up),
    ("leader-stop", "stop etcd", 1, 0, Up),
    ("kubelet-stop", HOLDING, 1, 0, Drill("move-leader")),
    ("leader-pause", HOLDING, 1, 0, Drill("follower-kill")),
];
const VMS: &[Row] = &[
    ("leader-freeze", HOLDING, 1, 0, Repair),
    ("leader-freeze", "resume", 1, 0, Up),
    ("leader-power-off", HOLDING, 1, 0, Repair),
    ("blackout", "power off", 1, 1, Up),
    ("worker-power-off", "power on", 1, 0, Repair),
];
const ELECTIONS: &[Row] = &[
    ("move-leader", "move leadership", 1, 0, Repair),
    ("rolling-restart", "wait until all members follow", 2, 0, Drill("move-leader")),
    ("leader-flap", "kill the leader", 1, 10, Repair),
    ("isolate-leader", HOLDING, 1, 0, Repair),
    ("isolate-leader", HOLDING, 1, 0, Up),
    ("split-all", "drop packets", 2, 1, KilledRepair(1)),
    ("slow-link", HOLDING, 1, 0, Repair),
];
const STORAGE: &[Row] = &[
    ("slow-disk", HOLDING, 1, 0, Repair),
    ("stalled-disk", HOLDING, 1, 0, Up),
    ("full-quota", "with a quota of", 2, 0, Repair),
    ("full-quota", "fill the etcd database", 1, 2, Up),
    ("full-quota", "compact", 1, 0, KilledRepair(4)),
];
const DATA_LOSS: &[Row] = &[
    ("replace-member", "from the etcd cluster", 1, 1, Up),
    ("replace-member", "to the etcd cluster again", 1, 2, KilledRepair(3)),
    ("disaster-restore", "save a snapshot", 1, 0, Repair),
    ("disaster-restore", "delete etcd's data", 2, 0, KilledRepair(6)),
    ("disaster-restore", "restore the snapshot", 1, 3, Repair),
];
const CLOCKS: &[Row] = &[
    ("clock-skew", HOLDING, 1, 0, Up),
    ("cert-expiry", "give", 1, 3, Repair),
    ("cert-expiry", HOLDING, 1, 0, Drill("move-leader")),
];

#[test]
fn process_faults_are_repaired() {
    all_are_repaired(PROCESSES);
}

#[test]
fn vm_faults_are_repaired() {
    all_are_repaired(VMS);
}

#[test]
fn election_and_network_faults_are_repaired() {
    all_are_repaired(ELECTIONS);
}

#[test]
fn storage_faults_are_repaired() {
    all_are_repaired(STORAGE);
}

#[test]
fn data_loss_is_repaired() {
    all_are_repaired(DATA_LOSS);
}

#[test]
fn clock_and_certificate_faults_are_repaired() {
    all_are_repaired(CLOCKS);
}

#[test]
fn every_kind_of_fault_has_a_row() {
    let rows = [PROCESSES, VMS, ELECTIONS, STORAGE, DATA_LOSS, CLOCKS].concat();
    let drills = built_in().expect("the catalogue");
    let kind = |drill: &ktcw_drill::file::drill::Drill| {
        serde_json::to_value(&drill.fault).expect("json")["type"].as_str().expect("a type").to_owned()
    };
    let killed: BTreeSet<String> = drills.iter().filter(|drill| rows.iter().any(|row| row.0 == drill.name)).map(kind).collect();
    assert_eq!(killed, drills.iter().map(kind).collect());
}

fn all_are_repaired(rows: &[Row]) {
    let cluster = Cluster::ready(WITH_ADDONS);
    rows.iter().for_each(|row| killed_and_repaired(&cluster, *row));
    cluster.verifies();
}

fn killed_and_repaired(rig: &Rig, row: Row) {
    let (name, at, nth, seconds, next) = row;
    healthy(rig);
    let began = std::time::Instant::now();
    RunningDrill::at(rig, name, at, nth).kill_after(Duration::from_secs(seconds));
    if let KilledRepair(seconds) = next {
        RunningDrill::repairing(rig).kill_after(Duration::from_secs(seconds));
    }
    let ran = match next {
        Repair | KilledRepair(_) => rig.run(&["fault", "repair"]),
        Up => rig.up(&["--etcd", "3", "--workers", "2"]),
        Drill(name) => rig.run(&["drill", "run", name]),
    };
    // A drill on a busy host may be inconclusive; only its repair matters here.
    let ran = if let (Drill(_), 4) = (next, ran.code) { ran } else { ran.exits(0) };
    // The repair may have finished before it was killed.
    if !matches!(next, KilledRepair(_)) {
        ran.mentions(name);
    }
    assert_eq!(rig.repair(), Vec::<String>::new());
    healthy(rig);
    assert_eq!(residue(rig), Vec::<String>::new(), "{row:?}");
    step(&format!(
        "{name} killed at {at:?} ×{nth} + {seconds} s, then {next:?}: nothing left, {:.0} s",
        began.elapsed().as_secs_f64()
    ));
}
