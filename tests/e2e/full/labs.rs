//! The next command completes a killed `lab start` or `lab reset`.

use crate::evidence::Remove;
use crate::kernel_crashes::healthy;
use crate::rig::{Rig, eventually, step};
use ktcw_engine::Reason;
use ktcw_model::step::{ClusterStep, NamedStep};
use serde_json::Value;
use std::time::Duration;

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
