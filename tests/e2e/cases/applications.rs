//! Drills for applications: the table of the examples, and the reuse of a setup, and the control run.

use crate::support::application::Application;
use crate::support::examples::{copy_example, example, has_lost_writes, run_expecting};
use crate::support::image_archives::{save_image, save_image_of};
use crate::support::registry::Registry;
use crate::support::rig::{Rig, eventually, image_programs, step};
use ktcw_drill::run::options::HOLDING;
use ktcw_judge::report::text;
use ktcw_judge::verdict::DrillOutcome::{Fail, Pass};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

/// Runs a sweep one run at a time, which also tests that it can be resumed. Returns its cells.
fn sweep(rig: &Rig, out: &Path, words: &[&str], runs: u64) -> Vec<Value> {
    let mut result = Value::Null;
    for left in (0..runs).rev() {
        let ran =
            rig.run_json(&[&["drill", "sweep", "--yes", "--budget", "0s", "--out", &out.to_string_lossy()], words].concat());
        result = ran.json();
        assert_eq!(result["runs_left"], left, "{result}");
        assert_eq!(result["untested"], json!([]), "{result}");
        let has = |verdict: &str| result["cells"].as_array().expect("cells").iter().any(|cell| count(cell, verdict) > 0);
        ran.exits(match (has("fail"), left > 0 || has("invalid")) {
            (true, _) => 3,
            (false, true) => 4,
            (false, false) => 0,
        });
    }
    step(&result.to_string());
    result["cells"].as_array().expect("cells").clone()
}

fn count(cell: &Value, result: &str) -> usize {
    cell["runs"].as_array().expect("runs").iter().filter(|run| run["result"] == result).count()
}

fn loses_writes_only_if_fast(rig: &Rig, fast: &str, durable: &str) {
    assert!(has_lost_writes(&run_expecting(Fail, rig, &example(fast), &[])));
    // A wrong FAIL is often a rare one. Emulated runs take too long for that.
    for _ in 0..if rig.dilation() == 1 { 5 } else { 1 } {
        run_expecting(Pass, rig, &example(durable), &[]);
    }
}

/// Each call of the sweep does one run, and the file that it writes for the failure must repeat that.
pub(crate) fn a_sweep_is_continued_and_writes_a_file_for_its_failure(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let lossy = example("redis/everysec");
    let safe = example("redis/always");
    let cells = sweep(rig, place.path(), &[&lossy, &safe, "--faults", "power-off"], 2);
    assert_eq!((count(&cells[0], "fail"), count(&cells[1], "pass")), (1, 1), "{cells:?}");
    let report = run_expecting(Fail, rig, cells[0]["file"].as_str().expect("a drill file"), &[]);
    assert!(has_lost_writes(&report));
}

pub(crate) fn a_rollout_drops_requests_only_without_its_hook(rig: &Rig) {
    let reasons = run_expecting(Fail, rig, &example("rollout/abrupt"), &[]).judgement.reasons;
    assert!(matches!(&reasons[..], [only] if only.ends_with("[check: failures]")), "{reasons:?}");
    run_expecting(Pass, rig, &example("rollout/graceful"), &[]);
}

pub(crate) fn nats_loses_writes_only_with_its_default_settings(rig: &Rig) {
    loses_writes_only_if_fast(rig, "nats/default", "nats/always");
}

pub(crate) fn mongodb_loses_writes_only_with_a_majority(rig: &Rig) {
    loses_writes_only_if_fast(rig, "mongodb/majority", "mongodb/w1");
}

pub(crate) fn mongodb_fails_over_with_its_own_driver_and_loses_writes_only_without_a_majority(rig: &Rig) {
    assert!(has_lost_writes(&run_expecting(Fail, rig, &example("mongodb/replica-set-w1"), &[])));
    run_expecting(Pass, rig, &example("mongodb/replica-set-majority"), &[]);
}

pub(crate) fn postgresql_loses_writes_only_with_its_default_settings(rig: &Rig) {
    loses_writes_only_if_fast(rig, "postgresql/asynchronous", "postgresql/synchronous");
}

