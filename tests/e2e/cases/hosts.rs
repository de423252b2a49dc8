//! Clusters on simulated hosts: placement, snapshots, drains, obstacles, and the loss of this computer or of a host.

use crate::support::drill_runs::{in_figures, passing_report};
use crate::support::kernel_crashes::healthy;
use crate::support::lan::{Lan, THREE, full_size_packets_pass, host_command, placement};
use crate::support::rig::{JSON, Rig, command, eventually, keep, program, step};
use crate::support::writer::{all_kept, get, put, written_every};
use ktcw_engine::Reason;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) fn a_cluster_is_spread_over_hosts_that_can_be_unplugged_and_drained() {
    let lan = Lan::of(3);
    let rig = Rig::native("spread");
    let before = lan.all_contents();
    let up = rig.up(&[&THREE[..], &["--etcd", "3", "--workers", "3", "--addons", "none"]].concat()).exits(0);
    step(&format!("up took {:.0} s", up.took.as_secs_f64()));

    let placed = placement(&rig);
    is_spread(&lan, &rig, &placed);
    full_size_packets_pass(&rig, 1450);
    rig.run(&["drill", "exec", "--", "curl", "--silent", "--fail", "--insecure", "https://kubernetes/readyz"]).exits(0);
    a_host_without_a_link_is_unknown(&lan, &rig, &placed);
    a_drained_host_is_empty(&lan, &rig);

    rig.run(&["down", "--yes"]).exits(0);
    assert_eq!(lan.all_contents(), before);
    lan.hosts.iter().for_each(|host| drop(host_command(&["remove", host]).exits(0)));
    assert_eq!(host_command(&["list"]).exits(0).json(), serde_json::json!([]));
}

/// Each host has a controller and a worker, and is their gateway. Workers have the name of their host as zone.
fn is_spread(lan: &Lan, rig: &Rig, placed: &BTreeMap<String, String>) {
    for host in &lan.hosts {
        let nodes: Vec<&String> = placed.iter().filter(|(_, on)| *on == host).map(|(node, _)| node).collect();
        let [controller, worker] = nodes[..] else { panic!("{placed:?}") };
        assert!(controller.starts_with("controller") && worker.starts_with("worker"), "{placed:?}");
        let vms: BTreeSet<String> = lan.vms(host, "--state-running").into_iter().collect();
        assert_eq!(vms, [controller, worker].map(|node| format!("{}-{node}", rig.cluster)).into());
        let gateway = rig.on(worker, "ip route show default | cut -d ' ' -f 3");
        assert!(lan.on(host, "ip -brief address").contains(&format!(" {gateway}/")), "{worker} uses {gateway}");
        let node = rig.run(&["kubectl", "get", "node", worker, "-o", "json"]).exits(0).json();
        assert_eq!(node["metadata"]["labels"]["topology.kubernetes.io/zone"], **host);
    }
}

fn a_host_without_a_link_is_unknown(lan: &Lan, rig: &Rig, placed: &BTreeMap<String, String>) {
    let vms = || lan.hosts.iter().map(|host| lan.vms(host, "--all")).collect::<Vec<_>>();
    let before = vms();
    lan.act("unplug", "nuc2");
    let asked = rig.run_json(&["status"]).exits(0);
    step(&format!("status took {:.1} s without nuc2", asked.took.as_secs_f64()));
    let status = asked.json();
    assert_eq!(status["unreachable_hosts"]["nuc2"]["cause"], "no-answer", "{status}");
    for node in status["nodes"].as_array().expect("nodes") {
        let is_cut_off = placed[node["name"].as_str().expect("a name")] == "nuc2";
        assert_eq!(node["vm"], if is_cut_off { "unknown" } else { "running" }, "{node}");
    }
    rig.up(&JSON).exits(69).fails_with(Reason::Unreachable).mentions("nuc2");
    rig.refuses(&["snapshot", "save", "partial"], Reason::Unreachable);
    assert_eq!(vms(), before, "no VM is created in place of an unknown one");
    lan.act("plug", "nuc2");
}

fn a_drained_host_is_empty(lan: &Lan, rig: &Rig) {
    healthy(rig);
    // One of the two other hosts would have two members.
    host_command(&["drain", "nuc3"]).fails_with(Reason::WouldLoseQuorum);
    let drain = || host_command(&["drain", "nuc3", "--allow-unsafe-placement"]).exits(0);
    let (drained, acknowledged) = written_every(rig, "drain/", 0, Duration::from_secs(2), drain);
    step(&format!("host drain took {:.0} s", drained.took.as_secs_f64()));
    all_kept(rig, "drain/", &acknowledged);
    let placed = placement(rig);
    assert!(placed.len() == 6 && placed.values().all(|host| host != "nuc3"), "{placed:?}");
    assert!(!lan.contents("nuc3").contains(rig.cluster), "{}", lan.contents("nuc3"));
}

