//! Every lab is started, solved and taken back, and a start and a reset that are killed are finished by the next.

use crate::excuses::healthy;
use crate::lab_runs::solved;
use crate::rig::{Remove, Rig, eventually, keep, step};
use ktcw_model::step::{ClusterStep, NamedStep};
use ktcw_ops::Reason;
use serde_json::Value;
use std::time::Duration;

#[test]
fn every_lab_is_solved_by_its_solution() {
    let rig = Rig::native("labs");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "3", "--workers", "1"]).exits(0);
    let listed = rig.run(&["lab", "list", "--format", "json"]).exits(0).json();
    let names: Vec<&str> = listed.as_array().expect("labs").iter().map(|lab| lab["name"].as_str().expect("a name")).collect();
    // One of them, or some, for who works on a lab.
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
fn a_start_and_a_reset_that_are_killed_are_finished_by_the_next() {
    let rig = Rig::native("labs-killed");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "1", "--workers", "0"]).exits(0);
    let lab = "scheduler-kubeconfig";
    eventually("the cluster is well", Duration::from_secs(120), || rig.not_passing().0 == 0);

    step("killed while it saves: nothing is broken, and a reset says so");
    rig.killed_in(&["lab", "start", lab], ClusterStep::CaptureSnapshot);
    rig.refuses(&["lab", "check"], Reason::Unfinished).exits(1);
    assert_eq!(rig.run_json(&["lab", "reset"]).exits(0).json()["restored"], false);
    eventually("all goes on", Duration::from_secs(120), || rig.not_passing().0 == 0);

    step("killed while it saves, and begun again");
    rig.killed_in(&["lab", "start", lab], ClusterStep::CaptureSnapshot);
    eventually("it begins", Duration::from_secs(180), || rig.run(&["lab", "start", lab]).code == 0);
    rig.run(&["lab", "reset"]).exits(0);

    step("killed while it breaks things, then on its way back to a new beginning, and begun again");
    rig.killed_in(&["lab", "start", lab], NamedStep::Lab.of(lab));
    rig.refuses(&["lab", "start", "nospace"], Reason::LabOpen).exits(1);
    rig.killed_in(&["lab", "start", lab], ClusterStep::RevertMachines);
    rig.run(&["lab", "start", "nospace"]).exits(1);
    rig.run(&["lab", "start", lab]).exits(0);
    rig.run(&["lab", "check"]).exits(3);

    step("killed while it goes back, and finished");
    rig.killed_in(&["lab", "reset"], ClusterStep::RevertMachines);
    rig.refuses(&["lab", "check"], Reason::Unfinished).exits(1);
    assert_eq!(rig.run_json(&["lab", "reset"]).exits(0).json()["restored"], true);
    healthy(&rig);
    assert_eq!(rig.snapshots(), Vec::<Value>::new());
}
