//! The cluster recovers from a power failure, from lost etcd data and from a killed `snapshot save`.

use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, eventually, step, virsh};
use crate::support::writer::{all_kept, get, put, there, written_while};
use ktcw_engine::Reason;
use ktcw_model::step::ClusterStep;
use std::time::Duration;

/// The host loses power while a client writes.
pub(crate) fn a_power_failure_of_all_vms_loses_no_acknowledged_write(cluster: &Rig) {
    let ((), acknowledged) = written_while(cluster, "acked-", 0, || {
        // Each write starts the program, so on a busy host ten writes take a while.
        eventually("ten writes", Duration::from_secs(120), || there(cluster, "acked-").len() >= 10);
        cluster.lose_the_host();
    });
    let started = cluster.run(&["start"]).exits(0);
    step(&format!("started and verified in {:.1} s", started.took.as_secs_f64()));
    all_kept(cluster, "acked-", &acknowledged);
    cluster.run(&["etcdctl", "del", "acked-", "--prefix"]).exits(0);
    healthy(cluster);
}

/// etcd's own snapshots can be restored even when members have lost their data.
pub(crate) fn a_snapshot_of_etcd_is_restored_into_members_without_data(cluster: &Rig) {
    put(cluster, "store", "kept");
    let saved = cluster.run_json(&["snapshot", "save", "store", "--etcd-only", "-m", "by etcd"]).exits(0).json();
    assert!(saved["etcd_snapshot"]["revision"].as_i64() > Some(0), "{saved}");
    assert!(cluster.snapshots().iter().any(|row| row["etcd_snapshot"] == saved["etcd_snapshot"]), "{saved} is listed");
    cluster.run(&["snapshot", "list"]).exits(0).mentions("by etcd");
    cluster.refuses(&["snapshot", "save", "store"], Reason::AlreadyExists).exits(2);
    cluster.refuses(&["snapshot", "fork", "store", "--as", "lab3"], Reason::Incompatible).exits(2);
    put(cluster, "store", "written after");
    cluster.on(cluster.controllers().last().expect("a controller"), "systemctl stop etcd && rm -rf /var/lib/etcd/data");
    let file = cluster.dir().join("etcd-snapshots/store.db");
    let whole = std::fs::read(&file).expect("the etcd snapshot");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&file.metadata().expect("its metadata")) & 0o777, 0o600);
    let mut broken = whole.clone();
    broken[700] ^= 1;
    std::fs::write(&file, broken).expect("written");
    let journal = cluster.journal();
    cluster.refuses(&["snapshot", "restore", "store"], Reason::Damaged).exits(1);
    assert!(cluster.journal() == journal, "the refused restore has begun a step");
    std::fs::write(&file, whole).expect("put back");
    let restored = cluster.run(&["snapshot", "restore", "store"]).exits(0);
    step(&format!("etcd restored and verified in {:.1} s", restored.took.as_secs_f64()));
    assert_eq!(get(cluster, "store"), "kept");
    cluster.run(&["snapshot", "delete", "store"]).exits(0);
    assert!(!file.exists());
    cluster.run(&["etcdctl", "del", "store"]).exits(0);
    healthy(cluster);
}

/// Killing the program while it saves the VMs leaves them paused. The snapshot is listed as incomplete until the next save
/// deletes it.
pub(crate) fn a_killed_save_leaves_the_vms_paused_and_no_snapshot(cluster: &Rig) {
    healthy(cluster);
    let list = || cluster.snapshots().iter().map(|one| one["snapshot"]["name"].to_string()).collect::<Vec<_>>();
    let before = list();
    cluster.killed_in(&["snapshot", "save", "half"], ClusterStep::CaptureSnapshot);
    // libvirt completes the jobs that it has already started.
    eventually("no VM is busy", Duration::from_secs(60), || {
        cluster.nodes().iter().all(|node| virsh(&["domjobinfo", &cluster.domain(node)]).out.contains("None"))
    });
    assert_eq!(cluster.status()["vms"], "paused");
    cluster.run(&["status"]).exits(0).mentions("ktcw-vm resume");
    cluster.refuses(&["snapshot", "save", "more"], Reason::NotRunning).exits(1).mentions("ktcw-vm resume");
    let half = cluster.snapshots().into_iter().find(|row| row["snapshot"]["name"] == "half");
    assert_eq!(half.expect("a refused save changes nothing")["snapshot"]["state"], "making");
    cluster.run(&["resume", "--no-verify"]).exits(0);
    assert_eq!(cluster.status()["vms"], "running");
    cluster.run(&["snapshot", "save", "more"]).exits(0);
    cluster.run(&["snapshot", "delete", "more", "--yes"]).exits(0);
    assert_eq!(list(), before);
    for node in cluster.nodes() {
        let kept = virsh(&["snapshot-list", "--name", &cluster.domain(node)]).exits(0).out;
        assert_eq!(kept.split_whitespace().collect::<Vec<_>>(), ["ktcw.golden"], "{node}");
    }
    healthy(cluster);
}
