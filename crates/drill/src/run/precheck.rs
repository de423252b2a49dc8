//! Checks the cluster and the application before a drill, and has the first fault planned.
//!
//! These checks change nothing that needs a repair, so the caller may cancel them at any time.

use crate::run::data_targets::match_pods_behind_url;
use crate::run::options::{Options, RunError, Stage};
use crate::run::planning::{StepPlanner, check_effect};
use crate::run::state::Prechecked;
use futures::future::try_join_all;
use ktcw_application::interface::Application;
use ktcw_application::working::await_working;
use ktcw_fault::choose::{choose, data_turns};
use ktcw_fault::etcd::{EtcdCluster, disagreement, list_alarms, state, statuses, views};
use ktcw_fault::kinds::fill_quota::ensure_fill_fits;
use ktcw_fault::kinds::restore::ensure_restorable;
use ktcw_fault::kube::{Kube, KubeView};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Injector, RepairScope};
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::view::{ClusterView, MemberView, PodView, etcd_problem};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::attempts::STEADY;
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_judge::history::pods::Frame;
use ktcw_judge::history::step::StepRecord;
use ktcw_model::cluster_time::{describe, sleep};
use ktcw_model::spec::NodeName;
use ktcw_model::wait::{self, Readiness, TimedOut};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long Kubernetes may take to become healthy. A scheduler that lost its lease in the previous drill exits only some seconds
/// later, and must then start again and win an election.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(45);

/// Checks for leftovers, health, targets and disk space. The error says why the drill cannot run.
pub(crate) async fn precheck(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    options: &Options,
) -> Result<Prechecked, RunError> {
    let checks = Precheck { drill, etcd_cluster, injector, options };
    let mut view = checks.check_cluster().await?;
    let mut back_off_reset = Vec::new();
    if let Some(application) = options.application.as_deref() {
        let frame = checks.await_application(application).await?;
        back_off_reset = checks.reset_back_off(application, &frame).await?;
        checks.check_optional_steps(application, &view).await?;
        view.pods = checks.pods_for_first_fault(application).await?;
    }
    checks.check_nodes(&view)?;
    let first = checks.plan_first_fault(&view).await?;
    let data_turns = match drill.first_fault() {
        Some((fault, FaultTarget::EachDataNode, _)) => data_turns(fault, &view.pods).len(),
        _ => 0,
    };
    Ok(Prechecked { view, first, data_turns, back_off_reset })
}

/// The inputs that all checks share.
struct Precheck<'a> {
    drill: &'a Drill,
    etcd_cluster: &'a EtcdCluster,
    injector: &'a dyn Injector,
    options: &'a Options,
}

