//! `fault inject`, and faults that must respect a pod's own specification.

use super::{Deployed, busybox, cluster};
use crate::rig::{Rig, command, command_with, eventually, host_time};
use ktcw_engine::error::reason::Reason;
use serde_json::json;
use std::time::{Duration, Instant};

#[track_caller]
fn inject(rig: &Rig, line: &str) -> String {
    rig.run(&[vec!["fault", "inject"], line.split(' ').collect()].concat()).exits(0).out.trim().to_owned()
}

fn active(rig: &Rig) -> Vec<String> {
    let faults = rig.run_json(&["fault", "list"]).exits(0).json();
    faults.as_array().expect("a list").iter().map(|fault| fault["id"].as_str().expect("an ID").to_owned()).collect()
}

#[test]
fn several_faults_are_active_and_each_ends_by_itself_or_on_request() {
    let rig = &cluster();
    let is_slow = |node| rig.on(node, "tc qdisc show").contains("netem");
    let is_cut_off = || rig.on("worker-0", "nft list ruleset").contains("dport 6443 counter");
    let (isolated, slow) = (
        inject(rig, "partition from=peers-and-api --target node=worker-0"),
        inject(rig, "slow delay_ms=5 --target node=worker-0"),
    );
    // The caller's process group is killed, and a pipe that it has passed on must close.
    let program = env!("CARGO_BIN_EXE_ktcw-vm");
    let caller =
        format!("{program} -c {} fault inject slow delay_ms=5 --target node=worker-1 --for 20s 3>&1; kill -KILL 0", rig.cluster);
    let brief = command("setsid", &["--wait", "sh", "-c", &caller]).out.trim().to_owned();
    assert_eq!(active(rig), [&isolated, &slow, &brief].map(String::clone));
    assert!(is_slow("worker-1"));
    rig.run(&["status"]).exits(0).mentions(&isolated);
    for refused in [
        &["up"][..],
        &["stop"],
        &["drill", "run", "kubelet-stop"],
        &["fault", "inject", "partition", "from=api", "--target", "node=worker-0"],
    ] {
        rig.refuses(refused, Reason::ActiveFault).mentions(&isolated);
    }
    eventually("the brief fault to end", Duration::from_secs(30), || active(rig).len() == 2);
    assert!(!is_slow("worker-1") && is_slow("worker-0") && is_cut_off());
    rig.run(&["fault", "repair", &isolated, &brief]).exits(0);
    assert!(is_slow("worker-0") && !is_cut_off());
    rig.run(&["drill", "repair"]).exits(0).mentions(&slow);
    assert!(!is_slow("worker-0") && active(rig).is_empty());
}

#[test]
fn a_drain_evicts_a_pod_once_even_if_its_successor_returns() {
    let rig = &cluster();
    let (only, everything) = (json!({ "kubernetes.io/hostname": "worker-0" }), json!([{ "operator": "Exists" }]));
    let stubborn = Deployed::new(
        rig,
        "stubborn",
        1,
        json!({ "containers": [busybox("exec sleep 9999")], "nodeSelector": only, "tolerations": everything }),
    );
    let first = stubborn.pods()[0]["metadata"]["name"].clone();
    let id = inject(rig, "drain --target node-of=app=stubborn");
    assert!(matches!(&stubborn.pods()[..], [successor] if successor["metadata"]["name"] != first));
    let scheduled = rig.kubectl("get events --field-selector reason=Scheduled -o name");
    assert_eq!(scheduled.lines().filter(|event| event.contains("stubborn")).count(), 2, "{scheduled}");
    rig.run(&["fault", "repair", &id]).exits(0);
}

#[test]
fn a_deleted_pod_gets_its_whole_grace_period() {
    let rig = &cluster();
    let spec = json!({ "containers": [busybox("trap '' TERM; exec sleep 9999")], "terminationGracePeriodSeconds": 130 });
    let _pod = Deployed::new(rig, "lingering", 1, spec);
    let began = Instant::now();
    inject(rig, "delete-pod --target pods=app=lingering");
    // The pod ignores SIGTERM, and `fault inject` waits until it is gone. The margin is for the clocks of the VMs.
    assert!(began.elapsed() >= host_time(Duration::from_secs(125)), "the pod was gone after {:?}", began.elapsed());
}

#[test]
fn the_example_runs_in_pytest() {
    let rig = &cluster();
    let programs = std::path::Path::new(env!("CARGO_BIN_EXE_ktcw-vm")).with_file_name("");
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("a PATH"));
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/pytest");
    let has_pytest = |python: &&str| command(python, &["-c", "import pytest"]).code == 0;
    let python = ["/usr/bin/python3", "python3"].into_iter().find(has_pytest).expect("pytest is installed");
    command_with(python, &["-m", "pytest", example], &[("PATH", path), ("KTCW_CLUSTER", rig.cluster.to_owned())])
        .exits(0)
        .mentions("1 passed");
    assert!(active(rig).is_empty());
}
