//! The life of one fault: it is injected, proven, held, and proven again. `repair.rs` then undoes it.

use super::steps::{Milestone, StepHandle};
use super::{ActInProgress, Stop, Timeline, dead_man_timeout};
use crate::run::options::{HOLDING, Stage};
use crate::run::state::RunState;
use crate::workload::etcd_keys::read_prefix;
use futures::FutureExt as _;
use futures::future::join_all;
use ktcw_fault::inject::{PROOF_TIMEOUT, await_proof, perform};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::script::Script;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::step::ClaimCheck;
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// The timeout of the second proof. It is short, because the claim has held before and there is nothing to wait for.
const SECOND_PROOF_TIMEOUT: Duration = Duration::from_millis(300);

/// When the effects of a fault are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ProofTime {
    AfterInjection,
    /// The second proof, at the end of the hold, shows that the effects have lasted.
    BeforeRepair,
}

impl<'a> Timeline<'a> {
    /// Injects the fault of a step and proves that it has taken effect. Its repair is in the journal before anything is changed.
    ///
    /// If the application keeps a fault for pods from being injected, that is only recorded in the step, and the run goes on.
    pub(super) async fn inject(&self, step: StepHandle<'_>, hold: &DurationExpr) -> Result<(), Stop> {
        let script = step.script();
        let arming = self.ensure_repair(&script, dead_man_timeout(hold, &script, self.timing()));
        // Both may wait for a node, and the fault is due now.
        let (armed, ()) = tokio::join!(arming, self.note_write_pod(step));
        armed?;
        // This moves our own connections, and does not change the targets.
        self.avoid_disturbed_nodes();
        self.stall_disks(step, &script).await?;

        step.mark(Milestone::InjectionStarted);
        step.interrupt_other_faults(&script.inject);
        for batch in self.injection_batches(&script) {
            if batch.iter().any(|act| matches!(act, Act::SaveSnapshot { .. })) {
                self.note_snapshot_revision().await?;
            }
            if let Err(error) = self.perform_together(batch).await {
                return self.handle_failed_injection(step, error);
            }
        }
        step.mark(Milestone::Injected);

        let (is_proven, noted) = tokio::join!(self.prove(step, ProofTime::AfterInjection), self.note_crashed_containers(step));
        noted?;
        // A power cut follows only after a crash that the old file system has survived.
        let is_proven = is_proven || self.fall_back_to_power_cut(step, hold).await?;
        step.mark(Milestone::ProofEnded);
        if is_proven { Ok(()) } else { Err(Stop::Unproven) }
    }

