//! Runs steps in parallel, each as soon as its dependencies are done. Journals each step before it starts.

use super::slow_host;
use crate::apply::action::ApplyStep;
use crate::apply::perform::perform;
use crate::apply::world::{StepError, World};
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
        /// At least one, in the order in which the steps ended.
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
    let mut waiting: BTreeMap<StepId, ApplyStep> = BTreeMap::new();
    let mut order: Vec<StepId> = Vec::new();
    for step in steps {
        order.push(step.id.clone());
        waiting.insert(step.id.clone(), step);
    }
    let all: BTreeSet<StepId> = waiting.keys().cloned().collect();
    let mut done: BTreeSet<StepId> = BTreeSet::new();
    let mut stages = Stages::new(&waiting, events.clone());
    let mut running: JoinSet<(ApplyStep, Duration, Result<bool, StepError>)> = JoinSet::new();
    let mut failures = Vec::new();
    let mut applied = Applied::default();
    let mut interrupted = false;
    let warning = Arc::new(Once::new());
    loop {
        if failures.is_empty() && !interrupted {
            let ready: Vec<StepId> = order
                .iter()
                .filter(|id| waiting.get(*id).is_some_and(|s| s.after.iter().all(|a| done.contains(a) || !all.contains(a))))
                .cloned()
                .collect();
            for id in ready {
                let Some(step) = waiting.remove(&id) else { continue };
                journal.begin(&step.id, step.node.as_ref())?;
                stages.started(&step);
                events.send(Event::StepStarted {
                    stage: step.stage,
                    step: step.id.to_string(),
                    node: step.node.clone(),
                    what: step.action.what().to_owned(),
                });
                let (plan, world, events, warning) = (plan.clone(), world.clone(), events.clone(), warning.clone());
                running.spawn(async move {
                    let start = host_time::now();
                    let result = slow_host::watch(&plan, &step, &warning, &events, perform(&plan, &step, &world, &events)).await;
                    (step, start.elapsed(), result)
                });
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
        let Some(ended) = ended else { break };
        let (step, took, result) = match ended {
            Ok(ended) => ended,
            // A panic is a bug: pass it on.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => continue,
        };
        match result {
            Ok(changed) => {
                journal.done(&step.id, step.node.as_ref())?;
                applied.changed += usize::from(changed);
                done.insert(step.id.clone());
                stages.finished(&step, changed);
                let ApplyStep { id, stage, node, .. } = step;
                events.send(Event::StepFinished { stage, step: id.to_string(), node, elapsed: took, changed });
            }
            Err(error) => {
                journal.failed(&step.id, step.node.as_ref(), &error_text(&error))?;
                let ApplyStep { id, stage, node, .. } = step;
                let text = error_text(&error);
                events.send(Event::StepFailed { stage, step: id.to_string(), node: node.clone(), elapsed: took, error: text });
                failures.push(FailedStep { step: id, node, error });
            }
        }
    }
    let (done, left) = (done.len(), all.len() - done.len());
    if interrupted {
        return Err(ApplyError::Interrupted { done, left });
    }
    if failures.is_empty() { Ok(applied) } else { Err(ApplyError::Failed { failures, done, left }) }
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
            && !matches!(
                step,
                StepId::Node(NodeStep::Add | NodeStep::Resize, _)
                    | StepId::Cluster(ClusterStep::RenewCertificates | ClusterStep::ChangeSettings | ClusterStep::Import)
            )
        {
            journal.done(step, node.as_ref())?;
        }
    }
    Ok(())
}

/// Sends stage events: a stage starts with its first step and ends with its last.
struct Stages {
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