pub(crate) fn a_drain_moves_a_member_to_a_spare_host(rig: &Rig) {
    let lan = Lan::running(4);
    assert_eq!(host_command(&["list"]).exits(0).json().as_array().map(Vec::len), Some(4));
    let drain = || host_command(&["drain", "nuc3", "--to", "nuc4"]).exits(0);
    let (_, acknowledged) = written_every(rig, "drain/", 0, Duration::from_secs(2), drain);
    all_kept(rig, "drain/", &acknowledged);
    assert_eq!(placement(rig).into_values().collect::<BTreeSet<_>>(), ["nuc1", "nuc2", "nuc4"].map(str::to_owned).into());
    assert!(lan.vms("nuc3", "--all").is_empty());
}

/// Both drills end the leader's VM under load. The second also ends its libvirt and its SSH server.
pub(crate) fn a_power_cut_of_a_host_costs_no_more_than_that_of_the_leader() {
    let lan = Lan::of(3);
    let rig = &Rig::native("cut");
    rig.up(&[&THREE[..], &["--etcd", "3", "--workers", "3", "--addons", "none"]].concat()).exits(0);
    let libvirts = || {
        lan.hosts
            .iter()
            .map(|host| lan.on(host, "readlink /proc/self/ns/net; cat /run/libvirt/network/driver.pid"))
            .collect::<Vec<_>>()
    };
    let row = |name, report: &Value| in_figures(name, &report["judgement"]["figures"]) + "\n";
    let vm = passing_report(rig, "leader-power-off", &[]);
    let mut table = row("leader-power-off", &vm);
    // Each member waits for a random time between one and two election timeouts, so equal faults differ by up to one. A split vote
    // costs a second election, so the drill gets a second run.
    let election = Duration::from_millis(rig.plan()["timers"]["etcd_election_ms"].as_u64().expect("a timeout"));
    let is_as_fast = (0..2).any(|_| {
        let before = libvirts();
        let host = passing_report(rig, "host-power-off", &["--for-real", "--yes"]);
        assert!(libvirts() != before, "no host has rebooted");
        table += &row("host-power-off", &host);
        write_gap(&host) <= write_gap(&vm) + election
    });
    step(&table);
    keep("host-power-off.txt", &table);
    assert!(is_as_fast, "{table}");
}

fn write_gap(report: &Value) -> Duration {
    let at = |end: &str| report["judgement"]["figures"]["longest_write_gap"][end].as_u64().expect("a time");
    Duration::from_micros(at("to") - at("from"))
}

pub(crate) fn obstacles_on_a_host_are_named_and_can_be_overcome() {
    let lan = Lan::of(3);
    let rig = Rig::native("obstacles");
    let before = lan.all_contents();
    let up = |reason| rig.up(&[&THREE[..], &JSON].concat()).fails_with(reason);
    rig.up(&["--hosts", "nuc1,nuc2", "--format", "json"]).fails_with(Reason::WouldLoseQuorum).mentions("2 of");

    step("a changed host key");
    lan.act("new-key", "nuc2");
    up(Reason::HostKeyChanged).mentions("ktcw-vm host add nuc2");
    let refused = host_command(&["add", "nuc2"]).fails_with(Reason::HostKeyChanged).last_event();
    let fingerprint = refused["hint"].as_str().and_then(|hint| hint.split(' ').next_back()).expect("a hint");
    host_command(&["add", "nuc2", "--fingerprint", fingerprint]).exits(0);

    step("a full disk");
    lan.on("nuc3", "mount -t tmpfs -o size=100m tmpfs /var/lib/libvirt/images");
    up(Reason::HostUnfit).mentions("nuc3");
    lan.on("nuc3", "umount /var/lib/libvirt/images");

    assert_eq!(lan.all_contents(), before, "a refused `up` changes nothing");

    step("a firewall like that of ufw");
    let rules =
        "chain input { type filter hook input priority 0; policy drop; ct state established accept; tcp dport 22 accept; }";
    lan.on("nuc1", &format!("nft 'table ip wall {{ {rules}; }}'"));
    rig.up(&THREE).exits(1).mentions("nuc1").mentions("ufw allow 4789/udp");
    rig.run(&["down", "--yes"]).exits(0);
    lan.on("nuc1", "nft delete table ip wall");

    step("`up` is killed, and a host is unreachable");
    let accel: Vec<&str> = rig.accel().iter().map(String::as_str).collect();
    rig.killed_in(&[&["up"], &THREE[..], &accel].concat(), ClusterStep::BaseImage);
    lan.act("unplug", "nuc1");
    up(Reason::Unreachable).mentions("nuc1");
    rig.refuses(&["down", "--yes"], Reason::Unreachable).mentions("ktcw-vm down -c obstacles");
    assert_eq!(lan.contents("nuc2"), before["nuc2"], "`down` cleans up the hosts that it reaches");
    rig.refuses(&["start"], Reason::Unfinished);
    host_command(&["remove", "nuc1", "--lost"]).exits(0);
    rig.run(&["down", "--yes"]).exits(0);

    step("the host comes back");
    lan.act("plug", "nuc1");
    command("ip", &["neighbour", "flush", "dev", "lan"]).exits(0);
    assert!(lan.contents("nuc1").contains(rig.cluster));
    host_command(&["add", "nuc1", &lan.uri("nuc1")]).exits(0);
    assert_eq!(lan.all_contents(), before);
}

