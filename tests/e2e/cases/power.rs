//! Pausing and resuming VMs.

use crate::support::clocks::resume_has_corrected;
use crate::support::kernel_crashes::healthy;
use crate::support::rig::{Rig, eventually, host_time, step};
use ktcw_engine::observe::observer::TIMEOUT;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

pub(crate) fn resumed_vms_have_the_right_time(cluster: &Rig) {
    let pause = || {
        let result = cluster.run_json(&["pause"]).exits(0).json();
        assert_eq!(result["paused"], json!(cluster.nodes()));
        result["was_paused"].clone()
    };
    assert_eq!(pause(), false);
    let begin = Instant::now();
    assert_eq!(pause(), true);
    assert_eq!(cluster.status()["vms"], "paused");
    let list = cluster.run_json(&["list"]).exits(0).json();
    assert!(list.as_array().expect("rows").iter().any(|row| row["name"] == cluster.cluster && row["vms"] == "paused"), "{list}");
    cluster.run(&["kubectl", "version", "--client"]).exits(0).mentions("Client Version").mentions("ktcw-vm resume");
    cluster.run_json(&["verify"]).exits(3).mentions("vm.running").mentions("ktcw-vm resume");
    // Longer than the leases of Kubernetes' control loops.
    eventually("20 seconds", Duration::from_secs(30), || begin.elapsed() >= Duration::from_secs(20));
    let resumed = cluster.run(&["resume", "--format", "json"]).exits(0);
    let result = resumed.json();
    step(&format!("resumed and verified in {:.1} s; clocks: {}", resumed.took.as_secs_f64(), result["clocks"]));
    resume_has_corrected(cluster, &cluster.nodes(), &result, Duration::from_secs(15)..begin.elapsed());
    healthy(cluster);
}

pub(crate) fn top_shows_a_paused_vm_and_does_not_wait_for_it(cluster: &Rig) {
    let of_nodes = |top: &Value, pointer: &str| -> Vec<Value> {
        top["nodes"].as_array().expect("nodes").iter().filter_map(|node| node.pointer(pointer).cloned()).collect()
    };
    let top = cluster.run_json(&["top"]).exits(0).json();
    assert_eq!(of_nodes(&top, "/vm"), vec!["running"; cluster.nodes().len()]);
    assert!(of_nodes(&top, "/etcd/value/leads").contains(&json!(true)), "{top}");
    let ran = cluster.run(&["top", "--once"]).exits(0).mentions("controller-0");
    assert!(ran.out.lines().all(|line| line.chars().count() <= 80), "{}", ran.out);
    step(&ran.out);
    cluster.run(&["top"]).exits(2).mentions("--once");
    // A paused controller may have the virtual address or lead etcd, and then `top` would wait for the API.
    let worker = *cluster.workers().last().expect("a worker");
    cluster.run(&["pause", "--node", worker]).exits(0);
    let paused = cluster.run_json(&["top"]).exits(0);
    let expected: Vec<&str> = cluster.nodes().into_iter().map(|node| if node == worker { "paused" } else { "running" }).collect();
    assert_eq!(of_nodes(&paused.json(), "/vm"), expected);
    assert!(paused.took < host_time(TIMEOUT), "top has waited for the paused VM: {:?}", paused.took);
    cluster.run(&["resume", "--node", worker, "--no-verify"]).exits(0);
    healthy(cluster);
}

pub(crate) fn the_host_is_the_only_source_of_time(rig: &Rig) {
    assert_eq!(rig.on("worker-0", "pgrep --exact systemd-timesyn || true"), "", "no NTP client runs");
    if rig.dilation() > 1 {
        return assert_eq!(rig.on("worker-0", "pgrep --full 'ktcw-cloc[k]' | head -n 1 | wc -l"), "1");
    }
    let nudge = "python3 -c 'import time as t; t.clock_settime(t.CLOCK_REALTIME, t.time() + 0.03)'";
    let drift = format!(
        "sed -i 's/^INTERVAL_S = 60/INTERVAL_S = 1/' /usr/local/sbin/ktcw-follow-host; systemctl restart systemd-timesyncd
         for _ in $(seq 20); do sleep 3; {nudge}; done; sleep 3"
    );
    let ahead_s = |node| {
        let there: f64 = rig.on(node, "date +%s.%N").parse().expect("a time");
        there - std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs_f64()
    };
    let before = ahead_s("worker-0");
    rig.on("worker-0", &drift);
    let drifted_s = ahead_s("worker-0") - before;
    assert!(drifted_s.abs() < 0.3, "{drifted_s} s of 0.6 s are left");

    // A jump is somebody's intention, as in a lab.
    rig.on("worker-0", "date -s '+100 seconds'; sleep 6");
    assert!(ahead_s("worker-0") > 99.0);
}
