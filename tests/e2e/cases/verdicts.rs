//! Ways to a wrong verdict that only real pods can show, each beside its healthy twin. `ktcw_simulation::simulation` has many more.

use crate::support::application::Application;
use crate::support::rig::{PROGRAM, Rig, command, timeout_flag};
use ktcw_judge::verdict::DrillOutcome::{Fail, Invalid, Pass};
use serde_json::json;

const KILL_REPLICA: &str = "fault = { type = 'kill-pod' }\ntarget = { pod = 'db-1' }\nhold = '1 s'";
const CLIENT: &str = "load = { interval_ms = 100 }\n[client]\ncommand = 'python3 client.py'\nsettle = '4 s'";

pub(crate) fn a_replica_that_returns_empty_fails(rig: &Rig) {
    let drill = format!("{KILL_REPLICA}\n{CLIENT}");
    let script = |replicates: &str| {
        let copy = "wget -qO /data/new $DB_0_SERVICE_HOST/values && busybox mv /data/new /data/values";
        format!(
            "busybox ln -s /data/values; [ $HOSTNAME = db-0 ] && serve; echo >/data/values; while {replicates}; do {copy}; sleep 1; done & serve"
        )
    };
    let report = Application::new(rig, "empty", 2, &script("! again")).gets(Fail, &drill);
    assert!(report.judgement.data.is_some_and(|data| data.lost.is_empty() && !data.intermittent.is_empty()));
    Application::new(rig, "catches-up", 2, &script("true")).gets(Pass, &drill);
}

pub(crate) fn a_new_redirect_a_broken_destination_and_a_slow_start_each_fail(rig: &Rig) {
    const DRILL: &str = "fault = { type = 'kill-pod' }\ntarget = { pod = 'db-0' }\nhold = '14 s'\nprobe = [
        { name = 'install', http = 'http://db/shop', recover = '16 s' },
        { name = 'login', http = 'http://db/app', recover = '16 s' },
        { name = 'slow', http = 'http://db/', recover = '4 s' }]";
    let healthy = "mkdir app; echo goods >shop; echo login >app/index.html; serve";
    let broken = format!("if again; then sleep 8; mkdir app shop; echo install >shop/index.html; serve; fi; {healthy}");
    let report = Application::new(rig, "redirects", 1, &broken).gets(Fail, DRILL);
    let seen = &report.judgement.reasons;
    assert!(seen.len() == 3 && seen[0].contains("leads to db:80/shop/") && seen[1].contains("404") && seen[2].contains("≤ 4"));
    Application::new(rig, "no-redirects", 1, healthy).gets(Pass, &DRILL.replace("14 s", "1 s"));
}

pub(crate) fn a_partition_must_come_between_the_replicas(rig: &Rig) {
    const DRILL: &str = "fault = { type = 'partition', from = 'peers' }\ntarget = { node-of = 'app=db' }\nhold = '2 s'\nprobe = [{ http = 'http://db/' }]";
    let terms = json!([{ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["worker-0"] }] }]);
    let affinity =
        json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } });
    let together = Application::placed(rig, "together", 2, "serve", affinity);
    assert!(together.gets(Invalid, DRILL).judgement.reasons[0].contains("replicas of StatefulSet/db are on worker-0"));
    Application::new(rig, "apart", 2, "serve").gets(Pass, DRILL);
}

pub(crate) fn repeated_kills_do_not_meet_the_back_off(rig: &Rig) {
    let application = Application::new(rig, "repeat", 1, "serve");
    let drill = "fault = { type = 'kill-pod' }\ntarget = { pods = 'app=db' }\nhold = '1 s'\nprobe = [{ http = 'http://db/', max_gap = '7 s' }]";
    let runs = rig.run_json(&["drill", "run", &application.file(drill), "--repeat", "3"]).exits(0).json();
    assert_eq!(runs["series"][0]["passed"], 3, "{runs}");
    let last = rig.run_json(&["drill", "report"]).exits(0).json();
    assert!(last["record"]["application"]["back_off_reset"][0].is_string());
}

pub(crate) fn the_port_of_the_api_a_finished_job_and_a_set_in_a_selector_do_no_harm(rig: &Rig) {
    let application = Application::new(rig, "harmless", 1, "httpd -p 6443 -h /tmp/www; serve");
    let pod = json!({ "restartPolicy": "Never", "containers": [{ "name": "job", "image": "localhost/ktcw/pause:1.0", "command": ["sh", "-c", ":"] }] });
    let metadata = json!({ "name": "job", "namespace": application.namespace });
    let template = json!({ "metadata": { "labels": { "app": "db" } }, "spec": pod });
    rig.apply(
        &json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": { "template": template } }).to_string(),
    );
    application.kubectl(&format!("wait --for=condition=Complete job/job {}", timeout_flag(60)));
    let drill = r#"fault = { type = 'partition', from = 'api' }
        target = { node-of = 'app in (db, web)' }
        hold = '7 s'
        probe = [{ http = 'http://db-0:6443/', max_gap = '4 s' }, { condition = "Ready pods -l 'app in (db, web)'", timeout = '4 s' }]"#;
    application.gets(Pass, drill);
}

