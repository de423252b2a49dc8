//! Chooses targets at the moment of their fault.
//!
//! On a busy host etcd may elect a new leader at any time; `leader-kill` must still hit the leader.

use crate::check::etcd::figures::silence;
use crate::check::etcd::targets::{TargetChange, TargetRole, members_between, target_changed, target_role};
use crate::history::step::StepRecord;
use crate::run::data_targets::same_turn;
use crate::run::options::Stage;
use crate::run::precheck::{RECHECK_ELECTIONS, check_effect, plan, recheck};
use crate::run::state::{ClusterLoad, RunState};
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::{Fault, Sides};
use ktcw_fault::model::profile::Effect;
use ktcw_fault::model::target::{FaultTarget, NoTarget};
use ktcw_fault::model::view::{ClusterView, MemberView};
use ktcw_model::cluster_time::{sleep, timeout};
use std::time::Duration;

/// How many targets to try before the run ends without a fault.
const MAX_CHOICES: u32 = 3;

/// How long a fault waits to learn where the volumes are now. Without an answer, it uses what it knew before the run.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

impl RunState<'_> {
    /// Measures the baseline until the targets match the drill's rule at its end. The error says why no fault was injected.
    pub(super) async fn confirm_target(&mut self) -> Result<(), String> {
        let not_injected = |why: String| format!("no fault was injected: {why}");
        let (fault, target, _) = self.drill.first_fault().ok_or_else(|| not_injected("the drill has none".to_owned()))?;
        let mut choices = 1;
        loop {
            self.baseline().await?;
            let (kube, members) = (self.options.kube.as_deref(), || self.members_now());
            let view = recheck(self.drill, &self.etcd_cluster, kube, &self.record.before, members).await.map_err(not_injected)?;
            self.record.before = view;
            let first = self.record.first_step();
            let Some(why) = target_changed(target, &first.chosen.nodes, &self.record.before) else { return Ok(()) };
            // A preparation was made for the first target only. It is undone at the end of the run.
            if choices == MAX_CHOICES || !first.script.prepare.is_empty() {
                return Err(not_injected(why.to_string()));
            }
            choices += 1;
            self.choose_new_target((fault, target), &why).map_err(|error| not_injected(error.to_string()))?;
        }
    }

    /// The etcd members according to their latest samples.
    fn members_now(&self) -> Vec<MemberView> {
        let (before, now) = (&self.record.before.members, self.clock.now());
        let sampled =
            |running: &ClusterLoad| members_between(before, &running.telemetry.recorded(), now.minus(silence(&self.record)), now);
        self.running.as_ref().map_or_else(|| before.clone(), sampled)
    }

    /// Chooses other targets by the same rule and seed.
    fn choose_new_target(&mut self, rule: (&Fault, &FaultTarget), why: &TargetChange) -> Result<(), NoTarget> {
        let RunState { drill, options, .. } = *self;
        self.record.steps = vec![plan(drill, rule, &self.record.before, &self.etcd_cluster, options, options.seed)?];
        self.announce_targets(Stage::TargetsChanged, &format!("{why}; {} now targets", drill.name));
        if let Some(running) = &self.running {
            running.load.prefer_member(self.untargeted_member());
        }
        Ok(())
    }

    /// Plans a fault for the cluster as it is now. Waits for an election that an earlier fault has caused.
    pub(super) async fn plan_now(&self, fault: &Fault, target: &FaultTarget, hold: Duration) -> Result<StepRecord, FaultError> {
        self.plan_with_seed(fault, target, hold, self.options.seed).await
    }

    /// Like `plan_now`, but another seed chooses among several targets.
    pub(super) async fn plan_with_seed(
        &self,
        fault: &Fault,
        target: &FaultTarget,
        hold: Duration,
        seed: u64,
    ) -> Result<StepRecord, FaultError> {
        let may_wait = target_role(target) != TargetRole::Nothing;
        let end = self.clock.now().plus(self.etcd_cluster.environment.timing.election() * RECHECK_ELECTIONS);
        loop {
            let mut view = self.view_for(fault, target).await?;
            let write_pod = self.match_data_target(target, &mut view.pods).await?.map(Ok);
            let seed = match target {
                FaultTarget::EachDataNode => same_turn(fault, &self.record.before.pods, &view.pods, seed),
                _ => seed,
            };
            match plan(self.drill, (fault, target), &view, &self.etcd_cluster, self.options, seed) {
                Ok(step) => {
                    return check_effect(&step, hold, &view, self.options).await.map(|()| StepRecord { write_pod, ..step });
                }
                Err(_) if may_wait && self.clock.now() < end => sleep(Duration::from_millis(100)).await,
                Err(no_target) => return Err(FaultError::unhealthy(no_target)),
            }
        }
    }

    /// Asks the API only for what the fault needs, because an earlier fault may have stopped it.
    pub(super) async fn view_for(&self, fault: &Fault, target: &FaultTarget) -> Result<ClusterView, FaultError> {
        let mut view = ClusterView { members: self.members_now(), ..self.record.before.clone() };
        if let (TargetRole::Lease(_) | TargetRole::VirtualAddress, Some(kube)) = (target_role(target), &self.options.kube) {
            view = kube.view().await.map_err(FaultError::ours)?.complete(view);
        }
        if let Some(application) = &self.options.application
            && (target.needs_pods()
                || *target == FaultTarget::Worker
                || matches!(fault, Fault::Partition { from, .. } if *from != Sides::Api))
        {
            view.pods = application.pods(target.selector().unwrap_or_default()).await.map_err(FaultError::ours)?;
        } else if let Some(application) = self.options.application.as_ref().filter(|_| self.depends_on_volumes(fault))
            && let Ok(Ok(pods)) = timeout(REFRESH_TIMEOUT, application.pods("")).await
            && !pods.is_empty()
        {
            view.pods = pods;
        }
        // The user's commands may have created claims.
        let has_commands = self.drill.after_restore.is_some() || self.drill.then.iter().any(|step| step.command.is_some());
        if let Some(kube) = self.options.kube.as_ref().filter(|_| has_commands && self.depends_on_volumes(fault))
            && let Ok(Ok(now)) = timeout(REFRESH_TIMEOUT, kube.view()).await
        {
            view.foreign_claims = now.foreign_claims;
        }
        Ok(view)
    }

    /// Whether the fault's effect depends on where the application keeps its data.
    pub(super) fn depends_on_volumes(&self, fault: &Fault) -> bool {
        self.drill.with_default_stall(fault).stall_ms() > 0
            || fault.kind().profile().is_some_and(|profile| matches!(profile.effect, Effect::Disk | Effect::Crash))
    }
}
