//! Upgrades and the way back, also if they are refused, interrupted or hit by power failures.

use crate::support::body::{self, Cause};
use crate::support::kernel_crashes::{Consoles, crashes_during, excuse, healthy};
use crate::support::rig::{ALL_ADDONS, Finished, Rig, command, curl, eventually, step, timeout_flag, virsh};
use jiff::Timestamp;
use ktcw_engine::Reason;
use ktcw_model::step::ClusterStep;
use ktcw_state::journal;
use serde_json::{Value, json};
use std::time::Duration;

/// The versions from which upgrades start.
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

pub(crate) fn three_controllers_are_upgraded_under_load_and_go_back() {
    let rig = Rig::native("upgrade");
    rig.up(&[&["--etcd", "3", "--workers", "2", ALL_ADDONS][..], &OLD].concat()).exits(0);
    a_cluster_is_upgraded_under_load_and_goes_back(&rig);
}

/// Upgrades the cluster while a web server answers requests, then restores the old versions.
pub(crate) fn a_cluster_is_upgraded_under_load_and_goes_back(rig: &Rig) {
    create(rig, WEB);
    rig.run(&["kubectl", "rollout", "status", "deployment/web", &timeout_flag(120)]).exits(0);
    let url = rig.run(&["open", "web"]).exits(0).out;
    let answers = || curl(10, &["--fail", url.trim()]).code == 0;
    eventually("the web server answers", Duration::from_secs(60), answers);
    runs(rig, "1.36", "3.6");

    let consoles = Consoles::of(rig);
    let crashes = consoles.crashes();
    // The snapshot comes first. It suspends all VMs, on a slow disk for longer than a request waits.
    let snapshot_is_saved =
        || journal::read(&rig.dir().join("journal.jsonl")).is_ok_and(|now| now.is_unfinished(&ClusterStep::Upgrade.into()));
    let attempt = || {
        std::thread::scope(|scope| {
            let upgrading = scope.spawn(|| upgrade_unless_crashed(rig, &["--kubernetes", "1.37", "--etcd-version", "3.7"]));
            let mut answered = 0;
            let mut failed_at = Vec::new();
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
    runs(rig, "1.37", "3.7");
    rig.refuses(&["upgrade", "--etcd-version", "3.6"], Reason::VersionSkew).exits(2).mentions("3.7").mentions("upgrade --back");

    rig.run(&["kubectl", "create", "configmap", "later"]).exits(0);
    rig.refuses(&["upgrade", "--back"], Reason::NeedsTerminal).exits(2);
    let back = rig.run(&["upgrade", "--back", "--yes"]).exits(0);
    step(&format!("{answered} requests were answered; --back took {:.1} s", back.took.as_secs_f64()));
    runs(rig, "1.36", "3.6");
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
    if ran.code != 0 {
        body::note_cause(Cause::of_exit("ktcw-vm upgrade", 0, ran.code));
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

const TIMEOUT: Duration = Duration::from_secs(180);

pub(crate) fn obstacles_are_listed_together_and_nothing_changes() {
    let rig = Rig::native("obstacles");
    let config = tempfile::NamedTempFile::new().expect("a file");
    let settings = "kubernetes = '1.36'
        apiserver.args.runtime-config = 'scheduling.k8s.io/v1alpha2=true'
        apiserver.args.feature-gates = 'GenericWorkload=true,GangScheduling=true'
        kubelet.args.feature-gates = 'SidecarContainers=true'";
    std::fs::write(&config, settings).expect("written");
    rig.up(&["--etcd", "1", "--workers", "0", "--config", &config.path().to_string_lossy()]).exits(0);
    let workload = json!({
        "apiVersion": "scheduling.k8s.io/v1alpha2", "kind": "Workload", "metadata": { "name": "training" },
        "spec": { "podGroupTemplates": [{ "name": "all", "schedulingPolicy": { "basic": {} } }] },
    });
    create(&rig, &workload.to_string());
    rig.on("controller-0", "fallocate --length $(($(df --output=avail --block-size=1M / | tail -n 1) - 900))M /filler");
    let before = rig.plan();

    let plan = rig.run_json(&["upgrade"]).exits(3).first_event();
    let obstacles: Vec<String> = plan["obstacles"].as_array().expect("obstacles").iter().map(Value::to_string).collect();
    // Each obstacle by its subject, and by where to remove it.
    for data in [
        ["/registry/workloads/default/training", "etcdctl del"],
        ["scheduling.k8s.io/v1alpha2 workloads", "--ignore-requests"],
        ["scheduling.k8s.io/v1alpha2", "up --config"],
        ["unrecognized feature gate: GangScheduling", "[apiserver]"],
        ["unrecognized feature gate: SidecarContainers", "[kubelet]"],
        ["controller-0", "--root-disk"],
    ] {
        assert!(obstacles.iter().any(|obstacle| data.iter().all(|part| obstacle.contains(part))), "{data:?}: {obstacles:#?}");
    }
    rig.refuses(&["upgrade", "--kubernetes", "1.38"], Reason::VersionSkew).exits(2).mentions("--kubernetes 1.37");
    rig.refuses(&["upgrade", "--kubernetes", "1.37.99"], Reason::Unavailable).exits(1).mentions("1.37.99");
    rig.refuses(&["up", "--kubernetes", "1.37"], Reason::InvalidSettings).exits(2).mentions("ktcw-vm upgrade");
    assert_eq!(rig.plan(), before);
    assert_eq!(rig.snapshots(), Vec::<Value>::new());
}

pub(crate) fn a_large_cluster_is_upgraded_although_the_command_dies_in_each_phase() {
    let rig = Rig::native("large");
    rig.up(&[&["--etcd", "5", "--workers", "3", "--addons", "none"][..], &OLD].concat()).exits(0);
    healthy(&rig);
    rig.killed_at(&["upgrade"], "restarting etcd");
    rig.refuses(&["node", "add"], Reason::Unfinished).exits(1).mentions("ktcw-vm upgrade");
    let snapshot = rig.snapshots()[0]["snapshot"]["name"].take();
    rig.refuses(&["snapshot", "delete", snapshot.as_str().expect("a name")], Reason::Unfinished).exits(1);
    assert!(rig.interrupted_at(&["upgrade"], "restarting kube-apiserver").contains("ktcw-vm upgrade --back"));
    rig.killed_at(&["upgrade"], "restarting kubelet");
    virsh(&["destroy", "large-worker-0"]).exits(0);
    upgrade(&rig, &[]);
    runs(&rig, "1.37", "3.7");
}

/// No other test runs the new Kubernetes with the old etcd, which `ktcw-vm versions` promises.
pub(crate) fn a_single_node_upgrades_kubernetes_before_etcd() {
    let rig = Rig::native("single");
    rig.up(&[&["--etcd", "1", "--workers", "1", "--addons", "none"][..], &OLD].concat()).exits(0);
    upgrade(&rig, &["--kubernetes", "1.37"]);
    runs(&rig, "1.37", "3.6");
    upgrade(&rig, &[]);
    runs(&rig, "1.37", "3.7");
    rig.run(&["upgrade", "--back", "--yes"]).exits(0);
    runs(&rig, "1.37", "3.6");
}

pub(crate) fn mixed_versions_power_failures_and_a_rollback_lose_nothing() {
    let rig = Rig::native("mixed");
    rig.up(&[&["--etcd", "3", "--workers", "1", "--addons", "none"][..], &OLD].concat()).exits(0);
    upgrade(&rig, &["--cut-power", "--stop-after", "4"]);
    old_controllers_delete_objects_of_a_new_kind(&rig);
    upgrade(&rig, &["--cut-power"]);
    runs(&rig, "1.37", "3.7");

    kubectl(&rig, &["create", "configmap", "later"]);
    rig.run(&["snapshot", "save", "new-data", "--etcd-only"]).exits(0);
    upgrade(&rig, &["--back", "--keep-data"]);
    rig.run(&["kubectl", "get", "configmap", "later"]).exits(0);
    rig.refuses(&["snapshot", "restore", "new-data"], Reason::Incompatible).exits(2).mentions("ktcw-vm upgrade");
    rig.run(&["node", "add"]).exits(0);
    runs(&rig, "1.36", "3.6");
}

/// Only 1.37 serves PodCertificateRequests. A controller manager of 1.36 must find them through its own API server.
fn old_controllers_delete_objects_of_a_new_kind(rig: &Rig) {
    let is_new = |node: &&str| rig.on(node, "grep Image= /etc/containers/systemd/kube-apiserver.container").contains("v1.37");
    let new = ["controller-0", "controller-1", "controller-2"].into_iter().find(is_new).expect("one upgraded node");
    rig.on(new, "systemctl stop kube-controller-manager");
    let owner = kubectl(rig, &["create", "configmap", "owner", "-o", "json"]).json();
    kubectl(rig, &["create", "namespace", "doomed"]);
    let request = "openssl req -new -newkey ed25519 -nodes -keyout /dev/null -subj / -outform DER | base64 --wrap=0";
    let request = command("sh", &["-c", request]).exits(0).out;
    let uid = &owner["metadata"]["uid"];
    let owners = json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid }]);
    for metadata in [json!({ "name": "owned", "ownerReferences": owners }), json!({ "name": "inside", "namespace": "doomed" })] {
        let object = json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest", "metadata": metadata,
            "spec": {
                "signerName": "example.org/signer", "podName": "pod", "podUID": uid, "serviceAccountName": "default",
                "serviceAccountUID": uid, "nodeName": "worker-0", "nodeUID": uid, "stubPKCS10Request": request,
            },
        });
        create(rig, &object.to_string());
    }
    let stored = || rig.run(&["etcdctl", "get", "--prefix", "--keys-only", "/registry/podcertificaterequests/"]).exits(0).out;
    assert_eq!(stored().split_whitespace().count(), 2);
    kubectl(rig, &["delete", "configmap/owner", "namespace/doomed", "--ignore-not-found", "--wait=false"]);
    eventually("both objects are deleted from etcd", TIMEOUT, || stored().trim().is_empty());
    kubectl(rig, &["wait", "--for=delete", "namespace/doomed", &timeout_flag(180)]);
    rig.on(new, "systemctl start kube-controller-manager");
}
