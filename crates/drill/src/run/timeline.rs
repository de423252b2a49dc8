//! Performs the schedule of a drill. Its steps may overlap. Each fault is journalled, injected, proven, held and repaired.

mod power_cut;
mod rounds;

use crate::file::schedule::{Action, Step};
use crate::history::failure::{Blame, Failure};
use crate::history::marks::Marks;
use crate::history::ops::Restored;
use crate::history::pods::PodHistory;
use crate::history::record::Record;
use crate::history::step::{ClaimCheck, StepRecord, crashed_containers, injected_acts};
use crate::run::options::{HOLDING, Stage};
use crate::run::overlap::can_hit;
use crate::run::precheck::{check_effect, plan};
use crate::run::state::RunState;
use crate::workload::etcd_keys::read_prefix;
use futures::future::{LocalBoxFuture, Shared, join_all, try_join_all};
use futures::{FutureExt as _, TryFutureExt as _};
use ktcw_fault::active::{is_needless_after_power_cut, share_a_repair};
use ktcw_fault::inject::repair::{disarm_if_repaired, leftovers, undo};
use ktcw_fault::inject::{PROOF_TIMEOUT, await_proof, perform};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Clock};
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Injector, Leftover, Scope};
use ktcw_fault::model::script::Script;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_model::cluster_time::sleep;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::cell::{Cell, RefCell};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

/// How long after the planned repair the timers inside the targets fire: the longer of this and `DEAD_MAN_ELECTIONS` election timeouts.
const DEAD_MAN_MARGIN: Duration = Duration::from_secs(30);
const DEAD_MAN_ELECTIONS: u32 = 30;

/// Time from arming until the timers inside the targets repair the fault by themselves. They only fire if this program has died.
pub(crate) fn dead_man_timeout(hold: &DurationExpr, script: &Script, timing: &Timing) -> Duration {
    let margin = DEAD_MAN_MARGIN.max(timing.election() * DEAD_MAN_ELECTIONS);
    hold.of(timing) + margin + PROOF_TIMEOUT * 2 + script.allowance(timing)
}

/// Why a schedule did not run to its end.
#[derive(Debug)]
pub(super) enum Stop {
    /// The proofs of the step say what is missing.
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

/// What a timeline adds to the record.
pub(super) struct Done {
    steps: Vec<StepRecord>,
    /// Every snapshot of etcd that a step has taken contains this revision.
    snapshot_revision: Option<i64>,
    leftovers: Result<Vec<Leftover>, String>,
    ended: At,
}

impl Done {
    pub(crate) fn write_to(self, record: &mut Record) {
        if let Some(first) = self.steps.first().filter(|first| first.has_begun()) {
            let repair = self.steps.iter().filter_map(|step| step.repair).max();
            let StepRecord { inject, injected, proven, .. } = *first;
            record.marks = Marks { inject, injected, proven, repair, repaired: Some(self.ended), ..record.marks };
            record.restored =
                first.repair.zip(self.snapshot_revision).map(|(at, snapshot_revision)| Restored { at, snapshot_revision });
        }
        (record.steps, record.after.leftovers) = (self.steps, self.leftovers);
    }
}

type Performing<'a> = Shared<LocalBoxFuture<'a, Result<(), FaultError>>>;

pub(super) struct Timeline<'a> {
    state: &'a RunState<'a>,
    /// In the order of their start.
    steps: RefCell<Vec<StepRecord>>,
    snapshot_revision: Cell<Option<i64>>,
    /// The repairs that have not succeeded yet, with the time at which the nodes' own timers may do them.
    outstanding: RefCell<Vec<(Act, At)>>,
    /// One step at a time may replace the journal's entry and the timers.
    arming: tokio::sync::Mutex<()>,
    /// An abandoned act would continue on its node, so the final repair must not overtake it.
    acts: RefCell<Vec<Performing<'a>>>,
}

