//! Performs the schedule of a drill. Its steps may overlap. Each fault is journalled, injected, proven, held and repaired.
//!
//! This file decides when each step begins. `inject.rs` and `repair.rs` have the life of one fault. All steps run in one task,
//! and share two lists: the records of the steps (`steps.rs`), and the repairs that are still due (`outstanding.rs`).

mod backup;
mod inject;
mod outstanding;
mod power_cut;
mod repair;
mod rounds;
mod steps;

pub(crate) use repair::dead_man_timeout;

use crate::run::overlap::can_hit;
use crate::run::planning::check_effect;
use crate::run::state::RunState;
use futures::future::{LocalBoxFuture, Shared, try_join_all};
use futures::{FutureExt as _, TryFutureExt as _};
use ktcw_fault::model::clock::At;
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::Leftover;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::schedule::{Action, Step};
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::history::marks::Marks;
use ktcw_judge::history::ops::Restored;
use ktcw_judge::history::pods::{Frame, PodHistory};
use ktcw_judge::history::record::Record;
use ktcw_judge::history::step::{StepRecord, crashed_containers, injected_acts};
use ktcw_model::cluster_time::sleep;
use ktcw_model::sanitize::one_line;
use outstanding::OutstandingRepairs;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use steps::{Milestone, StepLog};

/// Why a schedule did not run to its end.
#[derive(Debug)]
pub(super) enum Stop {
    /// A fault could not be proven. The proofs in its step say what is missing.
    Unproven,
    /// The cluster did not recover between two parts of a fault. That is a result of the drill.
    MissedRecovery(String),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<FaultError> for Stop {
    fn from(error: FaultError) -> Stop {
        Stop::Failed(error.into())
    }
}

/// What a timeline adds to the record of its run.
pub(super) struct TimelineRecord {
    steps: Vec<StepRecord>,
    /// Every snapshot of etcd that a step has taken contains this revision.
    snapshot_revision: Option<i64>,
    leftovers: Result<Vec<Leftover>, String>,
    /// When the final repair ended.
    ended: At,
}

impl TimelineRecord {
    /// Stores the steps in `record`. Its marks get the injection of the first step, and the repair of the last one.
    pub(crate) fn write_to(self, record: &mut Record) {
        if let Some(first) = self.steps.first().filter(|first| first.has_begun()) {
            let repair = self.steps.iter().filter_map(|step| step.repair).max();
            let StepRecord { inject, injected, proven, .. } = *first;
            record.marks = Marks { inject, injected, proven, repair, repaired: Some(self.ended), ..record.marks };
            record.restored =
                first.repair.zip(self.snapshot_revision).map(|(at, snapshot_revision)| Restored { at, snapshot_revision });
        }
        record.steps = self.steps;
        record.after.leftovers = self.leftovers;
    }
}

/// An act that both its step and the final repair can await.
type ActInProgress<'a> = Shared<LocalBoxFuture<'a, Result<(), FaultError>>>;

/// A fault of `[[then]]` whose targets are not chosen yet.
struct LaterFault {
    /// Its time in the drill file, by which messages name it.
    at: DurationExpr,
    fault: Fault,
    target: FaultTarget,
    hold: DurationExpr,
    is_optional: bool,
}

/// Performs the steps of one run. Call [`run`](Self::run), and then, however that has ended, [`repair`](Self::repair).
pub(super) struct Timeline<'a> {
    state: &'a RunState<'a>,
    steps: StepLog,
    outstanding: OutstandingRepairs,
    /// Only one step at a time may replace the journal's entry and the timers.
    arming: tokio::sync::Mutex<()>,
    /// These acts would continue on their nodes if they were abandoned, so the final repair must not overtake them.
    uncancellable_acts: RefCell<Vec<ActInProgress<'a>>>,
    /// The revision of etcd just before a step took a snapshot.
    snapshot_revision: Cell<Option<i64>>,
}

