//! The repair at the end of a run, on a node that does not respond for a while.

use super::*;
use crate::run::settle::kube_timeout;
use crate::run::state::ClusterLoad;
use crate::run::state::Prechecked;
use crate::run::timeline::dead_man_timeout;
use crate::workload::etcd_load::{EtcdLoad, LoadPlan};
use crate::workload::telemetry::Telemetry;
use futures::future::BoxFuture;
use ktcw_fault::inject::repair::{RepairError, repair};
use ktcw_fault::kinds::script;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::environment::Environment;
use ktcw_fault::model::fault_log::{MemoryLog, Pending};
use ktcw_fault::model::injector::{Leftover, Proof, RepairScope};
use ktcw_fault::model::script::Script;
use ktcw_fault::model::target::Chosen;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_fault::model::view::ClusterView;
use ktcw_judge::file::catalogue::find;
use ktcw_judge::history::step::StepRecord;
use ktcw_model::spec::NodeName;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A node with packet rules, and a timer that would remove them. While `silent`, every act on it fails.
#[derive(Default)]
struct Node {
    cut: AtomicBool,
    armed: AtomicBool,
    silent: AtomicBool,
}

fn is(what: &AtomicBool) -> bool {
    what.load(Ordering::SeqCst)
}

fn node() -> NodeName {
    NodeName::controller(0)
}

impl Injector for Node {
    fn perform<'a>(&'a self, act: &'a Act) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            if is(&self.silent) {
                return Err(FaultError::ours("timed out after 30 s").performing(act));
            }
            self.cut.store(false, Ordering::SeqCst);
            Ok(())
        }
        .boxed()
    }
    fn prove<'a>(&'a self, claim: &'a ktcw_fault::model::claim::Claim) -> BoxFuture<'a, Result<Proof, FaultError>> {
        let reason = "not supported".to_owned();
        async move { Err(FaultError::ours(reason).checking(claim)) }.boxed()
    }
    fn arm<'a>(&'a self, _: &'a [Act], _: Duration) -> BoxFuture<'a, Result<(), FaultError>> {
        async { Ok(()) }.boxed()
    }
    /// The node responds again at this point, so disarming after a failed repair would remove the timer.
    fn disarm<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            self.armed.store(false, Ordering::SeqCst);
            Ok(())
        }
        .boxed()
    }
    fn leftovers<'a>(&'a self, _: &'a RepairScope) -> BoxFuture<'a, Result<Vec<Leftover>, FaultError>> {
        let rules = Leftover { node: node(), what: "packet rules".to_owned(), undo: Act::Uncut { node: node() } };
        async move { Ok(if is(&self.cut) { vec![rules] } else { vec![] }) }.boxed()
    }
    fn alarming_logs(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async { Ok(vec![]) }.boxed()
    }
    fn incarnation<'a>(&'a self, _: &'a NodeName) -> BoxFuture<'a, Result<String, FaultError>> {
        async { Ok("one".to_owned()) }.boxed()
    }
}

/// A cluster without etcd members.
fn etcd_cluster() -> EtcdCluster {
    let environment = Environment {
        cluster: "lab".to_owned(),
        acceleration: "kvm".to_owned(),
        time_dilation: Default::default(),
        kubernetes: "v1".to_owned(),
        timing: Timing::native(),
        host_load: 0.0,
        host_cpus: 1,
    };
    EtcdCluster { members: vec![], tls: None, environment, quota_mib: 1024 }
}

fn cut() -> (Drill, Chosen, Script) {
    let drill = find("isolate-leader").expect("in the catalogue");
    let members: Vec<NodeName> = (0..3).map(NodeName::controller).collect();
    let script = script(drill.fault.as_ref().expect("a fault"), &members[..1], &members, &Timing::native(), "");
    (drill, Chosen { nodes: vec![node()], pods: Vec::new(), why: "leads".to_owned() }, script)
}

fn before(chosen: Chosen, script: Script) -> Prechecked {
    let first = StepRecord { chosen, script, ..StepRecord::default() };
    Prechecked { view: ClusterView::default(), first: Some(first), data_turns: 0, back_off_reset: Vec::new() }
}

fn options() -> Options {
    crate::samples::options(|_| ())
}

