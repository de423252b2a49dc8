//! More on simulated hosts: the other drills, snapshots, the loss of this computer or of a host, encryption, and whole clusters.

use crate::drill_runs::drilled;
use crate::evidence::Remove;
use crate::kernel_crashes::healthy;
use crate::lan::{Lan, THREE, full_size_packets_pass, host_command, placement};
use crate::rig::{JSON, Rig, command, eventually, program, step};
use crate::writer::{get, put};
use ktcw_engine::Reason;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep};
use std::collections::BTreeSet;
use std::time::Duration;

/// Add-ons would only keep the processors busy.
const SMALL: [&str; 4] = [THREE[0], THREE[1], "--addons", "none"];

#[test]
fn every_drill_for_hosts_passes() {
    let (_lan, rig) = (Lan::of(3), Rig::native("drills"));
    let _guard = Remove(&rig);
    rig.up(&SMALL).exits(0);
    for name in ["host-power-off", "host-isolated", "host-partition", "host-slow-link"] {
        step(&drilled(&rig, name));
    }
    rig.verifies();
}

#[test]
fn a_snapshot_spans_the_hosts_and_leaves_no_vm_paused() {
    let (lan, rig) = (Lan::of(3), Rig::native("moment"));
    let _guard = Remove(&rig);
    rig.up(&[&THREE[..], &["--workers", "0"]].concat()).exits(0);
    put(&rig, "key", "before");
    let saved = rig.run_json(&["snapshot", "save", "one"]).exits(0).json();
    step(&format!("skew: at most {} µs", saved["snapshot"]["skew_at_most_us"].as_u64().expect("a number")));
    put(&rig, "key", "after");
    rig.run(&["snapshot", "restore", "one"]).exits(0);
    assert_eq!(get(&rig, "key"), "before");

    let is_paused = |host: &String| !lan.vms(host, "--state-paused").is_empty();
    let failed = std::thread::scope(|scope| {
        let saving = scope.spawn(|| rig.run_json(&["snapshot", "save", "two"]));
        eventually("a VM of nuc2 is paused", Duration::from_secs(120), || is_paused(&lan.hosts[1]));
        lan.act("unplug", "nuc2");
        saving.join().expect("it ends")
    });
    assert_ne!(failed.mentions("nuc2").code, 0);
    eventually("all hosts resume their VMs", Duration::from_secs(120), || !lan.hosts.iter().any(is_paused));
    lan.act("plug", "nuc2");
    rig.run(&["start"]);
    healthy(&rig);
    rig.run(&["snapshot", "save", "two"]).exits(0);
}

#[test]
fn another_computer_adopts_the_cluster_and_replaces_a_lost_host() {
    let (lan, rig) = (Lan::of(4), Rig::native("heir"));
    let before = lan.all_contents();
    let _guard = Remove(&rig);
    rig.up(&SMALL).exits(0);
    put(&rig, "key", "kept");

    step("this computer loses everything except the recovery key");
    let (state, safe) = (rig.dir().with_file_name(""), tempfile::tempdir().expect("a directory"));
    let key = safe.path().join("recovery.key").display().to_string();
    let bridge = rig.plan()["network"]["bridge"].as_str().expect("a name").to_owned();
    std::fs::copy(state.join("recovery.key"), &key).expect("copied");
    let old_state = safe.path().join("state").display().to_string();
    command("mv", &[&state.display().to_string(), &old_state]).exits(0);
    command("ip", &["link", "delete", &bridge]).exits(0);
    lan.act("power-off", "nuc1");
    for host in ["nuc2", "nuc4"] {
        host_command(&["add", host, &lan.uri(host)]).exits(0);
    }
    rig.run(&["adopt", "--key", &key]).exits(0);
    assert_eq!(rig.status()["unreachable_hosts"]["nuc1"]["cause"], "no-answer");
    for command in [&["start"][..], &["stop"], &["down"], &["fault", "repair"], &["drill", "run", "leader-kill"]] {
        rig.refuses(&[command, &["--yes", "--state-dir", &old_state]].concat(), Reason::Adopted);
    }

    step("nuc1 is lost");
    host_command(&["remove", "nuc1"]).fails_with(Reason::NotRemovable);
    lan.on("nuc4", "ip link set dev eth0 mtu 1400");
    host_command(&["remove", "nuc1", "--lost", "--to", "nuc4"]).fails_with(Reason::HostUnfit).mentions("1450");
    lan.on("nuc4", "ip link set dev eth0 mtu 1500");
    host_command(&["remove", "nuc1", "--lost", "--to", "nuc4"]).exits(0);
    let hosts: BTreeSet<String> = placement(&rig).into_values().collect();
    assert_eq!(hosts, ["nuc2", "nuc3", "nuc4"].map(str::to_owned).into());
    assert_eq!(get(&rig, "key"), "kept");

    step("nuc1 comes back with its old VMs");
    lan.act("power-on", "nuc1");
    assert!(!lan.vms("nuc1", "--all").is_empty());
    host_command(&["add", "nuc1", &lan.uri("nuc1")]).exits(0);
    rig.verifies();
    rig.run(&["down", "--yes"]).exits(0);
    assert_eq!(lan.all_contents(), before);
}

