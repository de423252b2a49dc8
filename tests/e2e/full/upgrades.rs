//! Upgrades of highly available clusters, and upgrades that are refused, interrupted, hit by power failures, or rolled back with their data.

use crate::cluster::SIZE;
use crate::evidence::Remove;
use crate::kernel_crashes::healthy;
use crate::rig::{Rig, command, eventually, timeout_flag, virsh};
use crate::upgrade::{OLD, create, kubectl, runs, there_and_back, upgrade};
use ktcw_engine::Reason;
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(180);

#[test]
fn three_controllers_are_upgraded_under_load_and_go_back() {
    there_and_back(SIZE);
}

#[test]
fn obstacles_are_listed_together_and_nothing_changes() {
    let rig = Rig::native("obstacles");
    let _guard = Remove(&rig);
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

#[test]
fn a_large_cluster_is_upgraded_although_the_command_dies_in_each_phase() {
    let rig = Rig::native("large");
    let _guard = Remove(&rig);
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
#[test]
fn a_single_node_upgrades_kubernetes_before_etcd() {
    let rig = Rig::native("single");
    let _guard = Remove(&rig);
    rig.up(&[&["--etcd", "1", "--workers", "1", "--addons", "none"][..], &OLD].concat()).exits(0);
    upgrade(&rig, &["--kubernetes", "1.37"]);
    runs(&rig, "1.37", "3.6");
    upgrade(&rig, &[]);
    runs(&rig, "1.37", "3.7");
    rig.run(&["upgrade", "--back", "--yes"]).exits(0);
    runs(&rig, "1.37", "3.6");
}

#[test]
fn mixed_versions_power_failures_and_a_rollback_lose_nothing() {
    let rig = Rig::native("mixed");
    let _guard = Remove(&rig);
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
    let (request, uid) = (command("sh", &["-c", request]).exits(0).out, &owner["metadata"]["uid"]);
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
