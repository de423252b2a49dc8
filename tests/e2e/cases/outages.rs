//! Long outages, shutdowns, and a firewall between the VMs.

use super::repairs::any_controller_may_lose_power;
use crate::support::clocks::resume_has_corrected;
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{BridgeNetfilter, Finished, Rig, command, step, virsh};
use crate::support::writer::{get, put};
use ktcw_engine::Reason;
use std::time::{Duration, Instant};

pub(crate) fn each_controller_loses_power_and_the_cluster_pauses_for_a_minute(rig: &Rig) {
    any_controller_may_lose_power(rig);
    healthy(rig);

    step("paused for longer than Kubernetes waits for a node");
    let begin = Instant::now();
    rig.run(&["pause"]).exits(0);
    std::thread::sleep(Duration::from_secs(60));
    let result = rig.run(&["resume", "--format", "json"]).exits(0).json();
    resume_has_corrected(rig, &rig.nodes(), &result, Duration::from_secs(55)..begin.elapsed());
    healthy(rig);
}

/// Whether `stop` found that a node was already off.
fn was_off(stop: &Finished, node: &str) -> bool {
    let result = stop.json();
    let row = result["nodes"].as_array().expect("nodes").iter().find(|row| row["node"] == node).expect("the node");
    row["how"] == "was-off"
}

pub(crate) fn stop_keeps_a_quorum_and_a_snapshot_is_restored_from_off(rig: &Rig) {
    rig.run(&["snapshot", "save", "one"]).exits(0);
    step("snapshot save refuses an unhealthy cluster, after waiting two minutes for it to recover");
    rig.on("controller-2", "systemctl stop kube-scheduler");
    rig.refuses(&["snapshot", "save", "two"], Reason::Unhealthy)
        .exits(3)
        .mentions("unit.kube-scheduler controller-2")
        .mentions("--force");
    rig.on("controller-2", "systemctl start kube-scheduler");
    healthy(rig);
    put(rig, "later", "lost");
    assert!(!was_off(&rig.run_json(&["stop", "--node", "controller-1"]).exits(0), "controller-1"));
    rig.refuses(&["stop", "--node", "controller-2"], Reason::WouldLoseQuorum).exits(1);
    rig.refuses(&["snapshot", "save", "two"], Reason::NotRunning).exits(1);
    let stopped = rig.run_json(&["stop"]).exits(0);
    assert!(was_off(&stopped, "controller-1") && !was_off(&stopped, "controller-0"), "{}", stopped.out);
    step(&format!("stopped in {:.1} s", stopped.took.as_secs_f64()));
    assert!(was_off(&rig.run_json(&["stop"]).exits(0), "controller-0"));
    assert_eq!(rig.status()["vms"], "off");
    rig.run(&["status"]).exits(0).mentions("ktcw-vm start");
    let running = virsh(&["list", "--name"]).exits(0).out;
    assert!(!running.contains(&rig.domain("")), "{running}");
    let restored = rig.run(&["snapshot", "restore", "one"]).exits(0);
    step(&format!("restored from off and verified in {:.1} s", restored.took.as_secs_f64()));
    assert_eq!(get(rig, "later"), "", "written after the snapshot");
    healthy(rig);
}

pub(crate) fn a_packet_filter_that_separates_the_vms_is_found_with_real_connections(rig: &Rig) {
    assert!(!rig.run(&["doctor", "--running"]).exits(0).out.contains("firewall"));
    rig.run(&["stop", "--node", "worker-0"]).exits(0);
    let rules = "chain forward { type filter hook forward priority 0; policy drop; }; \
                 chain input { type filter hook input priority 0; tcp dport 53 drop; };";
    let _filter = BridgeNetfilter::enable();
    command("nft", &[&format!("table ip wall {{ {rules} }}")]).exits(0);
    let start = rig.run(&["start"]);
    let doctor = rig.run(&["doctor", "--running"]);
    command("nft", &["delete table ip wall"]).exits(0);
    start.exits(1).mentions("worker-0 cannot connect to controller-0").mentions("Docker or ufw");
    doctor.exits(3).mentions("cannot connect to worker-0").mentions("DNS server");
    rig.run(&["start"]).exits(0);
}