#[test]
fn an_encrypted_cluster_fits_a_small_mtu() {
    let (lan, rig) = (Lan::of(2), Rig::native("secret"));
    let before = lan.all_contents();
    let _guard = Remove(&rig);
    // The other computers keep 1500, and get no error for a packet that is too large.
    lan.on("nuc2", "ip link set dev eth0 mtu 1456");
    let count = "table ip count { chain input { type filter hook input priority -20; iifname eth0 udp dport 4789 counter; }; }";
    lan.on("nuc1", &format!("nft '{count}'"));
    rig.up(&["--hosts", "nuc1,nuc2", "--etcd", "1", "--addons", "none", "--encrypt", "--allow-unsafe-placement"]).exits(0);
    let mtu = rig.plan()["spec"]["placement"]["mtu"].as_u64().expect("an MTU");
    assert!((1300..=1350).contains(&mtu), "{mtu}");
    full_size_packets_pass(&rig, u16::try_from(mtu).expect("small"));
    assert!(lan.on("nuc1", "nft list table ip count").contains("packets 0 "), "no VXLAN packet is sent in the clear");

    step("a rebooted host has a new key");
    lan.act("power-off", "nuc2");
    lan.act("power-on", "nuc2");
    lan.on("nuc2", "ip link set dev eth0 mtu 1456");
    rig.run(&["start"]).exits(0);
    healthy(&rig);
    rig.run(&["down", "--yes"]).exits(0);
    assert_eq!(lan.all_contents(), before);
}

#[test]
fn whole_clusters_go_to_the_host_with_the_most_room() {
    let (lan, rigs) = (Lan::of(2), [Rig::native("pupil1"), Rig::native("pupil2")]);
    let _guards = rigs.each_ref().map(Remove);
    let hosts = rigs.each_ref().map(|rig| {
        rig.up(&["--place", "whole", "--etcd", "1", "--workers", "1", "--addons", "none"]).exits(0);
        placement(rig).into_values().collect::<BTreeSet<String>>()
    });
    assert!(hosts.iter().all(|used| used.len() == 1) && hosts[0] != hosts[1], "{hosts:?}");
    rigs.iter().for_each(Rig::verifies);
    program(&[&["list"], &JSON[..]].concat()).exits(0).mentions("pupil1").mentions("pupil2");

    step("the only host of a cluster is unreachable");
    let host = hosts[0].first().expect("a host");
    lan.act("unplug", host);
    rigs[0].refuses(&["start"], Reason::Unreachable).mentions(host);
    lan.act("plug", host);
    command("ip", &["neighbour", "flush", "dev", "lan"]).exits(0);
}

/// Runs `interrupt`, which leaves an operation unfinished, then loses nuc2 and replaces its nodes.
fn keep_after_losing_a_host(flags: &[&str], interrupt: impl Fn(&Rig), finish: impl Fn(&Rig)) {
    let (lan, rig) = (Lan::of(4), Rig::native("bereft"));
    let _guard = Remove(&rig);
    rig.up(&[&SMALL[..], &["--workers", "0"], flags].concat()).exits(0);
    put(&rig, "key", "kept");
    interrupt(&rig);
    lan.act("power-off", "nuc2");
    host_command(&["remove", "nuc2", "--lost", "--to", "nuc4"]).exits(0);
    finish(&rig);
    rig.verifies();
    assert_eq!(get(&rig, "key"), "kept");
}

#[test]
fn a_host_is_lost_during_a_restore() {
    let interrupt = |rig: &Rig| {
        rig.run(&["snapshot", "save", "one"]).exits(0);
        put(rig, "key", "later");
        rig.killed_in(&["snapshot", "restore", "one"], ClusterStep::RevertVms);
    };
    keep_after_losing_a_host(&[], interrupt, |_| ());
}

#[test]
fn a_host_is_lost_during_an_etcd_restore() {
    let interrupt = |rig: &Rig| {
        rig.run(&["snapshot", "save", "one", "--etcd-only"]).exits(0);
        put(rig, "key", "later");
        rig.killed_at(&["snapshot", "restore", "one"], "restoring the data");
    };
    keep_after_losing_a_host(&[], interrupt, |_| ());
}

#[test]
fn a_host_is_lost_during_a_lab() {
    keep_after_losing_a_host(
        &[],
        |rig| drop(rig.run(&["lab", "start", "lost-quorum"]).exits(0)),
        |rig| drop(rig.run(&["lab", "hint"]).exits(2)),
    );
}

#[test]
fn a_host_is_lost_during_an_upgrade() {
    let interrupt = |rig: &Rig| rig.killed_in(&["upgrade", "--yes"], NodeStep::UpgradeKubernetes.of(&NodeName::controller(2)));
    keep_after_losing_a_host(&["--kubernetes", "1.36"], interrupt, |rig| {
        rig.run(&["upgrade", "--yes"]).exits(0);
        assert!(rig.status()["upgrading_to"].is_null());
    });
}
