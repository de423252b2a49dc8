//! Solves each lab as a user would: starts it, checks it, runs the commands of its solution, checks it again, and resets it.

use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Finished, PROGRAM, Rig, command, eventually, step};
use ktcw_engine::Reason;
use ktcw_model::step::{ClusterStep, NamedStep};
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long a cluster may take to recover after the solution's commands have run.
const PATIENCE: Duration = Duration::from_secs(300);

fn score(ran: &Finished) -> (u64, u64) {
    let result = ran.json();
    let number = |pointer: &str| result.pointer(pointer).and_then(Value::as_u64).unwrap_or_else(|| panic!("{result}"));
    (number("/score/got"), number("/score/of"))
}

/// The checks that did not pass.
fn missing(ran: &Finished) -> String {
    let result = ran.json();
    let open = result["score"]["checks"].as_array().into_iter().flatten().filter(|check| check["got"] != check["of"]);
    open.map(|check| format!("{}: {}", check["what"], check["outcomes"])).collect::<Vec<_>>().join("\n")
}

/// The checks that already pass, except those that are meant to pass throughout.
fn already_passing(ran: &Finished) -> Vec<String> {
    let result = ran.json();
    let checks = result["score"]["checks"].as_array().into_iter().flatten();
    let green = checks.filter(|check| check["got"] == check["of"] && check["stays"] == false);
    green.map(|check| format!("{}: {}", check["what"], check["outcomes"])).collect()
}

/// Runs the commands of the open lab's solution in one shell, which exits at the first failure.
fn run_solution(rig: &Rig) -> Finished {
    let commands = rig.run(&["lab", "solution", "--commands"]).exits(0).out;
    let place = tempfile::tempdir().expect("a directory");
    let bin = std::path::Path::new(PROGRAM).parent().expect("a directory").display().to_string();
    let script = format!("set -ex\nexport PATH={bin}:$PATH\ncd {}\n{commands}", place.path().display());
    let limit = (300 * rig.dilation()).to_string();
    let ran = command("timeout", &[&limit, "bash", "-c", &script]).exits(0);
    let left = std::fs::read_dir(place.path()).expect("the working directory").count();
    assert_eq!(left, 0, "a solution leaves no file behind");
    ran
}

pub(crate) fn is_solved_by_its_solution(rig: &Rig, name: &str) {
    eventually("the cluster is healthy before the lab", PATIENCE, || rig.not_passing().0 == 0);
    let started = rig.run(&["lab", "start", name, "--format", "json"]).exits(0);
    assert_eq!(started.json()["snapshot"], format!("lab-{name}"));
    rig.refuses(&["lab", "start", name], Reason::LabOpen).exits(1).mentions("lab reset");
    assert_eq!(rig.run_json(&["lab", "hint"]).exits(0).json()["number"], 1);
    rig.run(&["lab", "status"]).exits(0).mentions(name);
    let status = rig.run_json(&["lab", "status"]).exits(0).json();
    assert!(status["open"]["hints"] == 1 && status["open"]["looks"] == 0, "{status}");
    let before = rig.run(&["lab", "check", "--format", "json"]).exits(3);
    let (got, of) = score(&before);
    assert!(got < of, "{got} of {of} before anything is done");
    assert_eq!(already_passing(&before), Vec::<String>::new(), "checks of lab {name} that pass with nothing done");
    step(&format!("   broken: {got} of {of} points\n{}", missing(&before)));
    let begun = Instant::now();
    run_solution(rig);
    let mut last = String::new();
    let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        eventually("the lab check awards all points", PATIENCE, || {
            let ran = rig.run(&["lab", "check", "--format", "json"]);
            last = missing(&ran);
            ran.code == 0
        })
    }));
    assert!(done.is_ok(), "lab {name} still fails after its solution ran:\n{last}");
    let took = begun.elapsed();
    assert_eq!(rig.run_json(&["lab", "check"]).exits(0).json()["hints"], 1);
    let reset = rig.run_json(&["lab", "reset"]).exits(0);
    assert_eq!(reset.json()["restored"], true);
    rig.run(&["snapshot", "list"]).exits(0);
    let kept = rig.run(&["snapshot", "list", "-o", "json"]).exits(0).out;
    assert!(!kept.contains(&format!("lab-{name}")), "{kept}");
    rig.refuses(&["lab", "check"], Reason::NotFound).exits(2);
    let labs = rig.run_json(&["lab", "list"]).exits(0).json();
    let done = &labs.as_array().expect("labs").iter().find(|lab| lab["name"] == name).expect("the lab")["done"];
    assert!(done["solved"] == true && done["hints"] == 1, "{done}");
    // The VMs' clocks have jumped: a controller that lost its lease as a result restarts ten seconds later.
    healthy(rig);
    let seconds = |time: Duration| time.as_secs_f64();
    step(&format!(
        "lab {name:22} start {:5.1} s · {got:2} of {of:2} points broken · solved and passing after {:5.1} s · reset and verified {:5.1} s",
        seconds(started.took),
        seconds(took),
        seconds(reset.took)
    ));
}

pub(crate) fn a_killed_lab_start_or_reset_can_be_repeated(rig: &Rig) {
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
    healthy(rig);
    assert_eq!(rig.snapshots().len(), 1, "only the golden snapshot is left");
}
