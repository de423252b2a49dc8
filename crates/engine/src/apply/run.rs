//! Runs steps in parallel, each as soon as its dependencies are done. Journals each step before it starts.

use super::slow_host;
use crate::apply::action::ApplyStep;
use crate::apply::perform::perform;
use crate::apply::step_context::StepContext;
use crate::apply::step_error::StepError;
use crate::apply::world::World;
use crate::cluster::preconditions::Command;
use ktcw_model::event::{Event, Events, Stage};
use ktcw_model::host_time;
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::bounded;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep, StepId};
use ktcw_state::journal::{Entry, History, Journal, JournalError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The result of a successful run.
#[derive(Debug, Default)]
pub struct Applied {
    pub(crate) changed: usize,
}

/// A failed step.
#[derive(Debug)]
pub struct FailedStep {
    /// The ID under which the journal has recorded the failure.
    pub step: StepId,
    /// `None` for a step that concerns the whole cluster.
    pub node: Option<NodeName>,
    /// The cause. Its text may contain output of a node, so sanitize it before printing.
    pub error: StepError,
}

/// Why a run ended before all steps were done. Finished steps are not undone, and the next run continues from there.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// Steps failed, and no further steps were started.
    #[error("{}", describe(.failures))]
    Failed {
        /// The failed steps, in the order in which they ended. There is at least one.
        failures: Vec<FailedStep>,
        /// Number of steps that succeeded.
        done: usize,
        /// Number of steps that failed or never started.
        left: usize,
    },
    /// The start or end of a step could not be recorded. Running steps were aborted.
    #[error("the journal could not be written")]
    Journal(#[from] JournalError),
    /// The user pressed Ctrl-C. Running steps were aborted, and stay open in the journal.
    #[error("interrupted")]
    Interrupted {
        /// Number of steps that succeeded.
        done: usize,
        /// Number of steps that failed, were aborted or never started.
        left: usize,
    },
}

fn describe(failures: &[FailedStep]) -> String {
    let lines = failures.iter().map(|failure| format!("{}: {}", failure.step, error_text(&failure.error)));
    lines.collect::<Vec<_>>().join("\n")
}

/// The error's text, shortened and without control characters, because it may contain output of a node.
fn error_text(error: &StepError) -> String {
    bounded(&error.to_string())
}

/// Runs all steps. After a failure, no new step starts, but running steps are completed. `stop` becomes true on Ctrl-C.
///
/// # Errors
/// [`ApplyError::Failed`] lists the failed steps. Ctrl-C gives [`ApplyError::Interrupted`], even if a step has failed too.
/// [`ApplyError::Journal`] ends the run at once. Finished steps are never undone.
pub async fn run(
    plan: Arc<Plan>,
    steps: Vec<ApplyStep>,
    world: Arc<World>,
    journal: Arc<Journal>,
    events: Events,
    mut stop: tokio::sync::watch::Receiver<bool>,
) -> Result<Applied, ApplyError> {
    let mut schedule = Schedule::new(steps);
    let mut progress = Progress::new(&schedule, journal, events.clone());
    let mut running: JoinSet<EndedStep> = JoinSet::new();
    let mut interrupted = false;
    let slow_host_warning = Arc::new(Once::new());
    loop {
        if progress.failures.is_empty() && !interrupted {
            for step in schedule.take_ready() {
                progress.started(&step)?;
                running.spawn(run_step(step, plan.clone(), world.clone(), events.clone(), slow_host_warning.clone()));
            }
        }
        let ended = tokio::select! {
            ended = running.join_next() => ended,
            changed = stop.changed(), if !interrupted => {
                if changed.is_ok() && *stop.borrow() {
                    // This aborts waits. A running libvirt call still completes; the next run observes its effect.
                    interrupted = true;
                    running.abort_all();
                }
                continue;
            }
        };
        match ended {
            None => break,
            Some(Ok(EndedStep { step, took, result: Ok(changed) })) => {
                schedule.done.insert(step.id.clone());
                progress.succeeded(step, took, changed)?;
            }
            Some(Ok(EndedStep { step, took, result: Err(error) })) => progress.failed(step, took, error)?,
            // A panic is a bug: pass it on.
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The step was aborted.
            Some(Err(_)) => {}
        }
    }
    let done = schedule.done.len();
    let left = schedule.all.len() - done;
    if interrupted {
        return Err(ApplyError::Interrupted { done, left });
    }
    let Progress { applied, failures, .. } = progress;
    if failures.is_empty() { Ok(applied) } else { Err(ApplyError::Failed { failures, done, left }) }
}

/// A step that has run to its end.
struct EndedStep {
    step: ApplyStep,
    took: Duration,
    /// Whether the step has changed something, or why it failed.
    result: Result<bool, StepError>,
}

async fn run_step(
    step: ApplyStep,
    plan: Arc<Plan>,
    world: Arc<World>,
    events: Events,
    slow_host_warning: Arc<Once>,
) -> EndedStep {
    let start = host_time::now();
    let work = perform(StepContext { plan: &plan, step: &step, world: &world, events: &events });
    let result = slow_host::watch(&plan, &step, &slow_host_warning, &events, work).await;
    EndedStep { step, took: start.elapsed(), result }
}

/// Decides which steps of a run may start.
struct Schedule {
    /// The IDs of all steps, in the order in which ready ones start.
    order: Vec<StepId>,
    all: BTreeSet<StepId>,
    /// The steps that have not started yet.
    waiting: BTreeMap<StepId, ApplyStep>,
    /// The steps that have succeeded.
    done: BTreeSet<StepId>,
}

impl Schedule {
    fn new(steps: Vec<ApplyStep>) -> Schedule {
        let order: Vec<StepId> = steps.iter().map(|step| step.id.clone()).collect();
        let all = order.iter().cloned().collect();
        let waiting = steps.into_iter().map(|step| (step.id.clone(), step)).collect();
        Schedule { order, all, waiting, done: BTreeSet::new() }
    }

    /// Whether all dependencies of the step are done. One that is not part of the run counts as done.
    fn is_ready(&self, step: &ApplyStep) -> bool {
        step.after.iter().all(|id| self.done.contains(id) || !self.all.contains(id))
    }

    /// Removes the waiting steps that are ready, and returns them.
    fn take_ready(&mut self) -> Vec<ApplyStep> {
        let mut ready = Vec::new();
        for id in &self.order {
            if self.waiting.get(id).is_some_and(|step| self.is_ready(step)) {
                ready.extend(self.waiting.remove(id));
            }
        }
        ready
    }
}

/// Records the start and end of each step in the journal, sends them as events, and collects the results.
struct Progress {
    journal: Arc<Journal>,
    events: Events,
    stages: Stages,
    applied: Applied,
    failures: Vec<FailedStep>,
}

impl Progress {
    fn new(schedule: &Schedule, journal: Arc<Journal>, events: Events) -> Progress {
        let stages = Stages::new(&schedule.waiting, events.clone());
        Progress { journal, events, stages, applied: Applied::default(), failures: Vec::new() }
    }

    fn started(&mut self, step: &ApplyStep) -> Result<(), JournalError> {
        self.journal.begin(&step.id, step.node.as_ref())?;
        self.stages.started(step);
        let what = step.action.what().to_owned();
        self.events.send(Event::StepStarted { stage: step.stage, step: step.id.to_string(), node: step.node.clone(), what });
        Ok(())
    }

    fn succeeded(&mut self, step: ApplyStep, elapsed: Duration, changed: bool) -> Result<(), JournalError> {
        self.journal.done(&step.id, step.node.as_ref())?;
        self.applied.changed += usize::from(changed);
        self.stages.finished(&step, changed);
        let ApplyStep { id, stage, node, .. } = step;
        self.events.send(Event::StepFinished { stage, step: id.to_string(), node, elapsed, changed });
        Ok(())
    }

    fn failed(&mut self, step: ApplyStep, elapsed: Duration, error: StepError) -> Result<(), JournalError> {
        let ApplyStep { id, stage, node, .. } = step;
        let text = error_text(&error);
        self.journal.failed(&id, node.as_ref(), &text)?;
        self.events.send(Event::StepFailed { stage, step: id.to_string(), node: node.clone(), elapsed, error: text });
        self.failures.push(FailedStep { step: id, node, error });
        Ok(())
    }
}

/// Commands whose steps can be checked by observing the cluster. Not `restore`: observation cannot show whether all VMs are at
/// the same snapshot state. `down` is included because `up` after an interrupted `down` recreates what is missing.
const OBSERVABLE: [Command; 10] = [
    Command::Import,
    Command::Up,
    Command::Down,
    Command::Start,
    Command::Stop,
    Command::Pause,
    Command::Resume,
    Command::AddNode,
    Command::RemoveNode,
    Command::RenewCerts,
];

fn is_observable(verb: &str) -> bool {
    OBSERVABLE.iter().any(|command| command.words() == verb)
}

/// Marks unfinished steps of earlier runs as done in the journal if they are not among `steps`, the ones that are still needed.
/// Without this, they would stay open forever, because no later run repeats them.
pub(crate) fn mark_finished_steps(journal: &Journal, history: &History, steps: &[ApplyStep]) -> Result<(), JournalError> {
    for record in history.pending().into_iter().chain(history.failed()).filter(|record| is_observable(&record.verb)) {
        if let Entry::Step { step, node, .. } = &record.entry
            && !steps.iter().any(|left| &left.id == step)
            && !spans_several_steps(step)
        {
            journal.done(step, node.as_ref())?;
        }
    }
    Ok(())
}

/// Whether the journal entry stands for a whole change. No single step performs it, so its absence from a run proves nothing.
fn spans_several_steps(step: &StepId) -> bool {
    matches!(
        step,
        StepId::Node(NodeStep::Add | NodeStep::Resize | NodeStep::Replace, _)
            | StepId::Cluster(ClusterStep::RenewCertificates | ClusterStep::ChangeSettings | ClusterStep::Import)
    )
}

/// Sends stage events: a stage starts with its first step and ends with its last.
struct Stages {
    /// The number of steps of each stage that have not succeeded yet.
    left: BTreeMap<Stage, usize>,
    begun: BTreeMap<Stage, Instant>,
    changed: BTreeSet<Stage>,
    events: Events,
}

impl Stages {
    fn new(steps: &BTreeMap<StepId, ApplyStep>, events: Events) -> Self {
        let mut left = BTreeMap::new();
        for step in steps.values() {
            *left.entry(step.stage).or_insert(0) += 1;
        }
        Self { left, begun: BTreeMap::new(), changed: BTreeSet::new(), events }
    }

    fn started(&mut self, step: &ApplyStep) {
        self.begun.entry(step.stage).or_insert_with(|| {
            self.events.send(Event::StageStarted { stage: step.stage });
            host_time::now()
        });
    }

    fn finished(&mut self, step: &ApplyStep, changed: bool) {
        if changed {
            self.changed.insert(step.stage);
        }
        if let Some(left) = self.left.get_mut(&step.stage) {
            *left -= 1;
            if *left == 0 {
                let elapsed = self.begun.get(&step.stage).map(Instant::elapsed).unwrap_or_default();
                let changed = self.changed.contains(&step.stage);
                self.events.send(Event::StageFinished { stage: step.stage, elapsed, changed });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::apply::action::Action;

    fn step(id: ClusterStep) -> ApplyStep {
        ApplyStep::for_cluster(id, Stage::Network, Action::Pools)
    }

    #[test]
    fn a_step_starts_once_and_only_after_its_dependency_is_done() {
        let upload = step(ClusterStep::Kernel).after([ClusterStep::Pools]);
        let mut schedule = Schedule::new(vec![upload.clone(), step(ClusterStep::Pools)]);
        assert_eq!(schedule.take_ready(), [step(ClusterStep::Pools)]);
        assert_eq!(schedule.take_ready(), []);
        schedule.done.insert(ClusterStep::Pools.into());
        assert_eq!(schedule.take_ready(), [upload]);
    }

    #[test]
    fn a_dependency_outside_the_run_counts_as_done() {
        let upload = step(ClusterStep::Kernel).after([ClusterStep::Pools]);
        assert_eq!(Schedule::new(vec![upload.clone()]).take_ready(), [upload]);
    }
}