pub(crate) fn postgresql_has_equal_replicas_unless_the_standby_stops_replaying(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let healthy = example("postgresql/standby");
    let broken = directory.join("broken.toml");
    let report = run_expecting(Pass, rig, &healthy, &[]);
    assert!(report.judgement.checks.iter().any(|check| check.id.as_str() == "replicas"));

    let pause = "kubectl exec standby-0 -- psql --host 127.0.0.1 --command 'SELECT pg_wal_replay_pause()'";
    copy_example("postgresql/standby", &broken, |drill| format!("{drill}[[then]]\nat = '1 s'\ncommand = {pause:?}"));
    let reasons = run_expecting(Fail, rig, &broken.to_string_lossy(), &[]).judgement.reasons;
    assert!(matches!(&reasons[..], [only] if only.ends_with("[check: replicas]") && only.contains("standby-0")), "{reasons:?}");
}

pub(crate) fn postgresql_is_restored_only_from_a_dump_with_its_rows(rig: &Rig) {
    let complete = run_expecting(Pass, rig, &example("postgresql/backup"), &[]);
    let figures = complete.judgement.backup.expect("the figures of the backup");
    assert!(figures.later_writes_missing > Some(0), "the loss must cost the writes after the dump: {figures:?}");
    assert!(figures.restore_us.is_some() && figures.rto_us > figures.restore_us, "{figures:?}");

    let without_rows = run_expecting(Fail, rig, &example("postgresql/backup-without-rows"), &[]);
    assert_eq!(without_rows.judgement.deciding_ids(), ["lost"]);
}

pub(crate) fn a_control_run_follows_only_a_run_that_leaves_a_doubt(rig: &Rig) {
    const DRILL: &str = "name = 'web'\nsetup.manifests = ['web.yaml']\nrecovery.observe = '4 s'
        probe = [{ command = 'test ! -e broken', recover = '2 s' }]
        then = [{ at = '0 s', command = 'kubectl create configmap left; test ! -e defect || touch broken' }]
        check.command = 'rm -f broken; test ! -e lasting'";
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let write = |name: &str, text: &str| std::fs::write(directory.join(name), text).expect("written");
    let file = directory.join("web.toml").display().to_string();
    let has_control_run = |code| rig.run(&["drill", "run", &file, "--yes"]).exits(code).err.contains("control run: ");
    write("web.yaml", WEB);
    write("web.toml", DRILL);
    assert!(!has_control_run(0));

    step("the command breaks it, and the cluster stays as that run has left it");
    write("defect", "");
    assert!(has_control_run(3));
    rig.kubectl("get configmap left");
    assert!(rig.snapshots().iter().all(|snapshot| snapshot["snapshot"]["name"].as_str().expect("a name") != "failed-run"));
    rig.run(&["drill", "report"]).mentions("FAIL");

    step("it now fails without the command too");
    write("lasting", "");
    assert!(has_control_run(4));
    rig.run(&["drill", "report"]).mentions("the control run did not pass: without any fault");
}

/// Passes if the image `hello:2` runs.
const HELLO_DRILL: &str = "name = 'hello'\nsetup.command = 'kubectl run hello --image hello:2'\nrecovery.observe = '4 s'
    probe = [{ condition = 'Ready pod/hello' }]\nthen = [{ at = '0 s', command = 'true' }]";

pub(crate) fn an_image_that_the_base_snapshot_lacks_is_reloaded_only_once(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let file = directory.join("hello.toml");
    std::fs::write(&file, HELLO_DRILL).expect("written");
    rig.run(&["snapshot", "save", "before-drills"]).exits(0);
    let archive = save_image(directory, "hello:2", "amd64").display().to_string();
    rig.run(&["image", "load", &archive]).exits(0);
    let reloads = |flag: &str| {
        let ran = rig.run(&["drill", "run", "--yes", &file.to_string_lossy(), flag]).exits(0);
        ran.err.matches("again, because the snapshot is older").count()
    };
    assert_eq!(reloads("--repeat=2"), 1);
    assert_eq!(reloads("--fresh-setup"), 0);
    step("the same archive gets another name");
    rig.run(&["image", "load", &archive, "--name", "other:1"]).exits(0);
    assert_eq!(reloads("--repeat=2"), 1);
}

