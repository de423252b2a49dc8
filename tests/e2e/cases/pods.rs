//! Basic features that users expect of any node: time zones, host ports, log collectors, host directories, a graceful shutdown.

use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, curl, eventually, timeout_flag};
use ktcw_engine::Reason;
use std::time::Duration;

/// How long a pod may take to start, or a worker's VM to come back.
const PATIENCE: Duration = Duration::from_secs(180);

pub(crate) fn a_cron_job_may_name_a_time_zone(cluster: &Rig) {
    apply(cluster, CRON_JOB);
    cluster.run(&["kubectl", "delete", "cronjob/noon"]).exits(0);
}

/// Tests a `hostPort`, a `hostPath` volume with a type check, and the symlinks that log collectors read, which must survive a
/// restart of the kubelet.
pub(crate) fn pods_have_host_ports_and_directories_and_log_collectors_find_them(cluster: &Rig) {
    cluster.on("worker-0", "mkdir -p /data && echo of the node >/data/index.html");
    apply(cluster, WEB);
    until_ready(cluster, "web");
    let address =
        cluster.run(&["kubectl", "get", "node", "worker-0", "-o", "jsonpath={.status.addresses[0].address}"]).exits(0).out;
    let page = format!("http://{address}:8088/");
    // The rules of a host port exist once the pod has its address; its server listens a moment later.
    eventually("the host port answers", Duration::from_secs(20), || curl(5, &[&page]).out == "of the node\n");
    let log = "cat /var/log/containers/web_default_c-*.log";
    assert!(cluster.on("worker-0", log).contains("web is up"), "a log collector finds the pod's log");
    cluster.on("worker-0", "systemctl restart kubelet");
    assert!(cluster.on("worker-0", log).contains("web is up"), "the links survive a restart of the kubelet");
    cluster.run(&["kubectl", "delete", "pod/web", "--grace-period=1"]).exits(0);
    healthy(cluster);
}

/// There is no NFS server, so this checks only that `mount.nfs` is installed and starts with NFS 4.1. With NFS 4.2,
/// nfs-ganesha 4.3 answers `READ_PLUS` without data, and Linux 6.12 then reads zeros.
pub(crate) fn workers_can_mount_nfs(cluster: &Rig) {
    // `mount.nfs` finally falls back to NFS 3, which starts services that listen on ports. Stop them again.
    let mount = cluster.on(
        "worker-0",
        "mount.nfs -v -o retry=0 127.0.0.1:/volume /mnt 2>&1; systemctl stop rpc-statd rpcbind.socket rpcbind 2>&1",
    );
    assert!(mount.contains("vers=4,minorversion=1") && mount.contains("Connection refused"), "{mount}");
}

/// A pod without a controller gets its preStop hook and its grace period, and runs again when the worker is back.
pub(crate) fn a_worker_stops_after_its_pods(cluster: &Rig) {
    apply(cluster, SLOW);
    until_ready(cluster, "slow");
    let uid = || cluster.run(&["kubectl", "get", "pod", "slow", "-o", "jsonpath={.metadata.uid}"]).exits(0).out;
    let before = uid();
    cluster.run(&["stop", "--node", "worker-0"]).exits(0).mentions("default/slow");
    cluster.run(&["start", "--node", "worker-0"]).exits(0);
    // `start` does not wait for the user's pods.
    let log = || cluster.on("worker-0", "cat /var/slow/log");
    eventually("the pod starts again", PATIENCE, || log().matches("started").count() > 1);
    assert_eq!(log(), "started\nhook\nclean\nstarted");
    until_ready(cluster, "slow");
    assert_eq!(uid(), before, "it is the same pod");
    cluster.run(&["kubectl", "delete", "pod/slow", "--grace-period=1"]).exits(0);
    healthy(cluster);
}

