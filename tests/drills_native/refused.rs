//! Checks that refused drills change nothing.

use crate::cluster::Cluster;
use crate::injector::Native;
use crate::runs::{drill, options};
use ktcw_drill::run::options::RunError;
use ktcw_drill::run::run;
use ktcw_fault::etcd::await_healthy;
use ktcw_fault::inject::repair::repair;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::Process;
use ktcw_fault::model::fault_log::{FaultLog, MemoryLog, Pending};
use ktcw_fault::model::injector::{Injector, RepairScope};
use ktcw_fault::model::target::NoTarget;
use std::sync::Arc;
use std::time::Duration;

/// The engine refuses impossible drills, drills during another fault, and drills on an unhealthy cluster.
#[test]
fn refused_drills_change_nothing() {
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    let etcd_cluster = cluster.etcd_cluster();
    cluster.block_on(async || {
        await_healthy(&etcd_cluster, Duration::from_secs(30)).await.expect("healthy");
        let processes = || (0..3).map(|i| cluster.process(i).map(|process| process.identity())).collect::<Vec<_>>();
        let before = processes();
        let log = MemoryLog::default();
        let refused = async |name: &str, log: &MemoryLog| {
            run(&drill(name), &etcd_cluster, &native, log, &options(&cluster)).await.expect_err("refused")
        };
        let error = refused("kubelet-stop", &log).await;
        assert!(matches!(error, RunError::NoTarget(NoTarget::Workers { needs: 1, has: 0, .. })), "{error}");
        let error = refused("apiserver-kill", &log).await;
        assert!(matches!(error, RunError::NoTarget(NoTarget::ControlPlanes { needs: 2, has: 0, .. })), "{error}");
        let other = Pending { run: "earlier".to_owned(), drill: "bridge".to_owned(), ..Pending::default() };
        let active = MemoryLog::default();
        active.record(&other).expect("recorded");
        let error = refused("leader-kill", &active).await;
        assert!(matches!(&error, RunError::Active { drill, run } if drill == "bridge" && run == "earlier"), "{error}");
        assert_eq!(processes(), before);
        assert!(log.pending().expect("pending faults").is_empty());

        // An unhealthy cluster. A stopped member counts as a leftover, which a repair starts again.
        let node = etcd_cluster.members[2].node.clone();
        native.perform(&Act::Down { node: node.clone(), process: Process::Etcd, graceful: true }).await.expect("down");
        let found = native.leftovers(&RepairScope::AllNodes).await.expect("leftovers");
        let [stopped] = &found[..] else { panic!("{found:?}") };
        assert_eq!(stopped.undo, Act::Start { node, process: Process::Etcd });
        let error = refused("leader-kill", &log).await;
        assert!(matches!(&error, RunError::Leftovers(what) if *what == stopped.to_string()), "{error}");
        let done = repair(&etcd_cluster, &native, &log).await.expect("repaired");
        assert_eq!(done, [stopped.to_string()]);
        assert_eq!(repair(&etcd_cluster, &native, &log).await.expect("repaired again"), Vec::<String>::new());
    });
}
