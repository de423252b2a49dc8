//! Commands that go back to a snapshot, or write a file, must not lose what the user has made.

use crate::support::deployments::{busybox, workload};
use crate::support::rig::{Finished, PROGRAM, ROOT, Rig, command, curl, image_programs, step};
use ktcw_engine::Reason;
use serde_json::json;
use std::path::Path;

const LAB: &str = r#"
name = "idle"
title = "Nothing breaks"
story = "Nothing."
level = "beginner"
minutes = 1
hit = "leader"
hints = ["None."]
fault = [{ does = "nothing", run = "true" }]
check = [{ what = "nothing", points = 1, run = "false" }]
solution = [{ why = "None.", run = ["true"] }]
"#;

/// Runs a shell's command line on a terminal, and types one answer.
fn on_terminal(line: &str, answer: &str) -> Finished {
    command("bash", &["-c", &format!("echo {answer} | script --quiet --return --command '{line}' /dev/null")])
}

fn answered(rig: &Rig, line: &str, answer: &str) -> Finished {
    on_terminal(&format!("{PROGRAM} -c {} {line}", rig.cluster), answer)
}

fn has_work(rig: &Rig) -> bool {
    !rig.kubectl("get namespace my-work --ignore-not-found -o name").is_empty()
}

/// The command must keep the work after a no, and discard it after a yes.
fn asks_first(rig: &Rig, line: &str) {
    rig.kubectl("create namespace my-work");
    answered(rig, line, "n").exits(1).mentions("[y/N]").mentions(" ago");
    assert!(has_work(rig));
    answered(rig, line, "y").exits(0);
    assert!(!has_work(rig));
}

pub(crate) fn a_restore_and_a_reset_ask_on_a_terminal_and_only_there(rig: &Rig) {
    asks_first(rig, "snapshot restore golden");
    rig.kubectl("create namespace my-work");
    rig.run(&["snapshot", "restore", "golden"]).exits(0);
    assert!(!has_work(rig));

    let labs = tempfile::tempdir().expect("a directory");
    std::fs::write(labs.path().join("idle.toml"), LAB).expect("written");
    rig.run(&["lab", "start", "idle", "--labs", &labs.path().to_string_lossy()]).exits(0);
    asks_first(rig, "lab reset");

    let make_down = format!("KTCW_PROGRAM={PROGRAM} KTCW_CLUSTER={} make -C {ROOT} down", rig.cluster);
    on_terminal(&make_down, "n").exits(2).mentions("[y/N]");
    assert!(rig.kubectl("get nodes").contains("worker-0"));
}

/// Writes a drill with a setup, which kills its only pod and so must fail. Returns its path.
fn failing_drill(directory: &Path) -> String {
    let server = busybox("mkdir -p /www; echo ok >/www/index.html; exec httpd -f -p 8080 -h /www");
    let port = json!({ "port": 80, "targetPort": 8080, "nodePort": 30080 });
    let spec = json!({ "selector": { "app": "web" }, "type": "NodePort", "ports": [port] });
    let service = json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web" }, "spec": spec });
    let deployment = workload("Deployment", "web", 1, json!({ "containers": [server] }));
    std::fs::write(directory.join("web.yaml"), format!("{deployment}\n---\n{service}\n")).expect("written");
    let drill = "name = 'web'\nnamespace = 'web'\nfault = { type = 'kill-pod' }\ntarget = { pods = 'app=web' }\nhold = '0 s'
        recovery = { observe = '1 s' }\nsetup = { manifests = ['web.yaml'] }\nprobe = [{ http = 'http://web/', max_failures = 0 }]";
    let path = directory.join("drill.toml");
    std::fs::write(&path, drill).expect("written");
    path.display().to_string()
}

fn users_snapshots(rig: &Rig) -> Vec<String> {
    let own = rig.snapshots().into_iter().filter(|row| row["snapshot"]["keeper"] == "user");
    own.map(|row| row["snapshot"]["name"].as_str().expect("a name").to_owned()).collect()
}

pub(crate) fn a_drill_keeps_the_users_snapshots_files_and_later_changes(rig: &Rig) {
    let directory = tempfile::tempdir().expect("a directory");
    let drill = failing_drill(directory.path());
    let text = std::fs::read_to_string(&drill).expect("text");
    rig.refuses(&["drill", "sweep", "--junit", &drill, &drill, "--yes"], Reason::AlreadyExists).exits(2);
    assert_eq!(std::fs::read_to_string(&drill).expect("text"), text);

    step("a snapshot of the user has the name that a failed run uses");
    rig.run(&["snapshot", "save", "failed-run"]).exits(0);
    rig.run(&["drill", "run", &drill, "--yes"]).exits(3);
    assert_eq!(users_snapshots(rig), ["failed-run"]);

    step("an untouched cluster is not saved");
    rig.run(&["drill", "try", &drill, "--yes"]).exits(0);
    assert_eq!(users_snapshots(rig), ["failed-run"]);

    step("a changed one is");
    rig.kubectl("create namespace my-work");
    let run = rig.run(&["drill", "run", &drill, "--yes"]).exits(3);
    assert!(!has_work(rig));
    let saved = users_snapshots(rig).into_iter().find(|name| name != "failed-run").expect("a new snapshot");
    run.mentions(&format!("ktcw-vm snapshot restore {saved}"));
    rig.run(&["snapshot", "restore", &saved]).exits(0);
    assert!(has_work(rig));

    step("so is one in which the user's own kubectl has entered a pod");
    let kubeconfig = directory.path().join("kubeconfig").display().to_string();
    std::fs::write(&kubeconfig, rig.run(&["kubeconfig"]).exits(0).out).expect("written");
    let exec = ["--kubeconfig", &kubeconfig, "-n", "web", "exec", "deployment/web", "--", "sh", "-c", ": >/tmp/mine"];
    command(&format!("{}/kubectl", image_programs()), &exec).exits(0);
    rig.run(&["drill", "run", &drill, "--yes"]).exits(3);
    assert_eq!(users_snapshots(rig).len(), 3);

    step("and one whose application has got a request from this computer");
    let address = rig.kubectl("get node worker-0 -o jsonpath={.status.addresses[0].address}");
    curl(10, &[&format!("http://{address}:30080/")]).exits(0);
    rig.run(&["drill", "run", &drill, "--yes"]).exits(3).mentions("requests to applications through worker-0");
    assert_eq!(users_snapshots(rig).len(), 4);
}
