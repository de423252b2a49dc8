//! Kills drills with SIGKILL. Whatever repairs the fault then must leave no trace of it. `tests/drills_native` tries many more moments, on
//! etcd processes.

use super::creation::is_gone;
use crate::support::drill_runs::kind_of;
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, eventually, step, virsh};
use crate::support::running_drill::{CONTROLLERS, RunningDrill, on, residue};
use Next::{Drill, KilledRepair, Repair, Up};
use ktcw_drill::run::options::HOLDING;
use ktcw_judge::file::catalogue::built_in;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// What runs after the drill is killed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Next {
    Repair,
    /// A repair that is also killed after this many seconds, followed by a second repair.
    KilledRepair(u64),
    Up,
    /// The next fault repairs first.
    Drill(&'static str),
}

/// A drill, the step at which it is killed (name, occurrence, and seconds into it), and what runs next. A fault on several
/// nodes prints all its steps before the first takes effect, unless they are a sequence.
pub(crate) type Row = (&'static str, &'static str, usize, u64, Next);

/// One row for each command that repairs.
pub(crate) const BY_REPAIRER: [Row; 4] = [
    ("slow-link", HOLDING, 1, 0, Repair),
    ("split-all", "drop packets", 2, 1, KilledRepair(1)),
    ("stalled-disk", HOLDING, 1, 0, Up),
    ("leader-pause", HOLDING, 1, 0, Drill("follower-kill")),
];

/// One row for each other kind of fault, and for the processes that `tests/drills_native` does not have.
pub(crate) const BY_FAULT: [Row; 17] = [
    ("apiserver-kill", HOLDING, 1, 0, Repair),
    ("lease-holder-kill", HOLDING, 1, 0, Up),
    ("kubelet-stop", HOLDING, 1, 0, Drill("move-leader")),
    ("leader-freeze", "resume", 1, 0, Up),
    ("leader-power-off", HOLDING, 1, 0, Repair),
    ("blackout", "power off", 1, 1, Up),
    ("worker-power-off", "power on", 1, 0, Repair),
    ("move-leader", "move leadership", 1, 0, Repair),
    ("rolling-restart", "wait until all members follow", 2, 0, Drill("move-leader")),
    ("leader-flap", "kill the leader", 1, 10, Repair),
    ("slow-disk", HOLDING, 1, 0, Repair),
    ("full-quota", "fill the etcd database", 1, 2, Up),
    ("replace-member", "to the etcd cluster again", 1, 2, KilledRepair(3)),
    ("disaster-restore", "delete etcd's data", 2, 0, KilledRepair(6)),
    ("clock-skew", HOLDING, 1, 0, Up),
    ("cert-expiry", "give", 1, 3, Repair),
    ("leader-stop", "stop etcd", 1, 0, Up),
];

pub(crate) fn every_kind_of_fault_has_a_row() {
    let rows = [&BY_REPAIRER[..], &BY_FAULT].concat();
    let drills = built_in().expect("the catalogue");
    let kind = |drill: &ktcw_judge::file::drill::Drill| kind_of(drill.fault.as_ref().expect("a fault"));
    let killed: BTreeSet<String> = drills.iter().filter(|drill| rows.iter().any(|row| row.0 == drill.name)).map(kind).collect();
    assert_eq!(killed, drills.iter().map(kind).collect());
}

pub(crate) fn killed_and_repaired(rig: &Rig, row: Row) {
    let (name, at, nth, seconds, next) = row;
    healthy(rig);
    let began = std::time::Instant::now();
    RunningDrill::at(rig, name, at, nth).kill_after(Duration::from_secs(seconds));
    if let KilledRepair(seconds) = next {
        RunningDrill::repairing(rig).kill_after(Duration::from_secs(seconds));
    }
    let ran = match next {
        Repair | KilledRepair(_) => rig.run(&["fault", "repair"]),
        Up => rig.up(&[]),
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

/// Drills whose fault a timer in the guest undoes: nftables rules, a stopped unit, a paused unit, a netem qdisc, a stalled disk, a
/// skewed clock and an expired certificate.
pub(crate) const UNDONE_BY_TIMERS: [&str; 7] =
    ["isolate-leader", "leader-stop", "leader-pause", "slow-link", "stalled-disk", "clock-skew", "cert-expiry"];
/// Drills that suspend or power off a VM, which only the host can undo.
pub(crate) const UNDONE_BY_THE_HOST: [&str; 2] = ["leader-freeze", "leader-power-off"];
/// Drills whose fault could keep `down` from deleting a VM.
pub(crate) const IN_THE_WAY_OF_DOWN: [&str; 4] = ["stalled-disk", "isolate-leader", "leader-freeze", "leader-power-off"];

/// The program is killed and no command repairs the fault: timers in the guests do.
pub(crate) fn guest_timers_repair(rig: &Rig, name: &str) {
    RunningDrill::at(rig, name, HOLDING, 1).end("KILL");
    // The timers and their files count as leftovers until the timers have fired.
    let left = || CONTROLLERS.iter().flat_map(|node| on(rig, node)).collect::<Vec<String>>();
    assert!(!left().is_empty(), "the fault of {name} must be active");
    let took = eventually("the guests have repaired themselves", Duration::from_secs(240), || left().is_empty());
    step(&format!("{name}: repaired by timers after {:.0} s", took.as_secs_f64()));
    rig.run(&["fault", "repair"]).exits(0).mentions(name);
    healthy(rig);
}

/// The same for faults that no guest can undo: the drill's watchdog outlives the killed program and repairs them.
pub(crate) fn the_watchdog_repairs(rig: &Rig, name: &str) {
    RunningDrill::at(rig, name, HOLDING, 1).end("KILL");
    let running = || virsh(&["list", "--state-running", "--name"]).exits(0).out.split_whitespace().count();
    assert_eq!(running(), 2, "the fault of {name} must be active");
    let took = eventually("all VMs run again", Duration::from_secs(240), || running() == 3);
    step(&format!("{name}: repaired by the watchdog after {:.0} s", took.as_secs_f64()));
    healthy(rig);
    // Once the VMs run again, the watchdog cleans up clocks and keys, and it holds the cluster's lock until it is done. The
    // first `fault repair` that gets the lock must find nothing: anything it repairs is something the watchdog missed.
    let mut repair = rig.run_json(&["fault", "repair"]);
    // A VM that was powered off must boot before its fault counts as repaired.
    eventually("the watchdog has exited", Duration::from_secs(120), || {
        if repair.code == 75 {
            repair = rig.run_json(&["fault", "repair"]);
        }
        repair.code != 75
    });
    assert_eq!(repair.exits(0).json()["repaired"], json!([]), "{name}");
    assert_eq!(residue(rig), Vec::<String>::new(), "{name}");
}

pub(crate) fn down_removes_the_cluster(rig: &Rig, name: &str) {
    RunningDrill::at(rig, name, HOLDING, 1).end("KILL");
    rig.run(&["down", "--yes"]).exits(0);
    is_gone(rig);
}