/// A claim gets a volume on the worker of its pod. `application` tests that volumes survive restarts and restores.
pub(crate) fn a_claim_gets_a_volume_that_is_deleted_with_it(cluster: &Rig) {
    apply(cluster, CLAIM);
    until_ready(cluster, "db");
    let read = || cluster.run(&["kubectl", "exec", "db", "--", "cat", "/data/log"]).exits(0).out;
    assert_eq!(read(), "started\n");
    let node = cluster.run(&["kubectl", "get", "pod", "db", "-o", "jsonpath={.spec.nodeName}"]).exits(0).out;
    cluster.refuses(&["node", "remove", &node, "--yes"], Reason::WouldLoseData).exits(1).mentions("default/data");
    cluster.run(&["kubectl", "delete", "pod/db", "pvc/data", "--grace-period=1"]).exits(0);
    eventually("the volume is deleted", Duration::from_secs(60), || {
        cluster.run(&["kubectl", "get", "pv", "-o", "name"]).exits(0).out.is_empty()
    });
    assert_eq!(cluster.on(&node, "ls /var/lib/volumes"), "lost+found");
    healthy(cluster);
}

/// Ctrl-C ends the wait here. The simulated cluster of the crash tests shows that the timeout has the same effect.
pub(crate) fn a_blocked_drain_names_the_budget_and_is_undone(cluster: &Rig) {
    let kubectl = |words: &[&str]| cluster.run(&[&["kubectl", "-n", "kube-system"], words].concat()).exits(0).out;
    kubectl(&["create", "pdb", "keep-dns", "--selector=k8s-app=kube-dns", "--min-available=2"]);
    let node = kubectl(&["get", "pods", "-l", "k8s-app=kube-dns", "-o", "jsonpath={.items[0].spec.nodeName}"]);
    let plan = cluster.plan();
    let output = cluster.interrupted_at(&["node", "remove", &node, "--yes"], "budget keep-dns");
    assert!(output.contains("kubectl get pdb"), "{output}");
    assert_eq!(kubectl(&["get", "node", &node, "-o", "jsonpath={.spec.unschedulable}"]), "");
    assert!(cluster.plan() == plan, "the plan has changed");
}

fn until_ready(rig: &Rig, pod: &str) {
    let timeout = timeout_flag(PATIENCE.as_secs());
    rig.run(&["kubectl", "wait", "--for=condition=Ready", &format!("pod/{pod}"), &timeout]).exits(0);
}

/// Applies a manifest after replacing `IMAGE` with the image of the witness pods.
fn apply(rig: &Rig, manifest: &str) {
    let image = "jsonpath={.spec.template.spec.containers[0].image}";
    let image = rig.run(&["kubectl", "-n", "ktcw-system", "get", "ds", "witness", "-o", image]).exits(0).out;
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), manifest.replace("IMAGE", &image)).expect("written");
    rig.run(&["kubectl", "apply", "-f", &file.path().display().to_string()]).exits(0);
}

const CRON_JOB: &str = r#"
apiVersion: batch/v1
kind: CronJob
metadata: {name: noon}
spec:
  schedule: "0 12 * * *"
  timeZone: Europe/Berlin
  jobTemplate:
    spec:
      template:
        spec: {restartPolicy: Never, containers: [{name: c, image: "IMAGE", command: ["true"]}]}
"#;

const WEB: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  nodeName: worker-0
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, hostPath: {path: /data, type: Directory}}]
  containers:
    - name: c
      image: "IMAGE"
      command: [sh, -c, "echo web is up; exec httpd -f -p 8080 -h /data"]
      ports: [{containerPort: 8080, hostPort: 8088}]
      volumeMounts: [{name: data, mountPath: /data}]
"#;

const CLAIM: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
    - name: c
      image: "IMAGE"
      command: [sh, -c, "echo started >>/data/log; exec sleep 86400"]
      volumeMounts: [{name: data, mountPath: /data}]
"#;

const SLOW: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: slow}
spec:
  nodeName: worker-0
  terminationGracePeriodSeconds: 60
  volumes: [{name: data, hostPath: {path: /var/slow, type: DirectoryOrCreate}}]
  containers:
    - name: c
      image: "IMAGE"
      command:
        - sh
        - -c
        - |
          echo started >>/data/log
          trap 'sleep 5; echo clean >>/data/log; exit 0' TERM
          while true; do sleep 1; done
      lifecycle: {preStop: {exec: {command: [sh, -c, "echo hook >>/data/log"]}}}
      volumeMounts: [{name: data, mountPath: /data}]
"#;
