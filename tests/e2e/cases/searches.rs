//! Searches must find known losses in real programs, and stay silent about their healthy twins.

use crate::support::examples::{copy_example, example, search, search_until_it_fails};
use crate::support::rig::{Rig, step};
use std::path::Path;
use std::time::Instant;

/// A search of three replicas that all take writes begins with a single fault for each of them.
const SINGLE_FAULTS: usize = 3;

/// `check`: the ID of the check that must fail. Returns the file that repeats it.
fn is_found(rig: &Rig, directory: &Path, [broken, twin]: [&str; 2], flags: &[&str], check: &str, within: usize) -> String {
    let began = Instant::now();
    let (summary, schedules) = search_until_it_fails(rig, &example(broken), &directory.join(broken), flags, within);
    step(&format!("{broken}: found after {schedules} schedules and {} s", began.elapsed().as_secs()));
    assert_eq!(summary["failures"][0]["check"]["id"], check, "{summary}");
    let (silent, code) = search(rig, &example(twin), &directory.join(twin), flags, schedules);
    assert_eq!(code, 0, "{silent}");
    summary["failures"][0]["smallest"]["file"].as_str().expect("a file").to_owned()
}

pub(crate) fn the_stale_reads_of_etcd_are_found(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    is_found(rig, directory, ["etcd/serializable", "etcd/default"], &[], "stale", SINGLE_FAULTS + 20);
}

pub(crate) fn the_lost_writes_of_valkey_are_found(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let file = is_found(rig, directory, ["valkey/valkey", "valkey/redis"], &[], "lost", 1);
    let shrunk = rig.run_json(&["drill", "shrink", &file, "--yes", "--runs", "2", "--budget", "24h"]).exits(0).json();
    assert_eq!(shrunk["done"], true, "{shrunk}");
    assert_eq!(shrunk["steps"].as_array().expect("steps").len(), 1, "{shrunk}");
}

pub(crate) fn the_young_stream_that_nats_loses_is_found(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    is_found(rig, directory, ["nats-releases/2.10.22", "nats-releases/2.10.23"], &[], "lost", SINGLE_FAULTS + 20);
}

pub(crate) fn the_loss_of_nats_that_needs_three_faults_is_found(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    is_found(rig, directory, ["nats-releases/2.12.1", "nats-releases/2.12.1-always"], &[], "lost", SINGLE_FAULTS + 40);
}

/// The first schedule that fails in a search may be one that rarely does, and a shrink would repeat it only by luck. This one forces the loss.
/// The test does not wait for the end of the shrink, which needs at least 15 more runs of two minutes to reject all smaller drills.
pub(crate) fn a_harmless_fault_is_dropped_from_the_loss_of_nats(rig: &Rig) {
    const HARMLESS: &str = r#"
[[then]]
at = "95 s"
fault = { type = "kill-pod" }
target = { replicas = { of = "app=nats", numbers = [0] } }
hold = "1 s"
"#;
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let [file, out] = ["four-faults.toml", "shrunk.toml"].map(|name| directory.join(name).display().to_string());
    copy_example("nats-releases/2.12.1-found", Path::new(&file), |drill| format!("{drill}{HARMLESS}"));
    let smallest = || std::fs::read_to_string(&out);
    let words = ["drill", "shrink", &file, "--yes", "--check", "lost", "--budget", "24h", "--out", &out];
    rig.interrupted_when(&words, "the kill is dropped", |_| smallest().is_ok_and(|drill| !drill.contains("kill-pod")));
    let drill = smallest().expect("Ctrl-C keeps the result");
    assert!(drill.contains("power-off"), "{drill}");
}