impl Precheck<'_> {
    /// Reads the state of the cluster. Fails if an earlier drill has left something behind, or else if the cluster is not
    /// healthy.
    async fn check_cluster(&self) -> Result<ClusterView, RunError> {
        let hosts = self.injector.hosts();
        // The search for leftovers waits up to a boot timeout for VMs that do not respond, so the health is checked and reported
        // meanwhile. A bad health does not end that search, because a leftover would be the better explanation.
        let health = async { Ok(self.healthy_view().await) };
        let ((), view) = tokio::try_join!(biased; self.ensure_no_leftovers(), health)?;
        Ok(ClusterView { hosts, ..view? })
    }

    async fn ensure_no_leftovers(&self) -> Result<(), RunError> {
        if !self.options.may_have_leftovers {
            return Ok(());
        }
        (self.options.progress)(Stage::Precheck, "checking for leftovers of earlier drills");
        match self.injector.leftovers(&RepairScope::AllNodes).await?.first() {
            Some(leftover) => Err(RunError::Leftovers(leftover.to_string())),
            None => Ok(()),
        }
    }

    /// Reads the state of etcd and Kubernetes. Fails if one of them is not healthy.
    async fn healthy_view(&self) -> Result<ClusterView, RunError> {
        let report = |problem: &str| (self.options.progress)(Stage::Other, &format!("the cluster is not healthy: {problem}"));
        let members = if self.drill.watches_etcd() {
            healthy_members(self.etcd_cluster).await.inspect_err(|why| report(why)).map_err(RunError::Unhealthy)?
        } else {
            // An API server that is ready vouches for its etcd member.
            self.etcd_cluster.nodes().into_iter().map(MemberView::unknown).collect()
        };
        let view = ClusterView { members, ..ClusterView::default() };
        let Some(kube) = self.options.kube.as_deref() else { return Ok(view) };
        let kube_view = healthy_kubernetes(kube, report).await.map_err(|error| RunError::Unhealthy(error.to_string()))?;
        Ok(kube_view.complete(view))
    }

    /// Waits until the application works, and returns its pods. After an earlier run, it may need as long as it would after a
    /// fault.
    async fn await_application(&self, application: &dyn Application) -> Result<Frame, RunError> {
        let Precheck { drill, options, .. } = *self;
        let timing = &self.etcd_cluster.environment.timing;
        let deadline = drill.recovery_limit(timing);
        let working = await_working(application, drill, timing, &options.healthy, deadline, |problem| {
            let line =
                format!("the application does not work; waiting up to {}: {}", describe(deadline), problem.with_its_output());
            (options.progress)(Stage::Other, &line);
        });
        match working.await {
            Ok(frame) => Ok(frame),
            Err(failure) if failure.blame == Blame::User => Err(RunError::Unusable(failure)),
            Err(failure) if !drill.logs => Err(RunError::ApplicationDown { failure, logs: Default::default() }),
            Err(failure) => Err(RunError::ApplicationDown { failure, logs: application.logs().await }),
        }
    }

    /// Restarts the kubelets that would delay the next restart of a container, and returns their nodes.
    ///
    /// A kubelet waits longer after each restart of a container, and forgets that only after ten minutes. Without this reset,
    /// each run of a series would be slower than the one before.
    async fn reset_back_off(&self, application: &dyn Application, frame: &Frame) -> Result<Vec<NodeName>, RunError> {
        // A run with rounds restarts all kubelets anyway.
        if self.options.is_control || self.drill.rounds != 1 {
            return Ok(Vec::new());
        }
        let nodes = Vec::from_iter(nodes_in_back_off(self.drill, frame));
        if nodes.is_empty() {
            return Ok(nodes);
        }
        let acts: Vec<Act> = nodes.iter().map(|node| Act::ResetBackOff { node: node.clone() }).collect();
        for act in &acts {
            (self.options.progress)(Stage::Act(act.clone()), &act.to_string());
        }
        try_join_all(acts.iter().map(|act| self.injector.perform(act))).await?;
        // A new kubelet may call its pods not ready until it has probed them.
        sleep(STEADY).await;
        self.await_application(application).await?;
        Ok(nodes)
    }

    /// Checks that each optional fault fits the healthy application. It may be left out because of an earlier fault, but not
    /// because of a mistake in its target.
    async fn check_optional_steps(&self, application: &dyn Application, view: &ClusterView) -> Result<(), RunError> {
        for step in self.drill.then.iter().filter(|step| step.optional) {
            let (Some(fault), Some(target)) = (&step.fault, &step.target) else { continue };
            let pods = application.pods(target.selector().unwrap_or_default()).await.map_err(RunError::Unusable)?;
            let view = ClusterView { pods, ..view.clone() };
            let chosen = choose(&self.drill.request(fault, target), &view, 0)?;
            let fault = self.drill.with_default_stall(fault);
            fault.kind().applies(&chosen, &view).map_err(|why| RunError::Unusable(Failure::user(why)))?;
        }
        Ok(())
    }

    /// Lists the application's pods, and marks those that the target of the first fault means.
    async fn pods_for_first_fault(&self, application: &dyn Application) -> Result<Vec<PodView>, RunError> {
        let selector = self.drill.target.as_ref().and_then(FaultTarget::selector).unwrap_or_default();
        let mut pods = application.pods(selector).await.map_err(RunError::Unusable)?;
        if self.drill.target == Some(FaultTarget::EachDataNode) {
            match_pods_behind_url(application, self.drill, &mut pods);
        }
        Ok(pods)
    }

    /// Checks that the cluster has the nodes and the claims that the drill needs. The pods and roles of later faults may not exist yet.
    fn check_nodes(&self, view: &ClusterView) -> Result<(), RunError> {
        for (fault, target) in self.drill.faults() {
            if matches!(target, FaultTarget::Node(_) | FaultTarget::Link(_) | FaultTarget::AllWorkers | FaultTarget::AllDataPods)
            {
                choose(&self.drill.request(fault, target), view, self.options.seed)?;
            }
        }
        Ok(self.drill.check_size(view.members.len(), view.control_planes.len(), view.workers.len())?)
    }

    /// Plans the first fault, if there is one, and checks that the disks have room for it. If it would have no effect,
    /// or would destroy the user's work, the step has that as its failure.
    async fn plan_first_fault(&self, view: &ClusterView) -> Result<Option<StepRecord>, RunError> {
        let Precheck { drill, etcd_cluster, injector, options } = *self;
        let Some((fault, target, hold)) = drill.first_fault() else { return Ok(None) };
        if drill.watches_etcd() {
            // This injects nothing. It marks the moment from which the logs are searched for alarming lines.
            injector.begin().await?;
        }
        if *target == FaultTarget::PodTakingWrites {
            // The client has not written yet, so the timeline chooses the pod.
            return Ok(Some(StepRecord {
                title: "not injected".to_owned(),
                fault: Some(fault.clone()),
                ..StepRecord::default()
            }));
        }
        let mut first = StepPlanner { drill, etcd_cluster, options }.plan(fault, target, view, options.seed)?;
        ensure_fill_fits(&drill.name, fault, view.database_size(), etcd_cluster.quota_mib)?;
        if matches!(fault, Fault::Restore {}) {
            ensure_restorable(&drill.name, view.database_size(), injector.restore_space(&first.chosen.nodes).await?)?;
        }
        let effect = check_effect(&first, hold.of(&etcd_cluster.environment.timing), view, options).await;
        // A shared control run also serves other faults, so it must run in any case.
        if !options.is_shared {
            first.failure = effect.err();
        }
        Ok(Some(first))
    }
}

