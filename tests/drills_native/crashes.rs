//! Kills drills with SIGKILL during preparation, fault and repair, and checks that another process can clean up everything.
//!
//! The cleanup is checked independently of the drill engine: packet rules, quotas, processes, timers, the journal and the data.

use crate::cluster::Cluster;
use crate::driver::{Driver, journal};
use crate::injector::Native;
use crate::runs::{drill, options};
use Next::{Drill, KilledRepair, Repair};
use ktcw_drill::run::options::RunError;
use ktcw_drill::run::run;
use ktcw_fault::etcd::await_healthy;
use ktcw_fault::model::fault::{Fault, Process};
use ktcw_fault::model::fault_log::FaultLog;
use ktcw_fault::model::injector::{Injector, RepairScope};
use ktcw_judge::file::catalogue::built_in;
use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// What happens after the kill.
#[derive(Debug, Clone, Copy)]
enum Next {
    Repair,
    /// A repair that is killed after this many milliseconds, then another repair.
    KilledRepair(u64),
    /// Another drill, which repairs first.
    Drill(&'static str),
}

/// Drill, step at which to kill it, which occurrence of that step, delay in milliseconds, and what happens next.
type Row = (&'static str, &'static str, usize, u64, Next);

const PROCESSES: [Row; 7] = [
    ("leader-kill", "baseline", 1, 0, Repair),
    ("leader-kill", "down", 1, 0, Repair),
    ("leader-stop", "down", 1, 0, Drill("move-leader")),
    ("leader-pause", "hold", 1, 0, Repair),
    ("leader-pause", "continue", 1, 0, Repair),
    ("move-leader", "move-leader", 1, 0, Repair),
    ("quorum-loss", "down", 2, 0, KilledRepair(150)),
];

/// Drills that repeat their fault, and so take longest.
const SERIES: [Row; 3] = [
    ("rolling-restart", "await-healthy", 1, 0, Drill("follower-kill")),
    ("rolling-restart", "down", 2, 2, Repair),
    ("leader-flap", "flap", 1, 2500, Repair),
];

const NETWORKS: [Row; 7] = [
    ("isolate-leader", "hold", 1, 0, Drill("move-leader")),
    ("split-all", "cut", 2, 0, Repair),
    ("split-all", "hold", 1, 500, KilledRepair(60)),
    ("split-all", "uncut", 2, 0, Repair),
    ("deaf-leader", "hold", 1, 1000, Repair),
    ("mute-leader", "cut", 1, 0, Repair),
    ("bridge", "hold", 1, 0, Drill("leader-kill")),
];

const DATA: [Row; 7] = [
    ("full-quota", "quota", 2, 10, Repair),
    ("full-quota", "fill", 1, 300, KilledRepair(300)),
    ("full-quota", "free-space", 1, 20, Drill("move-leader")),
    ("full-quota", "normal-quota", 2, 10, Repair),
    ("replace-member", "remove-member", 1, 0, Repair),
    ("replace-member", "wipe", 1, 0, KilledRepair(400)),
    ("replace-member", "rejoin", 1, 400, Repair),
];

const LOSSES: [Row; 5] = [
    ("disaster-restore", "save-snapshot", 1, 0, Repair),
    ("disaster-restore", "down", 2, 0, Repair),
    ("disaster-restore", "wipe", 2, 0, KilledRepair(300)),
    ("disaster-restore", "restore-data", 1, 40, Repair),
    ("disaster-restore", "start", 2, 0, Drill("follower-kill")),
];

#[test]
fn process_faults_are_cleaned_up() {
    kill_and_check(&PROCESSES);
}

#[test]
fn repeated_process_faults_are_cleaned_up() {
    kill_and_check(&SERIES);
}

#[test]
fn network_faults_are_cleaned_up() {
    kill_and_check(&NETWORKS);
}

#[test]
fn data_faults_are_cleaned_up() {
    kill_and_check(&DATA);
}

#[test]
fn data_loss_is_cleaned_up() {
    kill_and_check(&LOSSES);
}

/// Faults that need VMs. `tests/e2e` covers those.
fn needs_vms(fault: &Fault) -> bool {
    match fault {
        Fault::Kill { process } | Fault::Stop { process } | Fault::Pause { process } => *process != Process::Etcd,
        Fault::Freeze {}
        | Fault::PowerOff { .. }
        | Fault::Slow { .. }
        | Fault::StallDisk { .. }
        | Fault::SlowDisk { .. }
        | Fault::SkewClock { .. }
        | Fault::ExpireCert { .. } => true,
        _ => false,
    }
}

#[test]
fn every_kind_of_process_fault_is_covered() {
    let kind = |fault: &Fault| serde_json::to_value(fault).expect("json")["type"].to_string();
    let killed: BTreeSet<&str> = [&PROCESSES[..], &SERIES, &NETWORKS, &DATA, &LOSSES].concat().iter().map(|row| row.0).collect();
    let drills = built_in().expect("the catalogue");
    let covered: BTreeSet<String> =
        drills.iter().filter(|d| killed.contains(d.name.as_str())).flat_map(|d| &d.fault).map(kind).collect();
    let missing: Vec<String> =
        drills.iter().flat_map(|d| &d.fault).filter(|f| !needs_vms(f)).map(kind).filter(|kind| !covered.contains(kind)).collect();
    assert!(missing.is_empty(), "no row covers the fault types {missing:?}");
}

fn kill_and_check(rows: &[Row]) {
    let cluster = Arc::new(Cluster::start(3));
    for (i, row) in rows.iter().enumerate() {
        let (name, step, nth, delay, next) = *row;
        let healthy = || cluster.block_on(async || await_healthy(&cluster.etcd_cluster(), Duration::from_secs(30)).await);
        healthy().unwrap_or_else(|error| panic!("before {row:?}: {error}"));
        let marker = (format!("/marker/{i}"), name);
        etcdctl(&cluster, 0, &["put", &marker.0, marker.1]);

        let began = std::time::Instant::now();
        let mut driver = Driver::start(&cluster, name);
        driver.wait_for(step, nth);
        driver.kill_after(Duration::from_millis(delay));
        assert_eq!(
            journal(&cluster).pending().expect("pending faults").len(),
            1,
            "{row:?}: the fault must be in the journal before it is injected"
        );
        assert_refused(&cluster, name);
        match next {
            Repair => (),
            KilledRepair(after) => Driver::start(&cluster, "repair").kill_after(Duration::from_millis(after)),
            Drill(_) => (),
        }
        let steps = match next {
            Drill(name) => Driver::start(&cluster, name).wait_for_success(),
            Repair | KilledRepair(_) => Driver::start(&cluster, "repair").wait_for_success(),
        };
        let reported = steps.iter().any(|step| step.starts_with("repaired: ") && step.contains(name));
        // The killed repair may have finished everything.
        assert!(reported || matches!(next, KilledRepair(_)), "{row:?}: {steps:?}");

        healthy().unwrap_or_else(|error| panic!("after {row:?}: {error}"));
        let left = residue(&cluster);
        assert!(left.is_empty(), "{row:?} left {left:?}");
        for member in 0..cluster.members.len() {
            let found = etcdctl(&cluster, member, &["get", &marker.0, "--print-value-only"]);
            assert_eq!(found.trim(), marker.1, "{row:?}: data written before the drill");
        }
        eprintln!(
            "{name:17} killed at {step:?} ×{nth} + {delay} ms, then {next:?}: nothing left, {:.1} s",
            began.elapsed().as_secs_f64()
        );
    }
}

/// While the fault of a killed run is active, other runs must be refused with an error that names the killed drill.
fn assert_refused(cluster: &Arc<Cluster>, killed_drill: &str) {
    let native = Native::new(cluster.clone());
    let log = journal(cluster);
    let refused =
        cluster.block_on(async || run(&drill("leader-kill"), &cluster.etcd_cluster(), &native, &log, &options(cluster)).await);
    match refused {
        Err(RunError::Active { drill, .. }) => assert_eq!(drill, killed_drill),
        other => panic!("{killed_drill} is still active, but another run returned {:?}", other.map(|_| ())),
    }
}

/// Lists everything that a fault left behind. Checks without the drill engine first, then adds the leftovers that the engine
/// finds.
fn residue(cluster: &Arc<Cluster>) -> Vec<String> {
    let mut left = Vec::new();
    let mut add_if = |what: String, condition: bool| left.extend(condition.then_some(what));
    for (i, member) in cluster.members.iter().enumerate() {
        let node = &member.node;
        add_if(format!("rules on {node}"), !run_in_namespace(&member.namespace, &["nft", "list", "tables"]).trim().is_empty());
        add_if(
            format!("a queue on {node}"),
            run_in_namespace(&member.namespace, &["tc", "qdisc", "show", "dev", "eth0"]).contains("netem"),
        );
        add_if(format!("a quota on {node}"), cluster.quota(i).is_some());
        let processes = cluster.processes(i);
        add_if(format!("{} processes of {node}", processes.len()), processes.len() != 1);
        add_if(format!("a stopped process of {node}"), processes.iter().any(|process| process.state == 'T'));
    }
    add_if("timers".to_owned(), !cluster.timers().is_empty());
    let keys = etcdctl(cluster, 0, &["get", "/ktcw/", "--prefix", "--keys-only"]);
    add_if(format!("{} keys", keys.split_whitespace().count()), !keys.trim().is_empty());
    add_if("an open fault in the journal".to_owned(), !journal(cluster).pending().expect("pending faults").is_empty());
    let native = Native::new(cluster.clone());
    let engine = cluster.block_on(async || native.leftovers(&RepairScope::AllNodes).await.expect("leftovers"));
    add_if(format!("leftovers found by the engine: {engine:?}"), !engine.is_empty());
    left
}

/// Runs a command in a namespace and returns its output. It must succeed.
fn run_in_namespace(namespace: &str, args: &[&str]) -> String {
    let out = Command::new("ip").args(["netns", "exec", namespace]).args(args).output().expect("ip netns exec");
    assert!(out.status.success(), "{args:?}: {}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8_lossy(&out.stdout).into_owned()
}

fn etcdctl(cluster: &Cluster, member: usize, args: &[&str]) -> String {
    let tool = cluster.tool("etcdctl").display().to_string();
    let endpoint = &cluster.etcd_cluster().members[member].client_url;
    let mut line = vec![tool.as_str(), "--endpoints", endpoint, "--command-timeout=20s"];
    line.extend(args);
    run_in_namespace(&cluster.hub, &line)
}
