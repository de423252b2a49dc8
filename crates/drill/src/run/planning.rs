//! Plans one fault: chooses its nodes or pods, and compiles its script. The first fault is planned before the run, and each later
//! one at its own moment, for the cluster as it is then.

use crate::run::data_targets::same_turn;
use crate::run::options::Options;
use crate::run::state::RunState;
use ktcw_application::interface::Application;
use ktcw_fault::choose::choose;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::kinds::Scene;
use ktcw_fault::kinds::disk::volumes_elsewhere;
use ktcw_fault::kinds::restore::SNAPSHOT;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::disk::{DataDisk, PodVolume};
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::{Fault, Sides};
use ktcw_fault::model::profile::Effect;
use ktcw_fault::model::sample::{DiskSample, SampledContainer};
use ktcw_fault::model::target::{Chosen, FaultTarget, NoTarget};
use ktcw_fault::model::view::{ClusterView, MemberView, PodView};
use ktcw_judge::check::etcd::figures::silence;
use ktcw_judge::check::etcd::targets::{TargetRole, members_between, target_role};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::step::{CrashRecord, StallRecord, StallSample, StepRecord};
use ktcw_model::cluster_time::{sleep, timeout};
use ktcw_model::spec::NodeName;
use std::time::Duration;

/// How many election timeouts a fault waits for its target, if no node has the role that it aims at.
pub(super) const ROLE_WAIT_ELECTIONS: u32 = 10;
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a fault waits to learn where the volumes are now. Without an answer, it uses what it knew before the run.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

/// Turns a fault and its targeting rule into a step. It does no I/O.
#[derive(Clone, Copy)]
pub(super) struct StepPlanner<'a> {
    pub drill: &'a Drill,
    pub etcd_cluster: &'a EtcdCluster,
    pub options: &'a Options,
}

impl StepPlanner<'_> {
    /// Chooses the targets of a fault in `view`, and compiles its script. `seed` decides among several candidates.
    pub(super) fn plan(self, fault: &Fault, target: &FaultTarget, view: &ClusterView, seed: u64) -> Result<StepRecord, NoTarget> {
        let StepPlanner { drill, etcd_cluster, options } = self;
        let fault = drill.with_default_stall(fault);
        let chosen = choose(&drill.request(&fault, target), view, seed)?;
        let mut script = fault.for_database_size(view.database_size()).kind().script(&Scene {
            target,
            nodes: &chosen.nodes,
            pods: &chosen.pods,
            members: &etcd_cluster.nodes(),
            hosts: &view.hosts,
            timing: &etcd_cluster.environment.timing,
            snapshot: &options.directory.join(SNAPSHOT).display().to_string(),
        });
        // The judge checks observed claims in the samples of etcd, which only a drill that watches etcd has.
        script.claims.retain(|claim| drill.watches_etcd() || !claim.observed());
        let title = script.inject.iter().map(Act::to_string).collect::<Vec<_>>().join(", ");

        // A crash and a stall only reach the volume disk, so the report names the data that the targets keep elsewhere.
        let pods_on_targets = view.pods.iter().filter(|pod| chosen.nodes.contains(&pod.pod.node));
        let missed = volumes_elsewhere(pods_on_targets, view);
        let crash = match fault {
            Fault::Crash { .. } => Some(CrashRecord { containers: Vec::new(), missed: missed.clone() }),
            Fault::LoseVolume { .. } => Some(CrashRecord::default()),
            _ => None,
        };
        let stall = self.plan_stall(&fault, &chosen, view).map(|stall| StallRecord { missed, ..stall });
        Ok(StepRecord { title, fault: Some(fault), chosen, script, stall, crash, ..StepRecord::default() })
    }

    /// Plans the stall before a power cut or a crash. Returns `None` if there is no disk to stall.
    fn plan_stall(self, fault: &Fault, chosen: &Chosen, view: &ClusterView) -> Option<StallRecord> {
        let mut plan = fault.kind().stall(chosen, view)?;
        if self.drill.watches_etcd() {
            // etcd would elect a new leader during the stall, and its limits count from the cut.
            plan.disks.retain(|(_, disk)| *disk != DataDisk::Etcd);
        }
        if plan.disks.is_empty() {
            return None;
        }
        let mut samples = Vec::new();
        // Without a client, there is no loss to explain.
        if self.drill.client.is_some() {
            samples.extend(chosen.nodes.iter().filter_map(|node| plan_sample(node, view)));
        }
        Some(StallRecord { plan, began: None, missed: Vec::new(), samples })
    }
}

/// Plans a look at the application's files on a node. Returns `None` if it has no pod there.
fn plan_sample(node: &NodeName, view: &ClusterView) -> Option<StallSample> {
    let on_node: Vec<&PodView> = view.pods.iter().filter(|pod| pod.pod.node == *node).collect();
    let with_volume_there = on_node.iter().filter(|pod| view.uses_volume_disk(pod));
    let containers = on_node.iter().copied().flat_map(SampledContainer::all_of).collect();
    (!on_node.is_empty()).then(|| StallSample {
        node: node.clone(),
        pods: with_volume_there.map(|view| view.pod.clone()).collect(),
        unmounted: on_node.iter().copied().flat_map(unmounted_volumes).collect(),
        at: None,
        seen: DiskSample { containers, ..DiskSample::default() },
    })
}

