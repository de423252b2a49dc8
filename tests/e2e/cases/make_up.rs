//! What every user without KVM gets: three controllers and two workers under time dilation, with the image's own kernel.
//! `front-door.sh` creates the cluster with `make up`, runs this test, and deletes the cluster with `make down`.

use crate::support::clocks::clocks_are_right;
use crate::support::drill_runs::{in_figures, passing_report};
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, eventually, step, timeout_flag, virsh};
use crate::support::writer::{get, put};
use std::time::Duration;

/// A web server that serves a file from its volume, and appends a line to it at each start.
const APPLICATION: &str = r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: web}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: web}}
    - {name: built-in, image: {reference: "localhost/ktcw/pause:1.0", pullPolicy: Never}}
  containers:
    - name: web
      image: localhost/ktcw/pause:1.0
      command: [sh, -c, "echo started >>/data/index.html; busybox sync; exec httpd -f -p 8080 -h /data"]
      volumeMounts: [{name: data, mountPath: /data}, {name: built-in, mountPath: /image}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

pub(crate) fn the_default_cluster_is_restored_drilled_and_deleted() {
    let rig = &Rig::emulated("ktcw");
    a_restore_discards_a_write_and_corrects_the_clocks(rig);
    a_killed_leader_is_replaced_in_cluster_time(rig);
    healthy(rig);
    a_pod_behind_a_service_keeps_its_volume_after_a_power_cut(rig);
}

fn a_restore_discards_a_write_and_corrects_the_clocks(rig: &Rig) {
    assert!(rig.dilation() > 1 && rig.plan()["resolved"]["kernel"].is_null());
    put(rig, "after-the-snapshot", "written");
    let restored = rig.run(&["snapshot", "restore", "golden"]).exits(0);
    step(&format!("restored and verified in {:.0} s", restored.took.as_secs_f64()));
    assert_eq!(get(rig, "after-the-snapshot"), "");
    clocks_are_right(rig, &rig.nodes());
}

fn a_killed_leader_is_replaced_in_cluster_time(rig: &Rig) {
    assert_eq!(rig.status()["time_dilation"], rig.dilation());
    let report = passing_report(rig, "leader-kill", &[]);
    let figures = &report["judgement"]["figures"];
    step(&in_figures("leader-kill", figures));
    assert_eq!(report["record"]["environment"]["time_dilation"], rig.dilation());
    // The election timeout is one second, so this fails if the VMs' clocks are faster than the report assumes.
    let election_us = figures["time_to_new_leader_us"].as_u64().expect("an election");
    assert!(election_us > 500_000, "{figures}");
}

fn a_pod_behind_a_service_keeps_its_volume_after_a_power_cut(rig: &Rig) {
    let kubectl = |words: &[&str]| rig.run(&[&["kubectl"], words].concat()).exits(0).out;
    rig.apply(APPLICATION);
    kubectl(&["wait", "--for=condition=Ready", "pod/web", &timeout_flag(90)]);
    let server = kubectl(&["get", "pod/web", "-o", "jsonpath={.spec.nodeName}"]);
    let client = if server == "worker-0" { "worker-1" } else { "worker-0" };
    let address = kubectl(&["get", "service/web", "-o", "jsonpath={.spec.clusterIP}"]);
    let starts =
        || rig.run(&["ssh", client, "--", &format!("curl --silent --max-time 2 {address}")]).out.matches("started").count();
    eventually("the Service answers", Duration::from_secs(30), || starts() == 1);
    assert_eq!(rig.kubectl("get nodes -o jsonpath={.items[*].spec.podCIDR}"), "10.244.101.0/24 10.244.102.0/24");
    rig.on(&server, "grep tracefs /proc/mounts && iscsiadm --version && crictl ps --name web --quiet | grep .");
    rig.on(client, "echo iscsi_tcp >/etc/modules-load.d/storage.conf && sync");
    rig.kubectl("-n kube-system scale deployment/coredns --replicas=1");

    step(&format!("{server} loses power"));
    virsh(&["destroy", &format!("ktcw-{server}")]).exits(0);
    assert_eq!(rig.on(client, &format!("curl --silent --max-time 2 {address} || true")), "", "the server is off");
    rig.run(&["start"]).exits(0);
    eventually("the volume has both starts", Duration::from_secs(90), || starts() == 2);
    assert_eq!(rig.kubectl("-n kube-system get deployment/coredns -o jsonpath={.spec.replicas}"), "1", "the user's change stays");
    eventually("a controller reaches the ClusterIP", Duration::from_secs(60), || {
        rig.run(&["ssh", "controller-0", "--", &format!("curl --silent --max-time 2 {address}")]).out.contains("started")
    });

    step(&format!("{client} reboots, and corrects its clock without the host"));
    let boot_id = || rig.run(&["ssh", client, "--", "cat /proc/sys/kernel/random/boot_id"]);
    let before = boot_id().exits(0).out;
    virsh(&["reset", &format!("ktcw-{client}")]).exits(0);
    eventually("it has rebooted", Duration::from_secs(90), || {
        let now = boot_id();
        now.code == 0 && now.out != before
    });
    clocks_are_right(rig, &rig.nodes());
    assert_eq!(rig.on(client, "swapon --show=name --noheadings"), "/dev/zram0");
    rig.on(client, "grep iscsi_tcp /proc/modules");
}
