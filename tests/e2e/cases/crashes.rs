//! The fault `crash`, rounds, and what a report says about a loss.

use crate::support::application::Application;
use crate::support::deployments::{Deployed, busybox};
use crate::support::examples::{copy_with_crashes, example, has_lost_writes, run_expecting};
use crate::support::rig::{Rig, eventually, step};
use crate::support::running_drill::{RunningDrill, residue};
use ktcw_fault::model::clock::At;
use ktcw_judge::report::{Report, text};
use ktcw_judge::verdict::DrillOutcome::{self, Fail, Pass};
use serde_json::{Value, json};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);
const CRASH: &str = "fault.type = 'crash'\ntarget.node-of = 'app=db'\nhold = '1 s'\nprobe = [{ http = 'http://db/' }]";

fn boot_id(rig: &Rig) -> String {
    rig.on("worker-0", "cat /proc/sys/kernel/random/boot_id")
}

/// A container that mounts the volume `data` at /data. `mount`: more keys for that.
fn with_data(name: &str, script: &str, mut mount: Value) -> Value {
    let mut container = busybox(script);
    (mount["name"], mount["mountPath"]) = ("data".into(), "/data".into());
    (container["name"], container["volumeMounts"]) = (name.into(), json!([mount]));
    container
}

/// The init container counts its runs on the volume.
fn database() -> Value {
    let init = "echo run >>/data/runs; busybox sync /data/runs";
    let mut sidecar = with_data("sidecar", "exec sleep 9999", json!({}));
    sidecar["restartPolicy"] = "Always".into();
    json!({
        "securityContext": { "runAsUser": 999, "runAsGroup": 999, "fsGroup": 2000 },
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
        "initContainers": [with_data("init", init, json!({})), sidecar],
        "containers": [with_data("main", "exec sleep 9999", json!({ "subPath": "main" }))],
    })
}

pub(crate) fn pods_start_again_as_after_a_boot_and_keep_only_what_they_have_flushed(rig: &Rig) {
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    rig.apply(
        &json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" }, "spec": claim })
            .to_string(),
    );
    let host_path = json!([{ "name": "data", "hostPath": { "path": "/var/lib/volumes/second", "type": "DirectoryOrCreate" } }]);
    let second = json!({ "volumes": host_path, "containers": [with_data("main", "exec sleep 9999", json!({}))] });
    let bystander = json!({ "containers": [busybox("exec sleep 9999")] });
    let pods =
        [("db", database()), ("second", second), ("bystander", bystander)].map(|(name, spec)| Deployed::new(rig, name, 1, spec));
    let exec = |container, script| rig.run(&["kubectl", "exec", "deploy/db", "-c", container, "--", "sh", "-ec", script]);
    let statuses = || pods.each_ref().map(|deployed| deployed.pods()[0]["status"]["containerStatuses"][0].clone());
    let boot = boot_id(rig);

    for round in 1..=2 {
        // With `stall_ms = 0`, nothing but the crash keeps the second file from the disk.
        let write = "cd /data; umask 077; rm -f flushed; echo kept >flushed; busybox sync flushed .; echo lost >unflushed";
        exec("main", write).exits(0);
        let injected = rig.run(&["fault", "inject", "crash", "--target", "node-of=app=db"]).exits(0);
        rig.run(&["fault", "repair", injected.out.trim()]).exits(0);
        eventually("both pods with volumes run again", PATIENCE, || {
            statuses()[..2].iter().all(|status| status["restartCount"] == round && status["ready"] == true)
        });
        let files = exec("main", "cd /data; busybox stat -c %a flushed; cat flushed; cat unflushed || true").exits(0).out;
        assert_eq!(files, "660\nkept\n", "fsGroup is applied, and only the flushed file has its data");
        assert_eq!(exec("sidecar", "cat /data/runs").exits(0).out.lines().count(), round + 1, "the init container has run again");
    }
    assert_eq!((boot_id(rig), statuses()[2]["restartCount"].clone()), (boot, json!(0)));
    assert_eq!(residue(rig), Vec::<String>::new());
}

/// Runs a pod without a controller in the application's namespace.
fn start_agent(application: &Application, spec: Value) {
    let metadata = json!({ "name": "agent", "namespace": application.namespace });
    application.rig.apply(&json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }).to_string());
    eventually("the agent runs", PATIENCE, || application.kubectl("get pod agent").contains("Running"));
}

pub(crate) fn a_pod_that_holds_the_mounts_of_its_node_gets_a_real_power_cut(rig: &Rig) {
    let application = Application::with_claims(rig, "held", 1, "serve");
    let boot = boot_id(rig);
    let volumes = json!([{ "name": "data", "hostPath": { "path": "/" } }]);
    let agent = with_data("main", "exec sleep 9999", json!({}));
    start_agent(&application, json!({ "volumes": volumes, "containers": [agent] }));
    assert!(text(&application.gets(Pass, CRASH)).contains("got a real power cut") && boot_id(rig) != boot);
}

