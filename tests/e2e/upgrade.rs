//! One upgrade and the way back, on a cluster of its own. `full::upgrades` has three controllers, obstacles and interruptions.

use crate::evidence::Remove;
use crate::kernel_crashes::{Consoles, crashes_during, excuse, healthy};
use crate::rig::{ALL_ADDONS, Finished, Rig, curl, eventually, step, timeout_flag};
use jiff::Timestamp;
use ktcw_engine::Reason;
use ktcw_model::step::ClusterStep;
use ktcw_state::journal;
use serde_json::{Value, json};
use std::time::Duration;

/// `setup/e2e.sh` builds these.
pub(crate) const OLD: [&str; 4] = ["--kubernetes", "1.36", "--etcd-version", "3.6"];

/// Two replicas, set up as for production: a budget keeps one running, and each serves until it has left the service.
const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 8
      containers:
        - name: web
          image: localhost/ktcw/pause:1.0
          command: [sh, -c, "echo hello >/www/index.html && exec httpd -f -p 8080 -h /www"]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 5}
          lifecycle: {preStop: {sleep: {seconds: 6}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

#[test]
fn a_cluster_is_upgraded_under_load_and_goes_back() {
    there_and_back(["--etcd", "1", "--workers", "2"]);
}

/// Upgrades a cluster of this size while a web server answers requests, then restores the old versions.
pub(crate) fn there_and_back(size: [&str; 4]) {
    let rig = Rig::native("upgrade");
    let _guard = Remove(&rig);
    rig.up(&[&size[..], &OLD, &[ALL_ADDONS]].concat()).exits(0);
    create(&rig, WEB);
    rig.run(&["kubectl", "rollout", "status", "deployment/web", &timeout_flag(120)]).exits(0);
    let url = rig.run(&["open", "web"]).exits(0).out;
    let answers = || curl(10, &["--fail", url.trim()]).code == 0;
    eventually("the web server answers", Duration::from_secs(60), answers);
    runs(&rig, "1.36", "3.6");

    let consoles = Consoles::of(&rig);
    let crashes = consoles.crashes();
    // The snapshot comes first. It suspends all VMs, on a slow disk for longer than a request waits.
    let snapshot_is_saved =
        || journal::read(&rig.dir().join("journal.jsonl")).is_ok_and(|now| now.is_unfinished(&ClusterStep::Upgrade.into()));
    let attempt = || {
        std::thread::scope(|scope| {
            let upgrading = scope.spawn(|| upgrade_unless_crashed(&rig, &["--kubernetes", "1.37", "--etcd-version", "3.7"]));
            let (mut answered, mut failed_at) = (0, Vec::new());
            while !upgrading.is_finished() {
                match (answered > 0 || snapshot_is_saved()).then(answers) {
                    Some(true) => answered += 1,
                    Some(false) => failed_at.push(Timestamp::now()),
                    None => {}
                }
                std::thread::sleep(Duration::from_millis(500));
            }
            upgrading.join().expect("the upgrade succeeds").map(|_| (answered, failed_at))
        })
    };
    let mut result = attempt();
    if consoles.crashes() > crashes && !result.as_ref().is_some_and(|(_, failed_at)| failed_at.is_empty()) {
        step("the test kernel crashed during the upgrade: going back for a second attempt");
        rig.run(&["upgrade", "--back", "--yes"]).exits(0);
        result = attempt();
    }
    let (answered, failed_at) = result.expect("the test kernel does not crash in both attempts");
    assert!(answered > 0 && failed_at.is_empty(), "{answered} requests were answered; others failed at {failed_at:?}");
    runs(&rig, "1.37", "3.7");
    rig.refuses(&["upgrade", "--etcd-version", "3.6"], Reason::VersionSkew).exits(2).mentions("3.7").mentions("upgrade --back");

    rig.run(&["kubectl", "create", "configmap", "later"]).exits(0);
    rig.refuses(&["upgrade", "--back"], Reason::NeedsTerminal).exits(2);
    let back = rig.run(&["upgrade", "--back", "--yes"]).exits(0);
    step(&format!("{answered} requests were answered; --back took {:.1} s", back.took.as_secs_f64()));
    runs(&rig, "1.36", "3.6");
    rig.run(&["kubectl", "get", "configmap", "later"]).exits(1).mentions("NotFound");
    rig.refuses(&["upgrade", "--back"], Reason::NotFound).exits(2);
}

pub(crate) struct Upgraded {
    pub seconds: f64,
    pub figures: Value,
}

/// Runs an upgrade that must succeed without losing a write.
#[track_caller]
pub(crate) fn upgrade(rig: &Rig, options: &[&str]) -> Upgraded {
    upgrade_unless_crashed(rig, options).expect("the test kernel does not crash")
}

/// Like `upgrade`, but returns `None` if the upgrade failed after a crash of the test kernel. A crash never excuses a lost write.
#[track_caller]
pub(crate) fn upgrade_unless_crashed(rig: &Rig, options: &[&str]) -> Option<Upgraded> {
    let (ran, crashes) = crashes_during(rig, || rig.run(&[&["upgrade", "--format", "json"], options].concat()));
    step(&rig.run(&["drill", "report", "last"]).out);
    let report: Value = ran.out.lines().nth(1).map(|line| serde_json::from_str(line).expect("JSON")).unwrap_or_default();
    if ran.code != 0 && !crashes.is_empty() && excuse(&report["judgement"], true).is_some() {
        step(&format!("the test kernel crashed at {crashes:?}, and the upgrade failed: {}", ran.err));
        return None;
    }
    assert_eq!(ran.code, 0, "{}\n{}", ran.err, ran.out.lines().last().unwrap_or_default());
    let figures = report["judgement"]["figures"].clone();
    assert_eq!((&figures["lost_acknowledged_writes"], &figures["checker"]), (&json!(0), &json!("pass")));
    assert!(figures["acked_writes"].as_u64() > Some(0) && report["record"]["upgrade"]["watch_events"][0].is_number());
    step(&format!("upgrade {} took {:.1} s", options.join(" "), ran.took.as_secs_f64()));
    Some(Upgraded { seconds: ran.took.as_secs_f64(), figures })
}

/// Asserts that the cluster is healthy, and that all containers on all nodes have these minor versions.
#[track_caller]
pub(crate) fn runs(rig: &Rig, kubernetes: &str, etcd: &str) {
    healthy(rig);
    let plan = rig.plan();
    let nodes: Vec<&str> = plan["nodes"].as_array().expect("nodes").iter().filter_map(|node| node["name"].as_str()).collect();
    let expected = [format!("/hyperkube:v{kubernetes}."), format!("/etcd:v{etcd}.")];
    for images in rig.on_each(&nodes, "podman ps --format '{{.Image}}'") {
        assert!(!images.is_empty() && images.lines().all(|image| expected.iter().any(|tag| image.contains(tag))), "{images}");
    }
    rig.run(&["kubectl", "version", "--client"]).exits(0).mentions(&format!("v{kubernetes}."));
    assert!(!rig.run(&["kubectl", "get", "nodes"]).exits(0).out.contains("SchedulingDisabled"));
}

#[track_caller]
pub(crate) fn create(rig: &Rig, manifest: &str) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, manifest).expect("written");
    kubectl(rig, &["create", "--validate=false", "-f", &file.path().to_string_lossy()]);
}

/// Runs kubectl, which must succeed, and repeats it if a connection was reset. An API server has a connection to etcd for each kind of
/// object. After a power failure of the member, it may find one of them dead only when a request uses it.
#[track_caller]
pub(crate) fn kubectl(rig: &Rig, args: &[&str]) -> Finished {
    let run = || rig.run(&[&["kubectl"], args].concat());
    let mut ran = run();
    eventually("kubectl gets no connection reset", Duration::from_secs(60), || {
        let reset = ran.code != 0 && ran.err.contains("connection reset");
        if reset {
            step(&format!("repeating kubectl: {}", ran.err.trim()));
            ran = run();
        }
        !reset
    });
    ran.exits(0)
}
