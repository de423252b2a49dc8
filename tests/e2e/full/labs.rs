//! Starts, solves and resets every lab, and checks that the next command completes a killed `lab start` or `lab reset`.

use crate::evidence::Remove;
use crate::kernel_crashes::healthy;
use crate::lab_runs::solved;
use crate::rig::{Rig, eventually, keep, step};
use ktcw_engine::Reason;
use ktcw_model::step::{ClusterStep, NamedStep};
use serde_json::Value;
use std::time::Duration;

#[test]
fn every_lab_is_solved_by_its_solution() {
    let rig = Rig::native("labs");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "3", "--workers", "1"]).exits(0);
    let listed = rig.run(&["lab", "list", "--format", "json"]).exits(0).json();
    let names: Vec<&str> = listed.as_array().expect("labs").iter().map(|lab| lab["name"].as_str().expect("a name")).collect();
    // A comma-separated list of labs to run, for someone who is working on a lab.
    let wanted = std::env::var("KTCW_E2E_LABS").unwrap_or_default();
    let chosen: Vec<&&str> =
        names.iter().filter(|name| wanted.is_empty() || wanted.split(',').any(|one| one == **name)).collect();
    assert!(!chosen.is_empty(), "KTCW_E2E_LABS names none of {names:?}");
    let mut rows = Vec::new();
    for name in chosen {
        let row = solved(&rig, name);
        step(&row);
        rows.push(row);
    }
    keep("labs.txt", &rows.join("\n"));
}

#[test]
fn a_killed_lab_start_or_reset_can_be_repeated() {
    let rig = Rig::native("labs-killed");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "1", "--workers", "0"]).exits(0);
    let lab = "scheduler-kubeconfig";
    eventually("the cluster is healthy", Duration::from_secs(120), || rig.not_passing().0 == 0);

    step("lab start is killed while saving: nothing is broken yet, so lab reset restores nothing");
    rig.killed_in(&["lab", "start", lab], ClusterStep::CaptureSnapshot);
    rig.refuses(&["lab", "check"], Reason::Unfinished).exits(1);
    assert_eq!(rig.run_json(&["lab", "reset"]).exits(0).json()["restored"], false);
    eventually("the cluster is healthy again", Duration::from_secs(120), || rig.not_passing().0 == 0);

    step("lab start is killed while saving, then repeated");
    rig.killed_in(&["lab", "start", lab], ClusterStep::CaptureSnapshot);
    eventually("the lab starts", Duration::from_secs(180), || rig.run(&["lab", "start", lab]).code == 0);
    rig.run(&["lab", "reset"]).exits(0);

    step("lab start is killed while breaking the cluster, then while reverting to start over, then repeated");
    rig.killed_in(&["lab", "start", lab], NamedStep::Lab.of(lab));
    rig.refuses(&["lab", "start", "nospace"], Reason::LabOpen).exits(1);
    rig.killed_in(&["lab", "start", lab], ClusterStep::RevertVms);
    rig.run(&["lab", "start", "nospace"]).exits(1);
    rig.run(&["lab", "start", lab]).exits(0);
    rig.run(&["lab", "check"]).exits(3);

    step("lab reset is killed while reverting, then repeated");
    rig.killed_in(&["lab", "reset"], ClusterStep::RevertVms);
    rig.refuses(&["lab", "check"], Reason::Unfinished).exits(1);
    assert_eq!(rig.run_json(&["lab", "reset"]).exits(0).json()["restored"], true);
    healthy(&rig);
    assert_eq!(rig.snapshots(), Vec::<Value>::new());
}