pub(crate) fn a_tag_that_is_pushed_again_repeats_the_setup(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let write = |name: &str, text: &str| {
        std::fs::write(directory.join(name), text).expect("written");
        directory.join(name).display().to_string()
    };
    let gateway = rig.plan()["network"]["gateway"].as_str().expect("an address").to_owned();
    let registry = Registry::start(directory, &gateway);
    let config = format!(
        "[registries]\n'docker.io'.mirrors = ['https://{gateway}:5000']
        '{gateway}:5000' = {{ ca = 'registry.pem', username = 'jane', password-file = '{}' }}",
        write("password", "sesame")
    );
    rig.run(&["up", "--no-golden", "--config", &write("cluster.toml", &config)]).exits(0);
    // The releases differ in the name of their program.
    let push = |release: &str| {
        std::fs::copy(Path::new(&image_programs()).join("pause"), directory.join(release)).expect("copied");
        registry.push(&save_image_of(&directory.join(release), directory, "hello:2", "amd64"));
    };
    let run = || {
        let is_reused =
            rig.run(&["drill", "run", "--yes", &write("tag.toml", HELLO_DRILL)]).exits(0).err.contains("setup: reusing");
        (is_reused, rig.kubectl("get pod hello -o jsonpath={.status.containerStatuses[0].imageID}"))
    };
    push("first");
    let (_, first) = run();
    assert_eq!(run(), (true, first.clone()));
    push("second");
    let (is_reused, second) = run();
    assert!(!is_reused && second != first, "{first}, then {second}");
}

pub(crate) fn a_partition_into_groups_lets_its_targets_reach_each_other(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let application = Application::new(rig, "groups", 3, "serve");
    let reached = directory.join("reached");
    for (together, expected) in [(true, "db-1\n"), (false, "")] {
        let fetch = "kubectl exec $pod -- sh -c 'busybox timeout 3 wget -qO /dev/null $DB_0_SERVICE_HOST'";
        let command = format!("for pod in db-1 db-2; do if {fetch}; then echo $pod; fi; done >{}", reached.display());
        let drill = format!(
            "fault = {{ type = 'partition', from = 'peers', together = {together} }}\nhold = '18 s'
            target.replicas = {{ of = 'app=db', numbers = [0, 1] }}\nprobe = [{{ http = 'http://db/' }}]
            then = [{{ at = '2 s', command = {command:?} }}]"
        );
        application.gets(Pass, &drill);
        assert_eq!(std::fs::read_to_string(&reached).expect("the command has run"), expected);
    }
}

const WEB: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  nodeName: worker-0
  volumes: [{name: data, emptyDir: {}}]
  containers:
    - name: web
      image: localhost/ktcw/pause:1.0
      command: [sh, -c, "if [ -e /data/index.html ]; then echo stale lock; exit 1; fi; echo hello >/data/index.html; exec httpd -f -p 8080 -h /data"]
      volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

const DRILL: &str = r#"
name = "web"
namespace = "shop"
fault = { type = "pause-pod" }
target = { pods = "app=web" }
hold = "6 s"
setup = { manifests = ["web.yaml"], command = "true" }
probe = [
  { http = "http://web/", contains = "hello" },
  { command = "curl --silent --fail $WEB_SERVICE_HOST:$WEB_SERVICE_PORT" },
  { condition = "Ready pod/web" },
]
then = [
  { at = "0 s", fault = { type = "slow", delay_ms = 20 }, target = { node = "worker-0" }, hold = "6 s" },
  { at = "1 s", fault = { type = "partition", from = "api" }, target = "all-workers", hold = "6 s" },
  { at = "4 s", command = "kubectl label --overwrite service web promoted=yes" },
]
"#;

