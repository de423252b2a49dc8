//! Measures an upgrade. The caller performs the steps, and there is nothing to repair afterwards.

use crate::file::drill::Drill;
use crate::history::failure::Failure;
use crate::history::record::Record;
use crate::history::upgrade::{TimedStep, UpgradeRecord};
use crate::run::options::{Options, RunError};
use crate::run::precheck::precheck;
use crate::run::state::RunState;
use crate::workload::api_load::KubeLoad;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::inject::repair::leftovers;
use ktcw_fault::kube::Kube;
use ktcw_fault::model::clock::{At, Clock, Gap};
use ktcw_fault::model::injector::{Injector, MemoryLog, Scope};
use ktcw_model::cluster_time::sleep;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use tokio::task::JoinSet;

/// Runs `perform` for each step while test clients use the cluster. `perform` returns evidence of the new version. The first error
/// ends the run, and is recorded in `Record::aborted`.
///
/// # Errors
/// The cluster is not healthy, so no step was performed; or the user pressed Ctrl-C.
pub async fn measure<S: Display>(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    options: &Options,
    steps: &[S],
    mut perform: impl AsyncFnMut(&S) -> Result<String, String>,
) -> Result<Record, RunError> {
    let checked = options.cancel.run_until_cancelled(precheck(drill, etcd_cluster, injector, options)).await;
    let no_faults = MemoryLog::default();
    let mut state = RunState::new(drill, etcd_cluster, injector, &no_faults, options, checked.ok_or(RunError::NotStarted)??);
    let (mut watcher, (events, received)) = (JoinSet::new(), channel());
    if let Some(kube) = &options.kube {
        watcher.spawn(watch(kube.clone(), state.clock, events));
    }
    let mut finished = Vec::new();
    let work = async {
        state.prepare().await?;
        // The probes compete with starting servers for the host's CPUs.
        state.running.iter().flat_map(|running| &running.kube).for_each(KubeLoad::halve);
        state.record.marks.inject = Some(state.clock.now());
        for step in steps {
            let (what, from) = (step.to_string(), state.clock.now());
            state.report_progress(&what);
            let evidence = perform(step).await.map_err(Failure::application)?;
            finished.push(TimedStep { what, time: Gap { from, to: state.clock.now() }, evidence });
        }
        Ok::<(), Failure>(())
    };
    let ended = options.cancel.run_until_cancelled(work).await;
    if let Some(result) = &ended {
        let (now, marks) = (Some(state.clock.now()), &mut state.record.marks);
        (marks.injected, marks.proven, marks.repair, marks.repaired) = (now, now, now, now);
        let step = &mut state.record.steps[0];
        (step.title, step.inject) = (drill.name.clone(), marks.inject);
        (step.injected, step.proven, step.repair, step.repaired) = (now, now, now, now);
        state.record.aborted = result.clone().err();
        state.settle(result.is_err()).await;
        state.record.after.leftovers = leftovers(injector, &Scope::AllNodes, &[]).await.map_err(|error| error.to_string());
    }
    drop(watcher);
    state.record.upgrade =
        Some(UpgradeRecord { steps: finished, watch_events: received.try_iter().collect(), suspended_ms: None });
    let (record, _nothing_to_undo) = state.finish(ended.is_none()).await;
    ended.map(|_| record).ok_or(RunError::Interrupted)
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
