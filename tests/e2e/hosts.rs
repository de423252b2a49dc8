//! One cluster on three simulated hosts, from `host add` to `down`, and the obstacles that `up` finds on hosts.

use crate::drill_runs::{in_figures, passing_report};
use crate::evidence::Remove;
use crate::kernel_crashes::healthy;
use crate::lan::{Lan, THREE, full_size_packets_pass, host_command, placement};
use crate::rig::{JSON, Rig, command, keep, step};
use crate::writer::{all_kept, written_every};
use ktcw_engine::Reason;
use ktcw_model::step::ClusterStep;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[test]
fn a_cluster_is_spread_over_hosts_that_can_be_unplugged_and_drained() {
    let (lan, rig) = (Lan::of(3), Rig::native("spread"));
    let before = lan.all_contents();
    let _guard = Remove(&rig);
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

/// Both drills end the leader's VM under load. The second also ends its libvirt and its SSH server.
#[test]
fn a_power_cut_of_a_host_costs_no_more_than_that_of_the_leader() {
    let (lan, rig) = (Lan::of(3), &Rig::native("cut"));
    let _guard = Remove(rig);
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

#[test]
fn obstacles_on_a_host_are_named_and_can_be_overcome() {
    let (lan, rig) = (Lan::of(3), Rig::native("obstacles"));
    let before = lan.all_contents();
    let _guard = Remove(&rig);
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