    /// Groups the acts that inject a fault into batches that run one after the other.
    fn injection_batches<'s>(&self, script: &'s Script) -> impl Iterator<Item = &'s [Act]> + use<'s> {
        let acts = if self.state.injector.skips_injection() { &[][..] } else { &script.inject };
        let batch_size = if script.is_sequence { 1 } else { usize::MAX };
        acts.chunks(batch_size)
    }

    /// Performs these acts at once, and waits for all of them. Of several errors, returns the one whose [`Cause`] sorts first,
    /// so that a failure of ours is never blamed on the cluster.
    async fn perform_together(&self, acts: &[Act]) -> Result<(), FaultError> {
        let results = join_all(acts.iter().map(|act| self.start_act(act))).await;
        let errors = results.into_iter().filter_map(Result::err);
        errors.min_by_key(|error| error.cause).map_or(Ok(()), Err)
    }

    /// Decides whether the run goes on after an act of an injection has failed. It does only after a fault for pods, because the
    /// application may have made that fault impossible.
    fn handle_failed_injection(&self, step: StepHandle<'_>, error: FaultError) -> Result<(), Stop> {
        self.state.report_progress(&error.message);
        let is_for_pods = step.read(|step| step.fault.as_ref().is_some_and(Fault::is_for_pods));
        if error.cause != Cause::Ours && is_for_pods {
            step.update(|step| step.failure = Some(error));
            step.mark(Milestone::Injected);
            Ok(())
        } else if error.cause == Cause::Defect {
            Err(Stop::MissedRecovery(error.message))
        } else {
            Err(error.into())
        }
    }

    /// Reports an act, and returns the future that performs it. The final repair waits for the act, unless it can be cancelled.
    pub(super) fn start_act(&self, act: &Act) -> ActInProgress<'a> {
        self.state.report_act(act);
        let state = self.state;
        let owned_act = act.clone();
        let in_progress = async move { perform(&state.etcd_cluster, state.injector, &owned_act).await }.boxed_local().shared();
        if !act.is_cancellable() {
            self.uncancellable_acts.borrow_mut().push(in_progress.clone());
        }
        in_progress
    }

    /// Records which pod takes the client's writes, unless the step has chosen its target by that pod and so knows it already.
    async fn note_write_pod(&self, step: StepHandle<'_>) {
        if step.read(|step| step.write_pod.is_none()) {
            let write_pod = self.state.write_pod().await;
            step.update(|step| step.write_pod = write_pod);
        }
    }

    /// Records etcd's current revision, which the snapshot that is about to be taken must contain.
    async fn note_snapshot_revision(&self) -> Result<(), Failure> {
        let RunState { etcd_cluster, key_prefix, .. } = self.state;
        let link = etcd_cluster.link(0).ok_or_else(|| Failure::ours("there is no member"))?;
        let (revision, _) = read_prefix(&link, key_prefix, etcd_cluster.ask_timeout()).await.map_err(Failure::application)?;
        self.snapshot_revision.set(Some(revision));
        Ok(())
    }

    /// Asks the injector to prove the step's claims, and records the results. Returns whether all of them have held.
    /// Claims that only the samples of etcd can show are left to the judge.
    pub(super) async fn prove(&self, step: StepHandle<'_>, time: ProofTime) -> bool {
        let record = step.snapshot();
        let is_first_proof = time == ProofTime::AfterInjection;
        let claims = record.script.claims.iter().filter(|claim| !claim.observed());
        let claims = claims.filter(|claim| is_first_proof || record.needs_second_proof(claim));
        let checks = join_all(claims.map(|claim| self.check_claim(claim, time))).await;
        let all_hold = checks.iter().all(|check| check.proof.held);
        step.update(|step| {
            // A later fault may have stopped the node meanwhile, and then the second proof means nothing.
            if is_first_proof || step.interrupted.is_none() {
                step.proofs.extend(checks);
            }
        });
        all_hold
    }

    async fn check_claim(&self, claim: &Claim, time: ProofTime) -> ClaimCheck {
        let before_repair = time == ProofTime::BeforeRepair;
        let timeout = if before_repair { SECOND_PROOF_TIMEOUT } else { PROOF_TIMEOUT };
        let proof = await_proof(self.state.injector, claim, timeout).await;
        ClaimCheck { at: self.state.clock.now(), claim: claim.clone(), before_repair, proof }
    }

    /// Keeps a fault active for its time, proves that it has lasted, and repairs it. A failed step is repaired at once.
    pub(super) async fn hold_and_repair(&self, step: StepHandle<'_>, hold: &DurationExpr) {
        let has_hold = step.read(|step| step.fault.as_ref().is_none_or(|fault| !fault.kind().is_repaired_at_once()));
        if has_hold && step.read(|step| step.failure.is_none()) {
            let hold = hold.of(self.timing());
            self.report_hold(step, hold);
            sleep(hold).await;
            // The judge reads the result from the record.
            self.prove(step, ProofTime::BeforeRepair).await;
        }
        self.repair_step(step).await;
    }

    /// Tells the user how long the fault stays. Names the fault if the drill has several steps.
    fn report_hold(&self, step: StepHandle<'_>, hold: Duration) {
        let host_time = self.state.record.environment.time_dilation.to_host(hold);
        let title = if self.state.drill.then.is_empty() { String::new() } else { step.read(|step| format!(": {}", step.title)) };
        self.state.report_stage(Stage::Hold(host_time), &format!("{HOLDING} {}{title}", self.state.in_real_time(hold)));
    }
}