pub(crate) fn a_web_service_is_set_up_once_and_judged_without_code(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let dir = place.path();
    let edited = |from: &str, to: &str| {
        std::fs::write(dir.join("web.toml"), DRILL.replace(from, to)).expect("written");
        dir.join("web.toml").display().to_string()
    };
    let snapshots =
        || rig.snapshots().iter().map(|row| row["snapshot"]["name"].as_str().expect("a name").to_owned()).collect::<Vec<_>>();
    std::fs::write(dir.join("web.yaml"), WEB).expect("written");
    rig.run(&["drill", "run", &edited("true", "echo no chart; exit 7")]).exits(1).mentions("no chart");
    rig.run(&["drill", "run", "--yes", &edited("app=web", "app=typo")]).exits(2).mentions("no running pod");
    let first = snapshots();

    step("overlapping faults and a command");
    let file = edited("", "");
    let junit = dir.join("junit.xml");
    let report = run_expecting(Fail, rig, &file, &["--gate", "max_gap=5 s", "--junit", &junit.to_string_lossy()]);
    assert_eq!((report.record.steps.len(), report.judgement.reasons.len()), (4, 2), "the condition does not notice the pause");
    assert!(std::fs::read_to_string(&junit).expect("a file").contains("<failure message=\"longest outage"));
    rig.run(&["drill", "run", &file]).exits(2).mentions("--yes");
    assert_eq!(rig.kubectl("-n shop get service web -o jsonpath={.metadata.labels.promoted}"), "yes", "nothing was discarded");
    assert_eq!(snapshots(), first);

    step("without a setup, and killed during the faults");
    rig.killed_at(&["drill", "run", &edited("setup =", "#")], "run the command at 4 s");
    let faults = || rig.on("worker-0", "nft list table inet ktcw_drill | grep drop; grep -s '^State:.T' /proc/*/status; true");
    assert!(faults().contains("drop") && faults().contains("stopped"));
    eventually("the nodes' timers repair", Duration::from_secs(120), || {
        faults().is_empty() && rig.run(&["fault", "repair"]).code == 0
    });
    rig.interrupted_at(&["drill", "run", &file], HOLDING);
    assert_eq!(faults(), "");

    step("without a setup, a drain spares a pod without a controller");
    let out = dir.join("sweep").display().to_string();
    let without_setup = edited("setup =", "#");
    rig.run(&["drill", "sweep", "--yes", &without_setup, "--faults", "drain", "--out", &out]).mentions("shop/web for good");
    assert_eq!(rig.kubectl("-n shop get pod web -o name").trim(), "pod/web");
    let named = |prefix: &str| snapshots().into_iter().filter(|name| name.starts_with(prefix)).collect::<Vec<_>>();
    let first = named("drill-");

    step("a changed manifest, and a pod that does not come back");
    std::fs::write(dir.join("web.yaml"), WEB.replace("stale lock", "damaged file")).expect("written");
    let report = run_expecting(Fail, rig, &edited("pause-pod", "kill-pod"), &["--gate", "recover=10 s"]);
    assert!(text(&report).contains("damaged file"));
    assert!(named("drill-") != first && named("drill-").len() == first.len());

    step("a drill saves the cluster before it goes back, but only if the user has changed it");
    let set_up_again = || rig.run(&["drill", "try", "--yes", "--fresh-setup", &edited("", "")]).exits(0);
    let earlier = named("your-work-");
    set_up_again();
    assert_eq!(named("your-work-"), earlier);
    rig.kubectl("create namespace mine");
    let tried = set_up_again();
    let saved = named("your-work-").into_iter().find(|name| !earlier.contains(name)).expect("a new snapshot");
    tried.mentions("namespaces mine").mentions(&saved);
    rig.run(&["snapshot", "restore", &saved]).exits(0);
    assert_eq!(rig.kubectl("get namespace mine -o name").trim(), "namespace/mine");
    set_up_again();
    assert_eq!(named("your-work-").len(), earlier.len() + 1, "that work is in a snapshot already");
}
