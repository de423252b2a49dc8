//! Measures an upgrade. The caller performs the steps, and there is nothing to repair afterwards.

use crate::run::finish::FinalReads;
use crate::run::options::{Options, RunError};
use crate::run::precheck::precheck;
use crate::run::settle::Patience;
use crate::run::state::RunState;
use crate::workload::api_load::KubeLoad;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::inject::repair::leftovers;
use ktcw_fault::kube::Kube;
use ktcw_fault::model::clock::{At, Clock, Gap};
use ktcw_fault::model::fault_log::MemoryLog;
use ktcw_fault::model::injector::{Injector, RepairScope};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::marks::Marks;
use ktcw_judge::history::record::Record;
use ktcw_judge::history::upgrade::{TimedStep, UpgradeRecord};
use ktcw_model::cluster_time::sleep;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::task::JoinSet;

/// Runs `perform` for each step while test clients use the cluster. `perform` returns evidence of the new version. The first
/// error ends the run, and is recorded in `Record::aborted`.
///
/// # Errors
/// The cluster is not healthy, so no step was performed; or the user pressed Ctrl-C.
pub async fn measure<S: Display>(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    options: &Options,
    steps: &[S],
    perform: impl AsyncFnMut(&S) -> Result<String, String>,
) -> Result<Record, RunError> {
    let checked = options.cancel.run_until_cancelled(precheck(drill, etcd_cluster, injector, options)).await;
    let no_faults = MemoryLog::default();
    let mut state = RunState::new(drill, etcd_cluster, injector, &no_faults, options, checked.ok_or(RunError::NotStarted)??);
    let mut watcher = JoinSet::new();
    let (events, received) = channel();
    if let Some(kube) = &options.kube {
        watcher.spawn(watch(kube.clone(), state.clock, events));
    }
    let mut finished = Vec::new();
    let work = perform_steps(&mut state, steps, perform, &mut finished);
    let ended = options.cancel.run_until_cancelled(work).await;
    if let Some(result) = &ended {
        mark_as_over(&mut state.record, &drill.name, state.clock.now());
        state.record.aborted = result.clone().err();
        state.settle(if result.is_err() { Patience::Brief } else { Patience::Full }).await;
        state.record.after.leftovers = leftovers(injector, &RepairScope::AllNodes, &[]).await.map_err(|error| error.to_string());
    }
    drop(watcher);
    state.record.upgrade =
        Some(UpgradeRecord { steps: finished, watch_events: received.try_iter().collect(), suspended_ms: None });
    let was_interrupted = ended.is_none();
    let (record, _nothing_to_undo) = state.finish(if was_interrupted { FinalReads::Skip } else { FinalReads::Perform }).await;
    if was_interrupted { Err(RunError::Interrupted) } else { Ok(record) }
}

/// Starts the load, and performs the steps one after another. Each is added to `finished` at once, so that the record has it even
/// if a later one fails or is cancelled.
async fn perform_steps<S: Display>(
    state: &mut RunState<'_>,
    steps: &[S],
    mut perform: impl AsyncFnMut(&S) -> Result<String, String>,
    finished: &mut Vec<TimedStep>,
) -> Result<(), Failure> {
    state.prepare().await?;
    // The probes compete with starting servers for the host's CPUs.
    state.cluster_load.iter().flat_map(|load| &load.api).for_each(KubeLoad::halve);
    state.record.marks.inject = Some(state.clock.now());
    for step in steps {
        let what = step.to_string();
        let from = state.clock.now();
        state.report_progress(&what);
        let evidence = perform(step).await.map_err(Failure::application)?;
        finished.push(TimedStep { what, time: Gap { from, to: state.clock.now() }, evidence });
    }
    Ok(())
}

/// Records the whole upgrade as the single fault of the run, whose injection has lasted until `end` and whose repair took no
/// time.
fn mark_as_over(record: &mut Record, title: &str, end: At) {
    let end = Some(end);
    record.marks = Marks { injected: end, proven: end, repair: end, repaired: end, ..record.marks };
    let step = &mut record.steps[0];
    title.clone_into(&mut step.title);
    step.inject = record.marks.inject;
    step.injected = end;
    step.proven = end;
    step.repair = end;
    step.repaired = end;
}

/// Sends the time of each watch event, and reconnects like a client, until the task is dropped.
async fn watch(kube: Arc<dyn Kube>, clock: Clock, events: Sender<At>) {
    let on_event = || events.send(clock.now()).unwrap_or(());
    loop {
        // An error shows as a gap between events.
        let _ = kube.watch(&on_event).await;
        sleep(Duration::from_millis(200)).await;
    }
}
