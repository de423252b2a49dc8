//! Checks that refused drills change nothing.

use crate::cluster::Cluster;
use crate::injector::Native;
use crate::runs::{drill, options};
use ktcw_drill::model::injector::{FaultLog, Injector, MemoryLog, Pending};
use ktcw_drill::model::script_actions::Act;
use ktcw_drill::run::admin::await_healthy;
use ktcw_drill::run::repair::repair;
use ktcw_drill::run::run;
use std::sync::Arc;
use std::time::Duration;

/// Refuses impossible drills, drills during another fault, and drills on an unhealthy cluster.
#[test]
fn refused_drills_change_nothing() {
    let cluster = Arc::new(Cluster::start(3));
    let native = Native::new(cluster.clone());
    let etcd_cluster = cluster.etcd_cluster();
    cluster.block_on(async {
        await_healthy(&etcd_cluster, Duration::from_secs(30)).await.expect("healthy");
        let processes = || (0..3).map(|i| cluster.process(i).map(|process| process.identity())).collect::<Vec<_>>();
        let before = processes();
        let log = MemoryLog::default();
        let refused = async |name: &str, log: &MemoryLog| {
            run(&drill(name), &etcd_cluster, &native, log, &options(&cluster)).await.expect_err("refused").to_string()
        };
        assert_eq!(refused("kubelet-stop", &log).await, "no fault was injected: kubelet-stop needs 1 worker, the cluster has 0");
        assert!(refused("apiserver-kill", &log).await.contains("needs 2 control planes, the cluster has 0"));
        let other = Pending { run: "earlier".to_owned(), drill: "bridge".to_owned(), repair: vec![], tidy: vec![] };
        let active = MemoryLog::default();
        active.record(&other).expect("recorded");
        let error = refused("leader-kill", &active).await;
        assert!(error.contains("bridge (run earlier)") && error.contains("drill repair"), "{error}");
        assert_eq!(processes(), before);
        assert!(log.pending().expect("a list").is_empty());

        // An unhealthy cluster. A stopped member counts as a leftover, which a repair starts again.
        native
            .perform(&Act::Down {
                node: etcd_cluster.members[2].node.clone(),
                process: ktcw_drill::model::drill::Process::Etcd,
                graceful: true,
            })
            .await
            .expect("down");
        let error = refused("leader-kill", &log).await;
        assert!(error.contains("stopped etcd on controller-2"), "{error}");
        let done = repair(&etcd_cluster, &native, &log).await.expect("repaired");
        assert_eq!(done, ["a stopped etcd on controller-2"]);
        assert_eq!(repair(&etcd_cluster, &native, &log).await.expect("repaired again"), Vec::<String>::new());
    });
}