#[tokio::test]
async fn timers_stay_armed_until_the_fault_is_repaired() {
    let injector = Node { cut: true.into(), armed: true.into(), silent: true.into() };
    let etcd_cluster = etcd_cluster();
    let options = options();
    let log = MemoryLog::default();
    let (drill, chosen, script) = cut();
    let pending = Pending {
        in_effect: vec![],
        run: options.run.clone(),
        drill: drill.name.clone(),
        repair: script.repair.clone(),
        tidy: script.tidy.clone(),
        until: None,
    };
    log.record(&pending).expect("recorded");

    let mut state = RunState::new(&drill, &etcd_cluster, &injector, &log, &options, before(chosen, script.clone()));
    let timeline = Timeline::new(&state);
    timeline.ensure_repair(&script, Duration::from_secs(60)).await.expect("armed");
    let (repaired, done) = timeline.repair().await;
    done.write_to(&mut state.record);
    let why = repaired.expect_err("the node is silent").message;
    assert!(why.contains("30 s"), "{why}");
    assert!(is(&injector.armed), "only the node's own timer can still undo the fault");
    assert_eq!(state.record.after.leftovers.as_ref().map(Vec::len), Ok(1));

    let error = repair(&etcd_cluster, &injector, &log).await.expect_err("still silent");
    assert!(matches!(error, RepairError::NotRepaired(_)), "{error}");
    assert!(is(&injector.armed));
    assert_eq!(log.pending().expect("a list").len(), 1);

    injector.silent.store(false, Ordering::SeqCst);
    repair(&etcd_cluster, &injector, &log).await.expect("repaired");
    assert!(!is(&injector.cut) && !is(&injector.armed), "no leftovers and no timers");
    assert!(log.pending().expect("a list").is_empty());
}

#[tokio::test]
async fn a_successful_repair_disarms_the_timers() {
    let injector = Node { cut: true.into(), armed: true.into(), silent: false.into() };
    let etcd_cluster = etcd_cluster();
    let options = options();
    let log = MemoryLog::default();
    let (drill, chosen, script) = cut();
    let state = RunState::new(&drill, &etcd_cluster, &injector, &log, &options, before(chosen, script));
    Timeline::new(&state).repair().await.0.expect("repaired");
    assert!(!is(&injector.cut) && !is(&injector.armed));
}

/// After Ctrl-C the user waits for the program to end.
#[tokio::test]
async fn an_interrupted_run_does_not_read_the_final_state() {
    let injector = Node::default();
    let etcd_cluster = etcd_cluster();
    let options = options();
    let log = MemoryLog::default();
    for final_reads in [FinalReads::Skip, FinalReads::Perform] {
        let (drill, chosen, script) = cut();
        let mut state = RunState::new(&drill, &etcd_cluster, &injector, &log, &options, before(chosen, script));
        let clock = state.clock;
        let beat = Duration::from_millis(50);
        let keys = drill.load.keys;
        let plan = LoadPlan { prefix: "/p/".to_owned(), interval: beat, keys, timeout: beat, failover_after: beat, first: 0 };
        let telemetry = Telemetry::start(&etcd_cluster, "/p/", 1, beat, clock);
        state.cluster_load = Some(ClusterLoad { etcd: EtcdLoad::start(&etcd_cluster, plan, clock), telemetry, api: None });
        let (record, tidied) = state.finish(final_reads).await;
        assert_eq!((record.after.alarming_logs.is_err(), tidied), (final_reads == FinalReads::Skip, Ok(())));
    }
}

/// Ctrl-C is ignored at this point, and the cluster has already had its time to recover.
#[tokio::test]
async fn a_cluster_that_did_not_recover_gets_no_second_timeout() {
    let injector = Node::default();
    let etcd_cluster = etcd_cluster();
    let options = options();
    let log = MemoryLog::default();
    let timeout = |change: fn(&mut Record)| {
        let (drill, chosen, script) = cut();
        let mut state = RunState::new(&drill, &etcd_cluster, &injector, &log, &options, before(chosen, script));
        (state.record.marks.settled, state.record.after.leftovers) = (Some(At(1)), Ok(vec![]));
        change(&mut state.record);
        state.final_kube_timeout()
    };
    assert_eq!(timeout(|_| ()), kube_timeout(&etcd_cluster));
    assert_eq!(timeout(|record| record.marks.settled = None), Duration::ZERO);
    assert_eq!(timeout(|record| record.after.leftovers = Err("silent".to_owned())), Duration::ZERO);
    assert_eq!(timeout(|record| record.kube_back = Some(Err("no answer".to_owned()))), Duration::ZERO);
}

#[test]
fn the_dead_man_timer_grows_with_the_election_timeout() {
    let (drill, _, script) = cut();
    let margin = |timing: &Timing| {
        dead_man_timeout(drill.hold.as_ref().expect("a hold"), &script, timing)
            - drill.hold.as_ref().expect("a hold").of(timing)
            - script.allowance(timing)
    };
    let native = Timing::native();
    let slow = Timing { election_ms: 5000, ..native.clone() };
    assert_eq!(margin(&native), Duration::from_secs(40));
    assert_eq!(margin(&slow), Duration::from_secs(160));
}