/// Add-ons would only keep the processors busy.
const SMALL: [&str; 4] = [THREE[0], THREE[1], "--addons", "none"];

pub(crate) fn a_snapshot_spans_the_hosts_and_leaves_no_vm_paused(rig: &Rig) {
    let lan = Lan::running(3);
    put(rig, "key", "before");
    let saved = rig.run_json(&["snapshot", "save", "one"]).exits(0).json();
    step(&format!("skew: at most {} µs", saved["snapshot"]["skew_at_most_us"].as_u64().expect("a number")));
    put(rig, "key", "after");
    rig.run(&["snapshot", "restore", "one"]).exits(0);
    assert_eq!(get(rig, "key"), "before");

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
    healthy(rig);
    rig.run(&["snapshot", "save", "two"]).exits(0);
}

pub(crate) fn another_computer_adopts_the_cluster_and_replaces_a_lost_host(rig: &Rig) {
    let lan = Lan::running(4);
    // The fourth host is still as it was before the cluster was created.
    let unused = lan.contents("nuc4");
    put(rig, "key", "kept");

    step("this computer loses everything except the recovery key");
    let state = rig.dir().with_file_name("");
    let safe = tempfile::tempdir().expect("a directory");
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
    let hosts: BTreeSet<String> = placement(rig).into_values().collect();
    assert_eq!(hosts, ["nuc2", "nuc3", "nuc4"].map(str::to_owned).into());
    assert_eq!(get(rig, "key"), "kept");

    step("nuc1 comes back with its old VMs");
    lan.act("power-on", "nuc1");
    assert!(!lan.vms("nuc1", "--all").is_empty());
    host_command(&["add", "nuc1", &lan.uri("nuc1")]).exits(0);
    rig.verifies();
    rig.run(&["down", "--yes"]).exits(0);
    for host in &lan.hosts {
        assert_eq!(lan.contents(host), unused, "{host}");
    }
    assert!(!lan.all_contents()["this computer"].contains("kt"), "{:?}", lan.all_contents());
}

pub(crate) fn an_encrypted_cluster_fits_a_small_mtu() {
    let lan = Lan::of(2);
    let rig = Rig::native("secret");
    let before = lan.all_contents();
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

pub(crate) fn whole_clusters_go_to_the_host_with_the_most_room() {
    let lan = Lan::of(2);
    let rigs = [Rig::native("pupil1"), Rig::native("pupil2")];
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
    let lan = Lan::of(4);
    let rig = Rig::native("bereft");
    rig.up(&[&SMALL[..], &["--workers", "0"], flags].concat()).exits(0);
    put(&rig, "key", "kept");
    interrupt(&rig);
    lan.act("power-off", "nuc2");
    host_command(&["remove", "nuc2", "--lost", "--to", "nuc4"]).exits(0);
    finish(&rig);
    rig.verifies();
    assert_eq!(get(&rig, "key"), "kept");
}

pub(crate) fn a_host_is_lost_during_a_restore() {
    let interrupt = |rig: &Rig| {
        rig.run(&["snapshot", "save", "one"]).exits(0);
        put(rig, "key", "later");
        rig.killed_in(&["snapshot", "restore", "one"], ClusterStep::RevertVms);
    };
    keep_after_losing_a_host(&[], interrupt, |_| ());
}

pub(crate) fn a_host_is_lost_during_an_etcd_restore() {
    let interrupt = |rig: &Rig| {
        rig.run(&["snapshot", "save", "one", "--etcd-only"]).exits(0);
        put(rig, "key", "later");
        rig.killed_at(&["snapshot", "restore", "one"], "restoring the data");
    };
    keep_after_losing_a_host(&[], interrupt, |_| ());
}

pub(crate) fn a_host_is_lost_during_a_lab() {
    keep_after_losing_a_host(
        &[],
        |rig| drop(rig.run(&["lab", "start", "lost-quorum"]).exits(0)),
        |rig| drop(rig.run(&["lab", "hint"]).exits(2)),
    );
}

pub(crate) fn a_host_is_lost_during_an_upgrade() {
    let interrupt = |rig: &Rig| rig.killed_in(&["upgrade", "--yes"], NodeStep::UpgradeKubernetes.of(&NodeName::controller(2)));
    keep_after_losing_a_host(&["--kubernetes", "1.36"], interrupt, |rig| {
        rig.run(&["upgrade", "--yes"]).exits(0);
        assert!(rig.status()["upgrading_to"].is_null());
    });
}