/// Returns the nodes of ready pods that have restarted before. Returns none if all faults are power cuts or crashes, which reset
/// the back-off by themselves.
fn nodes_in_back_off(drill: &Drill, frame: &Frame) -> BTreeSet<NodeName> {
    if drill.faults().all(|(fault, _)| fault.kind().profile().is_some_and(|profile| profile.cuts_power)) {
        return BTreeSet::new();
    }
    let restarted = frame.pods.iter().filter(|pod| pod.ready && pod.restarts > 0);
    restarted.filter_map(|pod| NodeName::parse(&pod.node).ok()).collect()
}

/// Returns the etcd members if they all follow one leader, are the only voters, and have no alarm. Otherwise, describes the problem.
async fn healthy_members(etcd_cluster: &EtcdCluster) -> Result<Vec<MemberView>, String> {
    let statuses = statuses(etcd_cluster).await;
    let view = ClusterView { members: views(etcd_cluster, &statuses), ..ClusterView::default() };
    if let Some(why) = etcd_problem(&view).map(|problem| problem.to_string()).or_else(|| disagreement(etcd_cluster, &statuses)) {
        return Err(why);
    }
    // Another voter would raise the quorum, and etcd would fail a drill through no fault of its own.
    let state = state(etcd_cluster).await;
    if let Some(problem) = state.problems().first() {
        return Err(problem.to_string());
    }
    state.check_quorum().map_err(|refusal| state.explain(&refusal))?;
    match list_alarms(etcd_cluster).await.map_err(|error| error.message)?.first() {
        Some((id, alarm)) => Err(format!("etcd member {id} has raised the alarm {alarm}")),
        None => Ok(view.members),
    }
}

/// Waits until every API server and node is ready.
async fn healthy_kubernetes(kube: &dyn Kube, on_problem: impl FnMut(&str)) -> Result<KubeView, TimedOut> {
    wait::until("all API servers and nodes to be ready", HEALTH_TIMEOUT, Duration::from_secs(1), on_problem, || async {
        match kube.view().await {
            Ok(view) if view.unready.is_empty() => Readiness::Ready(view),
            Ok(view) => Readiness::NotYet(view.unready.join("; ")),
            Err(error) => Readiness::NotYet(error.message),
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::Kubernetes;

    #[tokio::test(start_paused = true)]
    async fn kubernetes_gets_time_to_recover_from_the_previous_drill() {
        let ready_after = |seconds| Kubernetes { late: Duration::from_secs(seconds), ..Kubernetes::default() };
        healthy_kubernetes(&ready_after(30), |_| ()).await.expect("a restart and an election take this long");
        let error = healthy_kubernetes(&ready_after(60), |_| ()).await.expect_err("too late");
        insta::assert_snapshot!(error);
    }
}
