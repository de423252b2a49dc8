//! Checks that drills detect faults that were not injected or did not last, and stores that lose or misreport data.

use crate::cluster::Cluster;
use crate::faulty_injector::{Flaw, Flawed};
use crate::faulty_store::{FaultyStore, StoreFault};
use crate::injector::Native;
use crate::passes::{DATA, NETWORKS, PROCESSES};
use crate::runs::{drill, run_drill};
use ktcw_fault::etcd::await_healthy;
use ktcw_judge::check::etcd::checker::Violation;
use ktcw_judge::verdict::{DrillOutcome, Judgement};
use std::sync::Arc;
use std::time::Duration;

/// Runs drills with a faulty injector. All must be invalid because there is no proof of the fault (V1).
fn all_invalid(flaw: Flaw, names: &[&str]) {
    let cluster = Arc::new(Cluster::start(3));
    let etcd_cluster = cluster.etcd_cluster();
    cluster.block_on(async || {
        for name in names {
            let flawed = Flawed::new(Native::new(cluster.clone()), flaw);
            let (_, judgement) = run_drill(&drill(name), &etcd_cluster, &flawed, &cluster).await;
            assert_eq!(judgement.result, DrillOutcome::Invalid, "{flaw:?} {name}: {:?}", judgement.reasons);
            assert!(judgement.deciding_ids().contains(&"V1"), "{flaw:?} {name}: {:?}", judgement.reasons);
        }
    });
}

/// Covers every kind of act that can be skipped: signals, packet rules, files and requests to etcd.
#[test]
fn a_skipped_process_fault_is_invalid() {
    all_invalid(Flaw::LeavesOut, &PROCESSES);
}

#[test]
fn a_skipped_network_fault_is_invalid() {
    all_invalid(Flaw::LeavesOut, &NETWORKS);
}

#[test]
fn a_skipped_data_fault_or_restart_is_invalid() {
    all_invalid(Flaw::LeavesOut, &DATA);
    all_invalid(Flaw::LeavesOut, &["leader-flap"]);
}

/// The injector claims that the fault is active, but the members keep responding.
#[test]
fn a_falsely_claimed_fault_is_invalid() {
    all_invalid(Flaw::Lies, &["leader-kill", "leader-stop", "leader-pause", "follower-kill", "quorum-loss", "rolling-restart"]);
}

/// The fault was active at the first check, but not until the repair.
#[test]
fn a_fault_that_does_not_last_is_invalid() {
    all_invalid(Flaw::DoesNotLast, &["leader-kill", "leader-pause", "isolate-leader", "bridge"]);
}

/// Runs drills through proxies that misbehave. All must fail.
fn all_fail(fault: StoreFault, names: &[&str], check: impl Fn(&str, &Judgement) + Sync) {
    let cluster = Arc::new(Cluster::start(3));
    cluster.block_on(async || {
        let mut etcd_cluster = cluster.etcd_cluster();
        await_healthy(&etcd_cluster, Duration::from_secs(30)).await.expect("healthy");
        let store = FaultyStore::new(fault);
        for (endpoint, member) in etcd_cluster.members.iter_mut().zip(&cluster.members) {
            let proxy = store.serve((member.address, 2379).into()).await;
            endpoint.client_url = format!("http://{proxy}");
        }
        for name in names {
            let native = Native::new(cluster.clone());
            let (_, judgement) = run_drill(&drill(name), &etcd_cluster, &native, &cluster).await;
            assert_eq!(judgement.result, DrillOutcome::Fail, "{name}: {:?}", judgement.reasons);
            check(name, &judgement);
        }
    });
}

/// The verdict's reasons must name a lost write.
#[test]
fn a_store_that_drops_acknowledged_writes_fails() {
    let drills = ["follower-kill", "leader-kill", "isolate-leader", "quorum-loss"];
    all_fail(StoreFault::Drops { every: 40 }, &drills, |name, judgement| {
        assert!(
            judgement.etcd.as_ref().expect("etcd was watched").figures.lost_acknowledged_writes.is_some_and(|lost| lost > 0),
            "{name}"
        );
        let lost = judgement
            .etcd
            .as_ref()
            .expect("etcd was watched")
            .checked
            .violations
            .iter()
            .filter(|violation| matches!(violation, Violation::LostWrite { .. }));
        let names_loss = |reason: &String| lost.clone().any(|violation| reason.contains(&violation.to_string()));
        let named = judgement.deciding_checks().any(|check| check.id.as_str() == "I1" && names_loss(&check.seen));
        assert!(named, "{name}: {:?}", judgement.reasons);
    });
}

/// One lost write among hundreds must be found, even if it was made before the fault.
#[test]
fn a_store_that_drops_a_single_write_fails() {
    all_fail(StoreFault::DropsOne { nth: 60 }, &["isolate-follower"], |name, judgement| {
        assert_eq!(judgement.etcd.as_ref().expect("etcd was watched").figures.lost_acknowledged_writes, Some(1), "{name}");
    });
}

#[test]
fn a_store_that_returns_stale_reads_fails() {
    all_fail(StoreFault::Stale { every: 30 }, &["follower-kill", "leader-kill"], |name, judgement| {
        assert!(judgement.deciding_checks().any(|check| check.id.as_str() == "I3" || check.id.as_str() == "I4"), "{name}");
        assert_eq!(
            judgement.etcd.as_ref().expect("etcd was watched").figures.lost_acknowledged_writes,
            Some(0),
            "{name}: nothing was dropped"
        );
    });
}
