//! Drills for applications: the table of the examples, every fault, the setup's snapshot, and the repair after a crash.

use crate::evidence::Remove;
use crate::examples::{example, has_lost_writes, valid_run};
use crate::rig::{Rig, eventually, step};
use ktcw_drill::run::options::HOLDING;
use ktcw_drill::verdict::DrillOutcome;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// Gives the test a cluster with one controller, and an empty directory.
pub(super) fn on_a_new_cluster(workers: u8, test: impl FnOnce(&Rig, &Path)) {
    let rig = Rig::native("apps");
    let _guard = Remove(&rig);
    rig.up(&["--etcd", "1", "--workers", &workers.to_string()]).exits(0);
    test(&rig, tempfile::tempdir().expect("a directory").path());
}

/// Runs a sweep one run at a time, which also tests that it can be resumed. Returns its cells.
fn sweep(rig: &Rig, out: &Path, words: &[&str], runs: u64) -> Vec<Value> {
    let mut result = Value::Null;
    for left in (0..runs).rev() {
        result = rig
            .run_json(&[&["drill", "sweep", "--yes", "--budget", "0s", "--out", &out.to_string_lossy()], words].concat())
            .json();
        assert_eq!(result["runs_left"], left, "{result}");
    }
    step(&result.to_string());
    result["cells"].as_array().expect("cells").clone()
}

fn count(cell: &Value, result: &str) -> usize {
    cell["runs"].as_array().expect("runs").iter().filter(|run| run["result"] == result).count()
}

#[test]
fn only_a_power_cut_tells_the_settings_of_redis_apart() {
    on_a_new_cluster(2, |rig, out| {
        let words = [&example("redis/everysec"), &example("redis/always"), "--faults", "kill-pod,power-off", "--runs", "3"];
        for cell in sweep(rig, out, &words, 12) {
            if cell["drill"] == "redis-everysec" && cell["fault"] == "power-off" {
                assert!(count(&cell, "fail") >= 2, "{cell}");
                valid_run(rig, cell["file"].as_str().expect("a drill file"), &[]);
            } else {
                assert_eq!(count(&cell, "pass"), 3, "{cell}");
            }
        }
    });
}

#[test]
fn nats_and_postgresql_lose_writes_only_with_their_default_settings() {
    on_a_new_cluster(2, |rig, _| {
        for (fast, durable) in [("nats/default", "nats/always"), ("postgresql/asynchronous", "postgresql/synchronous")] {
            assert!(has_lost_writes(&valid_run(rig, &example(fast), &[])));
            // A wrong FAIL is often a rare one. Emulated runs take too long for that.
            for _ in 0..if rig.dilation() == 1 { 5 } else { 1 } {
                assert_eq!(valid_run(rig, &example(durable), &[]).judgement.result, DrillOutcome::Pass);
            }
        }
    });
}

#[test]
fn every_fault_of_a_sweep_is_proven_and_repaired() {
    on_a_new_cluster(2, |rig, out| {
        for cell in sweep(rig, out, &[&example("redis/always")], 12) {
            // A single replica has no peer.
            assert_eq!(
                count(&cell, "pass"),
                usize::from(cell["fault"] != "partition-peers" && cell["fault"] != "isolate"),
                "{cell}"
            );
        }
    });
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

#[test]
fn a_web_service_is_set_up_once_and_judged_without_code() {
    on_a_new_cluster(2, |rig, dir| {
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
        let (file, junit) = (edited("", ""), dir.join("junit.xml"));
        let report = valid_run(rig, &file, &["--gate", "max_gap=5 s", "--junit", &junit.to_string_lossy()]);
        assert_eq!(
            (report.record.steps.len(), report.judgement.reasons.len()),
            (4, 2),
            "the condition does not notice the pause"
        );
        assert!(std::fs::read_to_string(&junit).expect("a file").contains("<failure message=\"gap (longest gap"));
        rig.run(&["drill", "run", &file]).exits(2).mentions("--yes");
        assert_eq!(
            rig.kubectl("-n shop get service web -o jsonpath={.metadata.labels.promoted}"),
            "yes",
            "nothing was discarded"
        );
        assert_eq!(snapshots(), first);

        step("without a setup, and killed during the faults");
        rig.killed_at(&["drill", "run", &edited("setup =", "#")], "run the command at 4 s");
        let faults = || {
            rig.on(
                "worker-0",
                "nft list table inet ktcw_drill | grep drop; grep -r --include cgroup.freeze 1 /sys/fs/cgroup; true",
            )
        };
        assert!(faults().contains("drop") && faults().contains("freeze"));
        eventually("the nodes' timers repair", Duration::from_secs(120), || {
            faults().is_empty() && rig.run(&["drill", "repair"]).code == 0
        });
        rig.interrupted_at(&["drill", "run", &file], HOLDING);
        assert_eq!(faults(), "");

        step("without a setup, a drain spares a pod without a controller");
        let cells = sweep(rig, &dir.join("sweep"), &[&file, "--faults", "drain", "--junit", &junit.to_string_lossy()], 1);
        assert!(std::fs::read_to_string(&junit).expect("a file").contains("<error message=\"1 invalid"));
        assert!(cells[0]["runs"][0]["reasons"].to_string().contains("shop/web for good"), "{cells:?}");
        let first = snapshots();

        step("a changed manifest, and a pod that does not come back");
        std::fs::write(dir.join("web.yaml"), WEB.replace("stale lock", "damaged file")).expect("written");
        let report = valid_run(rig, &edited("pause-pod", "kill-pod"), &["--gate", "recover=10 s"]);
        assert!(
            report.judgement.result == DrillOutcome::Fail && ktcw_drill::report::text(&report, false).contains("damaged file")
        );
        assert!(snapshots() != first && snapshots().len() == first.len());
    });
}
