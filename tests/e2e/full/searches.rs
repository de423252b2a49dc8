//! Searches must find known losses in real programs, and stay silent about their healthy twins.

use crate::evidence::Remove;
use crate::examples::{example, search, search_until_it_fails};
use crate::rig::{Rig, step};
use std::time::Instant;

/// Returns the file that repeats the failure.
fn is_found(rig: &Rig, directory: &std::path::Path, [broken, twin]: [&str; 2], check: &str, within: usize) -> String {
    let began = Instant::now();
    let (summary, schedules) = search_until_it_fails(rig, &example(broken), &directory.join(broken), &[], within);
    step(&format!("{broken}: found after {schedules} schedules and {} s", began.elapsed().as_secs()));
    assert_eq!(summary["failures"][0]["check"]["id"], check, "{summary}");
    let (silent, code) = search(rig, &example(twin), &directory.join(twin), &[], schedules);
    assert_eq!(code, 0, "{silent}");
    summary["failures"][0]["smallest"]["file"].as_str().expect("a file").to_owned()
}

#[test]
fn known_losses_are_found_and_shrunk() {
    let (rig, directory) = (Rig::native("search"), tempfile::tempdir().expect("a directory"));
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "1", "--workers", "3"]).exits(0);
    is_found(&rig, directory.path(), ["etcd/serializable", "etcd/default"], "stale", 20);
    let file = is_found(&rig, directory.path(), ["valkey/valkey", "valkey/redis"], "lost", 10);
    let shrunk = rig.run_json(&["drill", "shrink", &file, "--yes", "--runs", "2", "--budget", "24h"]).exits(0).json();
    assert!(shrunk["done"] == true && shrunk["steps"].as_array().is_some_and(|steps| steps.len() == 1), "{shrunk}");
}