impl<'a> Timeline<'a> {
    pub(crate) fn new(state: &'a RunState<'a>) -> Timeline<'a> {
        let steps = RefCell::new(state.record.steps.clone());
        let (snapshot_revision, outstanding, arming, acts) = Default::default();
        Timeline { state, steps, snapshot_revision, outstanding, arming, acts }
    }

    /// With the latency that the baseline has measured, like the limits of the checks: a shorter fault would end before those limits.
    fn timing(&self) -> &Timing {
        &self.state.record.environment.timing
    }

    /// Sets a time of a step to now.
    fn mark(&self, index: usize, time: fn(&mut StepRecord) -> &mut Option<At>) {
        *time(&mut self.steps.borrow_mut()[index]) = Some(self.state.clock.now());
    }

    /// Ends at the first error. A step that the application may have made impossible is no error: it records its failure, and the active
    /// faults run to their end. In every case, `repair` must follow.
    pub(crate) async fn run(&self) -> Result<(), Stop> {
        let RunState { drill, record, .. } = self.state;
        if record.is_control {
            let length = drill.length(self.timing());
            let wait = self.state.in_real_time(length + drill.recovery.observe.of(self.timing()));
            self.state.report_progress(&format!("control run: the same probes without a fault, for {wait}"));
            let (write_pod, ()) = tokio::join!(self.state.await_write_pod(), sleep(length));
            if let Some(load) = &self.state.application {
                load.history().write_pod = write_pod;
            }
            return Ok(());
        }
        let later = try_join_all(drill.later_steps().map(|step| self.later(step))).map_ok(drop);
        let Some((fault, target, hold)) = drill.first_fault() else { return later.await };
        // Containers may have restarted during the baseline. Other targets have just been confirmed.
        if target.needs_pods() || self.state.depends_on_volumes(fault) && !drill.watches_etcd() {
            let planned = self.state.plan_now(fault, target, hold.of(self.timing())).await;
            // A sweep skips such a fault. For `pod-taking-writes`, the checks before the run could not find that out.
            if let Some(error) = planned.as_ref().err().filter(|error| error.cause == Cause::NotApplicable) {
                self.steps.borrow_mut()[0].failure = Some(error.clone());
            }
            self.steps.replace(vec![planned?]);
        }
        self.inject(0, hold).await?;
        tokio::try_join!(biased; self.hold(0, hold), later)?;
        Box::pin(self.later_rounds(fault, target, hold)).await
    }

    /// Returns its index.
    fn add(&self, step: StepRecord) -> usize {
        self.steps.borrow_mut().push(step);
        self.steps.borrow().len() - 1
    }

    fn has_failed_step(&self) -> bool {
        self.steps.borrow().iter().any(|step| step.failure.is_some())
    }

    async fn later(&self, step: Step) -> Result<(), Stop> {
        let lead_time = self.state.drill.lead_time(&step, self.timing());
        let Step { at, action } = step;
        let due = self.state.clock.now().plus(at.of(self.timing()));
        sleep(at.of(self.timing()) - lead_time).await;
        match action {
            Action::Fault { fault, target, hold, is_optional } => {
                let plan = async || match is_optional {
                    _ if self.has_failed_step() => Err(FaultError::unhealthy("an earlier step has failed")),
                    true => self.plan_optional(&fault, target.clone(), hold.of(self.timing())).await,
                    false => self.state.plan_now(&fault, &target, hold.of(self.timing())).await.map(Some),
                };
                let mut step = plan().await;
                // The target may not exist yet, or have no disk to stall.
                if !lead_time.is_zero() && !matches!(step, Ok(Some(StepRecord { stall: Some(_), .. }))) {
                    sleep(due.since(self.state.clock.now())).await;
                    step = plan().await;
                }
                match step {
                    Ok(Some(step)) => {
                        let index = self.add(step);
                        self.inject(index, &hold).await?;
                        self.hold(index, &hold).await?;
                    }
                    Ok(None) => self
                        .phases
                        .report_progress(&format!("leaving out the optional fault at {at}, which can reach no replica now")),
                    Err(error) => self.add_unplanned(format!("the fault at {at}"), fault, error)?,
                }
            }
            Action::Command { text, name, timeout } => {
                let title = name.map_or_else(|| format!("the command at {at}"), |name| one_line(&name));
                self.run_command(&title, &text, timeout.as_ref()).await?;
            }
        }
        Ok(())
    }

    /// Records a fault that has found no target. Only an error of ours ends the run.
    fn add_unplanned(&self, title: String, fault: Fault, error: FaultError) -> Result<(), Stop> {
        if error.cause == Cause::Ours {
            return Err(error.into());
        }
        let failure = error.performing(format!("begin {title}"));
        self.state.report_progress(&failure.message);
        self.add(StepRecord { title, fault: Some(fault), failure: Some(failure), ..StepRecord::default() });
        Ok(())
    }

    async fn run_command(&self, title: &str, text: &str, timeout: Option<&DurationExpr>) -> Result<(), Failure> {
        // A command may rely on the faults before it, as a promotion does.
        let missing_fault = self.steps.borrow().iter().filter(|step| step.fault.is_some()).find_map(|step| step.failure.clone());
        if let Some(failure) = missing_fault {
            // It may be meant to undo an earlier command, and the application cannot be expected to recover without it.
            let has_run_one = self.steps.borrow().iter().any(|step| step.fault.is_none());
            return if has_run_one { Err(Failure::user(format!("{failure}, so {title} was left out"))) } else { Ok(()) };
        }
        let index = self.add(StepRecord { title: title.to_owned(), ..StepRecord::default() });
        self.mark(index, |step| &mut step.inject);
        match self.state.run_command(title, text, timeout).await {
            Err(failure) if failure.blame != Blame::Application => return Err(failure),
            result => self.steps.borrow_mut()[index].failure = result.err().map(FaultError::unhealthy),
        }
        self.end(index);
        if let Some(load) = &self.state.application {
            load.reload_secrets().await;
        }
        Ok(())
    }

    /// Plans the fault for those of its replicas that the steps so far leave within reach. `None`: it would have no effect.
    async fn plan_optional(
        &self,
        fault: &Fault,
        mut target: FaultTarget,
        hold: Duration,
    ) -> Result<Option<StepRecord>, FaultError> {
        let RunState { drill, etcd_cluster, options, application, .. } = self.state;
        let view = self.state.view_for(fault, &target).await?;
        if let (FaultTarget::Replicas { numbers, .. }, Some(load)) = (&mut target, application) {
            let (steps, history) = (self.steps.borrow(), load.history());
            let pods = PodHistory::new(&history.frames, At::ZERO, &injected_acts(&steps), Vec::new())
                .with_dead(crashed_containers(&steps));
            let reachable = view.pods.iter().filter(|it| !pods.has_ended(&it.pod.containers) && can_hit(fault, &it.pod, &steps));
            *numbers = reachable.filter_map(|pod| pod.replica).filter(|number| numbers.contains(number)).collect();
        }
        let Ok(step) = plan(drill, (fault, &target), &view, etcd_cluster, options, options.seed) else { return Ok(None) };
        match check_effect(&step, hold, &view, options).await {
            Err(error) if error.cause == Cause::NotApplicable => Ok(None),
            checked => checked.map(|()| Some(step)),
        }
    }

    async fn inject(&self, index: usize, hold: &DurationExpr) -> Result<(), Stop> {
        let script = self.steps.borrow()[index].script.clone();
        let arming = self.ensure_repair(&script, dead_man_timeout(hold, &script, self.timing()));
        // Both may wait for a node, and the fault is due now.
        let (armed, ()) = tokio::join!(arming, self.note_write_pod(index));
        armed?;
        self.avoid_disturbed_nodes();
        self.stall(index, &script).await?;
        self.mark(index, |step| &mut step.inject);
        self.interrupt_other_faults(index, &script.inject);
        let acts = if self.state.injector.skips_injection() { &[][..] } else { &script.inject };
        for together in acts.chunks(if script.is_sequence { 1 } else { usize::MAX }) {
            if together.iter().any(|act| matches!(act, Act::SaveSnapshot { .. })) {
                self.note_snapshot_revision().await?;
            }
            let errors = join_all(together.iter().map(|act| self.start(act))).await.into_iter().filter_map(Result::err);
            let Some(error) = errors.min_by_key(|error| error.cause) else { continue };
            self.state.report_progress(&error.message);
            let step = &mut self.steps.borrow_mut()[index];
            if error.cause != Cause::Ours && step.fault.as_ref().is_some_and(Fault::is_for_pods) {
                (step.failure, step.injected) = (Some(error), Some(self.state.clock.now()));
                return Ok(());
            }
            return Err(if error.cause == Cause::Defect { Stop::MissedRecovery(error.message) } else { error.into() });
        }
        self.mark(index, |step| &mut step.injected);
        let (is_proven, noted) = tokio::join!(self.prove(index, false), self.note_crashed_containers(index));
        noted?;
        let is_proven = is_proven || self.fall_back_to_power_cut(index, hold).await?;
        self.mark(index, |step| &mut step.proven);
        if is_proven { Ok(()) } else { Err(Stop::Unproven) }
    }

    /// Unless the step has chosen its target by that pod, and so knows it already.
    async fn note_write_pod(&self, index: usize) {
        if self.steps.borrow()[index].write_pod.is_none() {
            let write_pod = self.state.write_pod().await;
            self.steps.borrow_mut()[index].write_pod = write_pod;
        }
    }

    /// Keeps our own connections away from the faults that are active or about to begin.
    fn avoid_disturbed_nodes(&self) {
        let steps = self.steps.borrow();
        let active = steps.iter().filter(|step| step.repaired.is_none());
        let disturbed = active.flat_map(|step| step.disturbed_nodes(&self.state.record.before)).collect();
        self.state.application.iter().for_each(|load| load.avoid(&disturbed));
    }

    fn start(&self, act: &Act) -> Performing<'a> {
        self.state.report_act(act);
        let (state, own) = (self.state, act.clone());
        let performing = async move { perform(&state.etcd_cluster, state.injector, &own).await }.boxed_local().shared();
        self.acts.borrow_mut().extend((!act.is_cancellable()).then(|| performing.clone()));
        performing
    }

    /// A node that is off or suspended cannot prove its other faults, and most of them end with its power.
    fn interrupt_other_faults(&self, index: usize, acts: &[Act]) {
        let stopped: Vec<&NodeName> = acts.iter().filter(|act| act.stops_vms()).flat_map(Act::nodes).collect();
        for (other, step) in self.steps.borrow_mut().iter_mut().enumerate() {
            if other != index && step.repair.is_none() && step.script.touches().iter().any(|node| stopped.contains(&node)) {
                step.interrupted.get_or_insert(self.state.clock.now());
            }
        }
    }

    async fn note_snapshot_revision(&self) -> Result<(), Failure> {
        let RunState { etcd_cluster, prefix, .. } = self.state;
        let link = etcd_cluster.link(0).ok_or_else(|| Failure::ours("there is no member"))?;
        let (revision, _) = read_prefix(&link, prefix, etcd_cluster.ask_timeout()).await.map_err(Failure::application)?;
        self.snapshot_revision.set(Some(revision));
        Ok(())
    }

    /// Journals the repair and starts timers on the nodes, in case this process is killed.
    pub(super) async fn ensure_repair(&self, script: &Script, after: Duration) -> Result<(), Failure> {
        let (_alone, now) = (self.arming.lock().await, self.state.clock.now());
        if let Some((act, _)) =
            self.outstanding.borrow().iter().find(|(act, _)| script.repair.iter().any(|own| share_a_repair(own, act)))
        {
            return Err(Failure::user(format!(
                "two faults of the same kind overlap on one target, and would share one repair ({act})"
            )));
        }
        self.outstanding.borrow_mut().extend(script.repair.iter().map(|act| (act.clone(), now.plus(after))));
        self.state.log.record(&self.state.pending(&self.outstanding_acts())).map_err(Failure::ours)?;
        // New timers replace all earlier ones on their nodes.
        let nodes = script.touches();
        let is_there = |(act, _): &&(Act, At)| script.repair.contains(act) || act.nodes().iter().any(|node| nodes.contains(node));
        let (acts, due): (Vec<Act>, Vec<At>) = self.outstanding.borrow().iter().filter(is_there).cloned().unzip();
        self.state.injector.arm(&acts, due.into_iter().max().map_or(after, |due| due.since(now))).await.map_err(Failure::ours)
    }

    /// In the order of their scripts, but VMs are started first: they must be on before anything can be undone in them.
    fn outstanding_acts(&self) -> Vec<Act> {
        let mut acts: Vec<Act> = self.outstanding.borrow().iter().map(|(act, _)| act.clone()).collect();
        acts.sort_by_key(|act| !act.starts_vms());
        acts
    }

    /// Asks the injector for proof of the step's claims. `before_repair`: this is the second proof, at the end of the hold.
    async fn prove(&self, index: usize, before_repair: bool) -> bool {
        let step = self.steps.borrow()[index].clone();
        let claims =
            step.script.claims.iter().filter(|claim| !claim.observed() && (!before_repair || step.needs_second_proof(claim)));
        let proofs = join_all(claims.map(|claim| check_claim(self.state.injector, claim, before_repair, self.state.clock))).await;
        let all_hold = proofs.iter().all(|check| check.proof.held);
        let step = &mut self.steps.borrow_mut()[index];
        // A later fault may have stopped the node meanwhile.
        step.proofs.extend(proofs.into_iter().filter(|_| !before_repair || step.interrupted.is_none()));
        all_hold
    }

    async fn hold(&self, index: usize, hold: &DurationExpr) -> Result<(), Stop> {
        let hold = hold.of(self.timing());
        let real = self.state.record.environment.time_dilation.to_host(hold);
        let which =
            if self.state.drill.then.is_empty() { String::new() } else { format!(": {}", self.steps.borrow()[index].title) };
        if self.steps.borrow()[index].failure.is_none() {
            self.state.report_stage(Stage::Hold(real), &format!("{HOLDING} {}{which}", self.state.in_real_time(hold)));
            sleep(hold).await;
            self.prove(index, true).await;
        }
        self.mark(index, |step| &mut step.repair);
        let repair = self.steps.borrow()[index].script.repair.clone();
        for act in &repair {
            // What fails here is repeated at the end.
            if self.has_lost_power(index, act) || self.repair_with(index, act).await.is_ok() {
                self.outstanding.borrow_mut().retain(|(other, _)| other != act);
            }
        }
        if !self.outstanding.borrow().iter().any(|(act, _)| repair.contains(act)) {
            self.end(index);
            self.avoid_disturbed_nodes();
        }
        Ok(())
    }

    async fn repair_with(&self, index: usize, act: &Act) -> Result<(), FaultError> {
        self.interrupt_other_faults(index, std::slice::from_ref(act));
        self.state.with_load_backoff(self.start(act)).await?;
        if !act.powers_off().is_empty() {
            self.steps.borrow_mut()[index].power_cycles.push((self.state.clock.now(), act.clone()));
        }
        Ok(())
    }

    /// Whether a later power cut does what this repair would.
    fn has_lost_power(&self, index: usize, repair: &Act) -> bool {
        let steps = self.steps.borrow();
        let since = steps[index].injection().to;
        // The repair of a disk would end the stall before a cut.
        let is_about_to_cut = |step: &StepRecord| {
            matches!(repair, Act::ReleaseDisk { .. } | Act::RecoverDisk { .. })
                && step.stall.as_ref().is_some_and(|stall| stall.began.is_some())
                && step.injected.is_none()
        };
        let is_later = |step: &StepRecord| step.inject.is_some_and(|at| at > since) && step.injected.is_some();
        let later = steps.iter().filter(|step| is_later(step) || is_about_to_cut(step));
        let cycles = steps.iter().flat_map(|step| &step.power_cycles).filter(|(at, _)| *at > since).map(|(_, act)| act);
        let off: Vec<&NodeName> = later.flat_map(|step| &step.script.inject).chain(cycles).flat_map(Act::powers_off).collect();
        is_needless_after_power_cut(repair, &off)
    }

    /// Sets the remaining times of a step that has begun.
    fn end(&self, index: usize) {
        let step = &mut self.steps.borrow_mut()[index];
        if step.has_begun() {
            for time in [&mut step.injected, &mut step.repair, &mut step.repaired] {
                time.get_or_insert(self.state.clock.now());
            }
        }
    }

    /// Undoes whatever is left, waits until the targets have booted, and lists what is still there.
    pub(crate) async fn repair(self) -> (Result<(), String>, Done) {
        let RunState { etcd_cluster, injector, record, clock, .. } = self.state;
        let (mut repaired, mut left) = (Ok(()), Ok(Vec::new()));
        if !record.is_control {
            let _ = AssertUnwindSafe(join_all(self.acts.take())).catch_unwind().await;
            for step in self.steps.borrow_mut().iter_mut().filter(|step| step.has_begun() && step.repair.is_none()) {
                step.repair = Some(clock.now());
            }
            self.state.report_progress("checking that nothing is left of the fault");
            let (acts, tidy, state) = (self.outstanding_acts(), &self.state.tidy(), self.state);
            let (report_act, mut undone) = (|act: &Act| state.report_act(act), Vec::new());
            // The run is still measuring, so it checks the other nodes only when it has finished.
            let scope = Scope::of(self.steps.borrow().iter().map(|step| &step.script));
            let undoing = undo(etcd_cluster, *injector, &scope, &acts, tidy, &mut undone, &report_act);
            let undone = state.with_load_backoff(undoing).await;
            let count = self.steps.borrow().len();
            (0..count).for_each(|index| self.end(index));
            if undone.is_err() {
                left = leftovers(*injector, &scope, tidy).await.map_err(|error| error.to_string());
            }
            repaired = disarm_if_repaired(*injector, &scope, undone).await.map_err(|error| error.message);
        }
        let snapshot_revision = self.snapshot_revision.get();
        (repaired, Done { steps: self.steps.take(), snapshot_revision, leftovers: left, ended: clock.now() })
    }
}

/// `before_repair`: the claim has held before, so there is nothing to wait for.
async fn check_claim(injector: &dyn Injector, claim: &Claim, before_repair: bool, clock: Clock) -> ClaimCheck {
    let proof = await_proof(injector, claim, if before_repair { Duration::from_millis(300) } else { PROOF_TIMEOUT }).await;
    ClaimCheck { at: clock.now(), claim: claim.clone(), before_repair, proof }
}