impl<'a> Timeline<'a> {
    pub(crate) fn new(state: &'a RunState<'a>) -> Timeline<'a> {
        Timeline {
            state,
            steps: StepLog::new(state.record.steps.clone(), state.clock),
            outstanding: OutstandingRepairs::default(),
            arming: tokio::sync::Mutex::default(),
            uncancellable_acts: RefCell::default(),
            snapshot_revision: Cell::default(),
        }
    }

    /// Returns the cluster's timers with the latency that the baseline has measured. The limits of the checks use the same, and a
    /// shorter fault would end before those limits.
    fn timing(&self) -> &Timing {
        &self.state.record.environment.timing
    }

    /// Performs the schedule, and stops at the first error. A step that the application may have made impossible is no error: it
    /// records its failure, and the active faults run to their end.
    pub(crate) async fn run(&self) -> Result<(), Stop> {
        let RunState { drill, record, .. } = self.state;
        if record.is_control {
            self.wait_without_faults().await;
            return Ok(());
        }
        if let (Some(backup), Some(load)) = (&drill.backup, &self.state.application) {
            return Box::pin(self.run_backup(backup, load)).await;
        }
        // The times of these steps count from the moment at which this future is first polled.
        let later_steps = try_join_all(drill.later_steps().map(|step| self.run_later_step(step))).map_ok(drop);
        let Some((fault, target, hold)) = drill.first_fault() else { return later_steps.await };

        // Containers may have restarted during the baseline. Other targets have just been confirmed.
        if target.needs_pods() || (self.state.depends_on_volumes(fault) && !drill.watches_etcd()) {
            self.replan_first_fault(fault, target, hold).await?;
        }
        let first = self.steps.nth(0);
        self.inject(first, hold).await?;
        tokio::try_join!(biased; self.hold_and_repair(first, hold).map(Ok), later_steps)?;
        Box::pin(self.run_later_rounds(fault, target, hold)).await
    }

    /// Waits as long as the schedule would take, as a control run does. Finds the pod that takes the writes meanwhile.
    async fn wait_without_faults(&self) {
        let drill = self.state.drill;
        let length = drill.length(self.timing());
        let wait = self.state.in_real_time(length + drill.recovery.observe.of(self.timing()));
        self.state.report_progress(&format!("control run: the same probes without a fault, for {wait}"));
        let (write_pod, ()) = tokio::join!(self.state.await_write_pod(), sleep(length));
        if let Some(load) = &self.state.application {
            load.history().write_pod = write_pod;
        }
    }

    /// Replaces the plan of the first fault, which dates from before the baseline, with one for the cluster as it is now.
    async fn replan_first_fault(&self, fault: &Fault, target: &FaultTarget, hold: &DurationExpr) -> Result<(), FaultError> {
        let first = self.steps.nth(0);
        match self.state.plan_now(fault, target, hold.of(self.timing())).await {
            Ok(planned) => {
                first.update(|step| *step = planned);
                Ok(())
            }
            Err(error) => {
                // A sweep skips such a fault. For `pod-taking-writes`, the checks before the run could not find that out.
                if error.cause == Cause::NotApplicable {
                    first.update(|step| step.failure = Some(error.clone()));
                }
                Err(error)
            }
        }
    }

    /// Waits for the time of a step of `[[then]]`, and performs it. A power cut begins early, so that its stall ends when it is
    /// due.
    async fn run_later_step(&self, step: Step) -> Result<(), Stop> {
        let lead_time = self.state.drill.lead_time(&step, self.timing());
        let Step { at, action } = step;
        let delay = at.of(self.timing());
        let due = self.state.clock.now().plus(delay);
        sleep(delay - lead_time).await;
        match action {
            Action::Fault { fault, target, hold, is_optional } => {
                let early_for = (!lead_time.is_zero()).then_some(due);
                self.run_later_fault(LaterFault { at, fault, target, hold, is_optional }, early_for).await
            }
            Action::Command { text, name, timeout } => {
                let title = name.map_or_else(|| format!("the command at {at}"), |name| one_line(&name));
                Ok(self.run_command(&title, &text, timeout.as_ref()).await?)
            }
        }
    }

    /// Plans, injects, holds and repairs a later fault. If it has begun early to make room for a stall, `due` is its proper time.
    async fn run_later_fault(&self, later: LaterFault, due: Option<At>) -> Result<(), Stop> {
        let mut planned = self.plan_later_fault(&later).await;
        // Without a stall, there is no reason to be early. The target may not exist yet, or have no disk to stall.
        let has_stall = matches!(planned, Ok(Some(StepRecord { stall: Some(_), .. })));
        if !has_stall && let Some(due) = due {
            sleep(due.since(self.state.clock.now())).await;
            planned = self.plan_later_fault(&later).await;
        }
        let LaterFault { at, fault, hold, .. } = later;
        match planned {
            Ok(Some(step)) => self.run_planned_fault(step, &hold).await,
            Ok(None) => {
                self.state.report_progress(&format!("leaving out the optional fault at {at}, which can reach no replica now"));
                Ok(())
            }
            Err(error) => self.add_unplanned(format!("the fault at {at}"), fault, error),
        }
    }

    /// Chooses the targets of a later fault now. Returns `None` for an optional fault that would have no effect.
    async fn plan_later_fault(&self, later: &LaterFault) -> Result<Option<StepRecord>, FaultError> {
        if self.steps.has_failed_step() {
            return Err(FaultError::unhealthy("an earlier step has failed"));
        }
        let hold = later.hold.of(self.timing());
        if later.is_optional {
            self.plan_optional(&later.fault, later.target.clone(), hold).await
        } else {
            self.state.plan_now(&later.fault, &later.target, hold).await.map(Some)
        }
    }

    /// Plans a fault for those of its replicas that the steps so far leave within reach. Returns `None` if it would have no
    /// effect.
    async fn plan_optional(
        &self,
        fault: &Fault,
        mut target: FaultTarget,
        hold: Duration,
    ) -> Result<Option<StepRecord>, FaultError> {
        let RunState { options, application, .. } = self.state;
        let view = self.state.view_for(fault, &target).await?;
        if let (FaultTarget::Replicas { numbers, .. }, Some(load)) = (&mut target, application) {
            let reachable = self.steps.read(|steps| reachable_replicas(fault, &view.pods, steps, &load.history().frames));
            *numbers = reachable.into_iter().filter(|number| numbers.contains(number)).collect();
        }
        let Ok(step) = self.state.planner().plan(fault, &target, &view, options.seed) else { return Ok(None) };
        match check_effect(&step, hold, &view, options).await {
            Ok(()) => Ok(Some(step)),
            Err(error) if error.cause == Cause::NotApplicable => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Adds a fault that has its targets to the steps, and injects, holds and repairs it.
    async fn run_planned_fault(&self, planned: StepRecord, hold: &DurationExpr) -> Result<(), Stop> {
        let step = self.steps.add(planned);
        self.inject(step, hold).await?;
        self.hold_and_repair(step, hold).await;
        Ok(())
    }

    /// Records a fault that has found no target. Only an error of ours ends the run.
    fn add_unplanned(&self, title: String, fault: Fault, error: FaultError) -> Result<(), Stop> {
        if error.cause == Cause::Ours {
            return Err(error.into());
        }
        let failure = error.performing(format!("begin {title}"));
        self.state.report_progress(&failure.message);
        self.steps.add(StepRecord { title, fault: Some(fault), failure: Some(failure), ..StepRecord::default() });
        Ok(())
    }

    /// Runs a command of the user as a step. If the application is to blame for its failure, that is only recorded in the step.
    async fn run_command(&self, title: &str, text: &str, timeout: Option<&DurationExpr>) -> Result<(), Failure> {
        // A command may rely on the faults before it, as a promotion does, so it is left out if one of them has failed.
        if let Some(failure) = self.steps.first_failed_fault() {
            // It may be meant to undo an earlier command, and the application cannot be expected to recover without it.
            if self.steps.has_run_a_command() {
                return Err(Failure::user(format!("{failure}, so {title} was left out")));
            }
            return Ok(());
        }
        let step = self.steps.add(StepRecord { title: title.to_owned(), ..StepRecord::default() });
        step.mark(Milestone::InjectionStarted);
        if let Err(failure) = self.state.run_command(title, text, timeout).await {
            if failure.blame != Blame::Application {
                return Err(failure);
            }
            step.update(|step| step.failure = Some(FaultError::unhealthy(failure)));
        }
        step.end();
        if let Some(load) = &self.state.application {
            load.reload_secrets().await;
        }
        Ok(())
    }

    /// Keeps our own connections away from the faults that are active or about to begin.
    fn avoid_disturbed_nodes(&self) {
        if let Some(load) = &self.state.application {
            load.avoid(&self.steps.disturbed_nodes(&self.state.record.before));
        }
    }
}

/// Returns the numbers of the replicas among `pods` that still run, and that `fault` can hit after the `steps` so far.
fn reachable_replicas(fault: &Fault, pods: &[PodView], steps: &[StepRecord], frames: &[Frame]) -> Vec<usize> {
    let history = PodHistory::new(frames, At::ZERO, &injected_acts(steps), Vec::new()).with_dead(crashed_containers(steps));
    let running = pods.iter().filter(|view| !history.has_ended(&view.pod.containers));
    running.filter(|view| can_hit(fault, &view.pod, steps)).filter_map(|view| view.replica).collect()
}
