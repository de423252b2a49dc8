//! Checks that Ctrl-C repairs a drill, and that the timers on the targets undo a fault by themselves.

use crate::cluster::Cluster;
use crate::injector::Native;
use crate::runs::{drill, options};
use ktcw_drill::run::options::RunError;
use ktcw_drill::run::run;
use ktcw_fault::etcd::await_healthy;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault_log::{FaultLog, MemoryLog};
use ktcw_fault::model::injector::{Injector, RepairScope};
use ktcw_model::wait::{Readiness, until};
use std::sync::Arc;
use std::time::Duration;

/// Uses an isolated member, which nothing else would reconnect.
#[test]
fn ctrl_c_and_timers_undo_a_fault() {
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    let etcd_cluster = cluster.etcd_cluster();
    cluster.block_on(async || {
        await_healthy(&etcd_cluster, Duration::from_secs(30)).await.expect("healthy");
        let log = MemoryLog::default();
        let options = options(&cluster);
        let cancel = options.cancel.clone();
        let mut long = drill("isolate-leader");
        long.hold = Some("60 s".parse().expect("a bound"));
        let interrupter = async {
            await_fault(&native, true).await;
            cancel.cancel();
        };
        let (result, ()) = tokio::join!(run(&long, &etcd_cluster, &native, &log, &options), interrupter);
        assert!(matches!(result, Err(RunError::Interrupted)), "{:?}", result.map(|_| ()));
        assert_eq!(native.leftovers(&RepairScope::AllNodes).await.expect("leftovers"), []);
        assert!(log.pending().expect("pending faults").is_empty());

        let node = etcd_cluster.members[0].node.clone();
        let undo = [Act::Uncut { node: node.clone() }];
        let rules = match ktcw_fault::kinds::script(
            &drill("isolate-leader").fault.expect("a fault"),
            std::slice::from_ref(&node),
            &etcd_cluster.nodes(),
            &etcd_cluster.environment.timing,
            "",
        )
        .inject
        .remove(0)
        {
            Act::Cut { rules, .. } => rules,
            other => panic!("{other}"),
        };
        native.perform(&Act::Cut { node, rules }).await.expect("cut");
        assert_eq!(native.leftovers(&RepairScope::AllNodes).await.expect("leftovers").len(), 1);
        native.arm(&undo, Duration::from_secs(1)).await.expect("armed");
        await_fault(&native, false).await;
    });
}

/// Waits until a fault is active, or until none is.
async fn await_fault(native: &Native, is_active: bool) {
    let probe = || async {
        let found = native.leftovers(&RepairScope::AllNodes).await.expect("leftovers");
        if found.is_empty() == is_active { Readiness::NotYet(format!("{found:?}")) } else { Readiness::Ready(()) }
    };
    let what = if is_active { "a fault" } else { "the end of the fault" };
    until(what, Duration::from_secs(60), Duration::from_millis(50), |_| (), probe).await.expect("in time");
}