/// For 30 s after its restart, the controller's kube-proxy keeps its old rules, which lead to the address of the deleted pod.
pub(crate) fn stale_rules_on_the_controller_do_not_fail_an_application(rig: &Rig) {
    let drill = format!(
        "fault = {{ type = 'delete-pod' }}\ntarget.pod = 'db-0'\nhold = '1 s'\nprobe = [{{ http = 'http://db/', recover = '20 s' }}]
        then = [{{ at = '0 s', command = '{PROGRAM} -c {} ssh controller-0 -- systemctl restart kube-proxy' }}]",
        rig.cluster
    );
    let until_it_is_back = format!("recovery = {{ observe = '45 s' }}\n{drill}");
    let report = Application::with_claims(rig, "stale-rules", 1, "serve").gets(Pass, &until_it_is_back);
    assert_eq!(json!(report.judgement.availability[0])["after"]["failures"], 0);
    assert!(report.record.application.is_some_and(|seen| seen.disconnected.len() >= 2), "to the worker, and back");
    Application::with_claims(rig, "stale-and-broken", 1, "again && rm index.html; serve").gets(Fail, &drill);
}

pub(crate) fn a_sweep_without_a_setup_tests_what_is_installed_now(rig: &Rig) {
    let application = Application::new(rig, "sweep", 1, "again && [ -e /data/broken ] && rm index.html; serve");
    let file = application.file(&format!(
        "{KILL_REPLICA}\nprobe = [{{ command = 'curl -fs $DB_SERVICE_HOST:$DB_SERVICE_PORT # sesame', recover = '6 s' }}]"
    ));
    let [out, junit, bundle] =
        ["out", "junit.xml", "bundle.tar.gz"].map(|name| application.directory.path().join(name).display().to_string());
    let sweep =
        || rig.run_json(&["drill", "sweep", &file, "--faults", "kill-pod,partition-peers", "--out", &out, "--junit", &junit]);
    let cells = &sweep().exits(0).json()["cells"];
    assert!(cells[0]["runs"][0]["result"] == "pass" && cells[1]["not_applicable"].is_string(), "{cells}");

    // No object of the API shows this change.
    rig.run(&["kubectl", "-n", &application.namespace, "exec", "db-0", "--", "sh", "-c", "echo later work >/data/broken"])
        .exits(0);
    let cells = &sweep().exits(3).json()["cells"];
    assert_eq!(application.kubectl("exec db-0 -- cat /data/broken").trim(), "later work");
    let repetition = std::fs::read_to_string(cells[0]["file"].as_str().expect("a file")).expect("readable");
    assert!(repetition.contains(&format!("seed = {}", cells[0]["runs"][0]["seed"])) && repetition.contains("pod = \"db-0\""));

    rig.run(&["support", "bundle", &bundle]).exits(0);
    let bundled = command("tar", &["--extract", "--to-stdout", "--file", &bundle]).exits(0).out;
    let cases = std::fs::read_to_string(&junit).expect("a file");
    assert!(bundled.contains("verdict-kill-pod") && cases.contains("<failure") && !(bundled + &cases).contains("sesame"));
}

pub(crate) fn shrink_drops_the_step_that_a_failure_does_not_need(rig: &Rig) {
    let application = Application::new(rig, "shrink", 1, "again && rm index.html; serve");
    let file = application.file(
        "fault.type = 'kill-pod'\ntarget.pod = 'db-0'\nhold = '1 s'\nprobe = [{ http = 'http://db/', recover = '6 s' }]
        then = [{ at = '2 s', fault = { type = 'slow', delay_ms = 5 }, target = 'all-workers', hold = '1 s' }]",
    );
    let out = application.directory.path().join("shrunk.toml").display().to_string();
    let words = ["drill", "shrink", &file, "--yes", "--runs", "1", "--out", &out];
    // Rejecting all smaller drills would take eight runs each, so the test ends with the first improvement.
    let smallest = || std::fs::read_to_string(&out);
    rig.interrupted_when(&words, "the delay is dropped", |_| smallest().is_ok_and(|drill| !drill.contains("delay_ms")));
    assert!(smallest().expect("Ctrl-C keeps the result").contains("kill-pod"));
}

pub(crate) fn exec_reaches_a_service_by_its_name(rig: &Rig) {
    let exec = |url: &str| rig.run(&["drill", "exec", "-n", "ktcw-system", "--", "curl", "--silent", "--fail", url]);
    exec("http://witness/").exits(0).mentions("worker-");
    // curl's exit code for an unknown name.
    exec("http://no-such-service/").exits(6);
}