pub(crate) fn the_saved_log_has_the_last_second_before_a_power_cut_without_the_password(rig: &Rig) {
    let application = Application::new(rig, "logged", 1, "serve");
    application.kubectl("create secret generic login --from-literal=password=open/sesame");
    let mut agent = busybox("while true; do echo \"login $PASSWORD $(echo -n $PASSWORD | busybox base64)\"; sleep 0.1; done");
    agent["env"] = json!([{ "name": "PASSWORD", "valueFrom": { "secretKeyRef": { "name": "login", "key": "password" } } }]);
    start_agent(&application, json!({ "containers": [agent] }));
    let report = application.gets(Pass, &CRASH.replace("'crash'", "'power-off'"));

    let saved =
        |extension| std::fs::read_to_string(rig.dir().join(format!("reports/{}.{extension}", report.record.run))).expect("saved");
    assert!(["log", "json", "html"].map(saved).iter().all(|file| !file.contains("sesame") && !file.contains("b3Blbi9zZXNhbWU")));
    let cut = report.record.steps[0].inject.expect("a power cut");
    let time = |line: &str| {
        At::after(Duration::from_secs_f64(line.split(' ').next().and_then(|time| time.parse().ok()).expect("a time")))
    };
    let log = saved("log");
    let mut logins = log.lines().filter(|line| line.ends_with("agent/main: login *** ***"));
    assert!(logins.any(|line| (cut.minus(Duration::from_secs(1))..=cut).contains(&time(line))), "the cut was at {cut}:\n{log}");
}

pub(crate) fn a_killed_run_with_rounds_leaves_a_working_node_with_its_usual_back_off(rig: &Rig) {
    let application = Application::with_claims(rig, "killed", 1, "serve");
    let kubelet_config = || rig.run(&["kubectl", "get", "--raw", "/api/v1/nodes/worker-0/proxy/configz"]).out;
    let file = application.file(&format!("rounds = 5\n{CRASH}"));
    let drill = RunningDrill::at(rig, &file, "round 2 of 5", 1);
    eventually("the back-off is short", PATIENCE, || kubelet_config().contains(r#""maxContainerRestartPeriod":"1s""#));
    let is_crashing = "test -e /run/ktcw-drill/crash/containers && echo yes || true";
    eventually("a crash is under way", PATIENCE, || rig.on("worker-0", is_crashing) == "yes");
    drill.kill_after(Duration::ZERO);

    step("the watchdog repairs");
    eventually("no fault is active", PATIENCE, || rig.run_json(&["fault", "list"]).exits(0).json() == json!([]));
    assert_eq!(residue(rig), Vec::<String>::new());
    assert!(kubelet_config().contains(r#""maxContainerRestartPeriod":"5m0s""#));
    let read = ["kubectl", "-n", &application.namespace, "exec", "db-0", "--", "cat", "/data/values"];
    eventually("the pod has its volume", PATIENCE, || rig.run(&read).code == 0);
}

pub(crate) fn a_hundred_thousand_files_do_not_delay_the_cut(rig: &Rig) {
    // The sample begins with the open files, so it must have this one, even if it has no time for all the others.
    let application = Application::with_claims(rig, "files", 1, "sleep 9999 3>>/data/values & serve");
    let create = "cd /data; for d in $(busybox seq 100); do mkdir $d; (cd $d; busybox touch $(busybox seq 1000)); done";
    rig.run(&["kubectl", "-n", &application.namespace, "exec", "db-0", "--", "sh", "-ec", create]).exits(0);
    // Only a drill with a client takes a sample.
    let file = application.file(&format!("{CRASH}\nclient.command = 'python3 client.py'"));
    let report = rig.run_json(&["drill", "run", &file]).json();
    let crash = &report["record"]["steps"][0];
    let stall = &crash["stall"];
    let sample = &crash["stall"]["samples"][0];
    step(&format!("the cut began at {}, after {stall}", crash["inject"]));
    let at = |time: &Value| At(time.as_u64().expect("a time"));
    let planned = Duration::from_millis(stall["plan"]["ms"].as_u64().expect("a length"));
    assert!(at(&crash["inject"]).since(at(&stall["began"])) < planned + Duration::from_secs(1));
    assert!(sample["at"].is_u64(), "the sample has not arrived before the cut: {sample}");
    let unflushed = sample["seen"]["unflushed"].as_array().expect("files");
    assert!(unflushed.contains(&json!({ "pod": "db-0", "path": "/data/values" })), "{sample}");
}

fn crash_example(verdict: DrillOutcome, rig: &Rig, name: &str, rounds: u16) -> Report {
    let place = tempfile::tempdir().expect("a directory");
    let report = run_expecting(verdict, rig, &copy_with_crashes(name, place.path(), rounds), &[]);
    assert!(!text(&report).contains("real power cut"));
    report
}

pub(crate) fn redis_loses_writes_only_if_it_flushes_once_a_second_and_the_report_names_its_file(rig: &Rig) {
    let report = crash_example(Fail, rig, "redis/everysec", 2);
    assert!(has_lost_writes(&report));
    assert!(text(&report).contains("/data/appendonlydir/appendonly.aof.1.incr.aof"));
    crash_example(Pass, rig, "redis/always", 2);
}

pub(crate) fn mongodb_loses_writes_only_with_a_majority_and_the_report_names_its_journal(rig: &Rig) {
    let report = crash_example(Fail, rig, "mongodb/majority", 1);
    assert!(has_lost_writes(&report) && text(&report).contains("journal/WiredTigerLog"));
    crash_example(Pass, rig, "mongodb/w1", 1);
}

pub(crate) fn postgresql_survives_twenty_crashes(rig: &Rig) {
    run_expecting(Pass, rig, &example("postgresql/crashes"), &[]);
}

pub(crate) fn etcd_survives_a_crash_of_all_three_members(rig: &Rig) {
    assert_eq!(run_expecting(Pass, rig, &example("etcd/crash"), &[]).record.steps[0].chosen.nodes.len(), 3);
}

pub(crate) fn rounds_find_the_rare_loss_of_io_threads_in_one_run(rig: &Rig) {
    assert!(has_lost_writes(&run_expecting(Fail, rig, &example("valkey/io-threads"), &[])));
}