/// The volumes to which the pod cannot write once it has started.
fn unmounted_volumes(view: &PodView) -> Vec<PodVolume> {
    let mounts = view.containers.iter().flat_map(|container| container.mounts.values());
    let mounted: Vec<_> = mounts.filter_map(|storage| storage.volume()).collect();
    let unmounted = view.volumes.iter().filter(|volume| !mounted.contains(volume));
    unmounted.map(|volume| PodVolume { pod: view.pod.name.clone(), volume: volume.clone() }).collect()
}

/// Fails if the fault would prove nothing on these targets, or destroy the user's work.
pub(super) async fn check_effect(
    step: &StepRecord,
    hold: Duration,
    view: &ClusterView,
    options: &Options,
) -> Result<(), FaultError> {
    let StepRecord { fault: Some(fault), chosen, .. } = step else { return Ok(()) };
    fault.kind().applies(chosen, view)?;
    match &options.application {
        Some(application) => application.check_harm(fault, chosen, hold).await,
        None => Ok(()),
    }
}

/// Whether the choice of targets, or the script, depends on where the application's pods run now.
fn needs_current_pods(fault: &Fault, target: &FaultTarget) -> bool {
    target.needs_pods() || *target == FaultTarget::Worker || matches!(fault, Fault::Partition { from, .. } if *from != Sides::Api)
}

/// Lists the application's pods, unless the API is slow, fails, or shows none.
async fn try_to_list_pods(application: &dyn Application) -> Option<Vec<PodView>> {
    let pods = timeout(REFRESH_TIMEOUT, application.pods("")).await.ok()?.ok()?;
    (!pods.is_empty()).then_some(pods)
}

impl RunState<'_> {
    pub(super) fn planner(&self) -> StepPlanner<'_> {
        StepPlanner { drill: self.drill, etcd_cluster: &self.etcd_cluster, options: self.options }
    }

    /// Plans a fault for the cluster as it is now. Waits for an election that an earlier fault has caused.
    pub(super) async fn plan_now(&self, fault: &Fault, target: &FaultTarget, hold: Duration) -> Result<StepRecord, FaultError> {
        self.plan_with_seed(fault, target, hold, self.options.seed).await
    }

    /// Plans a fault like `plan_now`, but with another seed to choose among several targets. Fails if the fault would have no
    /// effect, or would destroy the user's work.
    pub(super) async fn plan_with_seed(
        &self,
        fault: &Fault,
        target: &FaultTarget,
        hold: Duration,
        seed: u64,
    ) -> Result<StepRecord, FaultError> {
        // A role such as that of the leader is vacant during an election.
        let aims_at_a_role = target_role(target) != TargetRole::Nothing;
        let deadline = self.clock.now().plus(self.etcd_cluster.environment.timing.election() * ROLE_WAIT_ELECTIONS);
        loop {
            let mut view = self.view_for(fault, target).await?;
            let write_pod = self.match_data_target(target, &mut view.pods).await?.map(Ok);
            let seed = match target {
                FaultTarget::EachDataNode => same_turn(fault, &self.record.before.pods, &view.pods, seed),
                _ => seed,
            };
            match self.planner().plan(fault, target, &view, seed) {
                Ok(step) => {
                    check_effect(&step, hold, &view, self.options).await?;
                    return Ok(StepRecord { write_pod, ..step });
                }
                Err(_) if aims_at_a_role && self.clock.now() < deadline => sleep(ROLE_POLL_INTERVAL).await,
                Err(no_target) => return Err(FaultError::unhealthy(no_target)),
            }
        }
    }

    /// Returns the view from before the run, with those parts brought up to date that this fault needs. It asks the API for
    /// nothing else, because an earlier fault may have stopped it.
    pub(super) async fn view_for(&self, fault: &Fault, target: &FaultTarget) -> Result<ClusterView, FaultError> {
        let mut view = ClusterView { members: self.members_now(), ..self.record.before.clone() };
        if let (TargetRole::Lease(_) | TargetRole::VirtualAddress, Some(kube)) = (target_role(target), &self.options.kube) {
            view = kube.view().await.map_err(FaultError::ours)?.complete(view);
        }
        if let Some(application) = self.options.application.as_deref() {
            if needs_current_pods(fault, target) {
                view.pods = application.pods(target.selector().unwrap_or_default()).await.map_err(FaultError::ours)?;
            } else if self.depends_on_volumes(fault)
                && let Some(pods) = try_to_list_pods(application).await
            {
                view.pods = pods;
            }
        }
        // The user's commands may have created claims.
        let has_commands = self.drill.after_restore.is_some()
            || self.drill.backup.is_some()
            || self.drill.then.iter().any(|step| step.command.is_some());
        if has_commands
            && self.depends_on_volumes(fault)
            && let Some(kube) = &self.options.kube
            && let Ok(Ok(current)) = timeout(REFRESH_TIMEOUT, kube.view()).await
        {
            view.foreign_claims = current.foreign_claims;
        }
        Ok(view)
    }

    /// Returns the etcd members according to their latest samples, or as they were before the run if it takes no samples.
    pub(super) fn members_now(&self) -> Vec<MemberView> {
        let before = &self.record.before.members;
        let now = self.clock.now();
        match &self.cluster_load {
            Some(load) => members_between(before, &load.telemetry.recorded(), now.minus(silence(&self.record)), now),
            None => before.clone(),
        }
    }

    /// Whether the fault's effect depends on where the application keeps its data.
    pub(super) fn depends_on_volumes(&self, fault: &Fault) -> bool {
        self.drill.with_default_stall(fault).stall_ms() > 0
            || fault.kind().profile().is_some_and(|profile| matches!(profile.effect, Effect::Disk | Effect::Crash))
    }
}
