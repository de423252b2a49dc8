//! Checks the cluster and the application before a drill, and chooses the first targets.
//!
//! Changes nothing that needs a repair, so the caller may cancel it at any time.

use crate::check::etcd::targets::{TargetRole, target_role};
use crate::file::drill::Drill;
use crate::history::attempts::STEADY;
use crate::history::failure::{Blame, Failure};
use crate::history::pods::Frame;
use crate::history::step::{CrashRecord, StallRecord, StallSample, StepRecord};
use crate::run::data_targets::match_pods_behind_url;
use crate::run::options::{Options, RunError, Stage};
use crate::workload::application::await_working;
use crate::workload::world::Application;
use futures::future::try_join_all;
use ktcw_fault::choose::{choose, data_turns};
use ktcw_fault::etcd::{EtcdCluster, disagreement, list_alarms, statuses, views};
use ktcw_fault::kinds::Scene;
use ktcw_fault::kinds::disk::volumes_elsewhere;
use ktcw_fault::kinds::fill_quota::ensure_fill_fits;
use ktcw_fault::kinds::restore::{SNAPSHOT, ensure_restorable};
use ktcw_fault::kube::{Kube, KubeView};
use ktcw_fault::model::act::Act;
use ktcw_fault::model::disk::{DataDisk, DiskSample, Stall};
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::{Injector, Scope};
use ktcw_fault::model::target::{Chosen, FaultTarget, NoTarget};
use ktcw_fault::model::view::{ClusterView, MemberView, etcd_problem};
use ktcw_model::cluster_time::{describe, sleep};
use ktcw_model::spec::NodeName;
use ktcw_model::wait;
use ktcw_model::wait::Readiness;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long Kubernetes may take to become healthy. A scheduler that lost its lease in the previous drill exits only some seconds later,
/// and must then start again and win an election.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(45);
/// Election timeouts to wait for a new target, if the chosen one has lost its role.
pub(super) const RECHECK_ELECTIONS: u32 = 10;

pub(crate) struct Prechecked {
    pub view: ClusterView,
    /// The first fault, with a failure if it would have no effect. `None`: the drill has none.
    pub first: Option<StepRecord>,
    /// See `Record`.
    pub data_turns: usize,
    /// See `ApplicationHistory`.
    pub back_off_reset: Vec<NodeName>,
}

/// Checks for leftovers, health, targets and disk space. The error says why the drill cannot run.
pub(crate) async fn precheck(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    options: &Options,
) -> Result<Prechecked, RunError> {
    // The search waits up to a boot timeout for VMs that do not respond, so the health is checked and reported meanwhile.
    let no_leftovers = async {
        if !options.may_have_leftovers {
            return Ok(());
        }
        (options.progress)(Stage::Precheck, "checking for leftovers of earlier drills");
        injector.leftovers(&Scope::AllNodes).await?.first().map_or(Ok(()), |left| Err(RunError::Leftovers(left.to_string())))
    };
    let health = async { Ok(healthy_view(drill, etcd_cluster, options).await) };
    let mut view = ClusterView { hosts: injector.hosts(), ..tokio::try_join!(biased; no_leftovers, health)?.1? };
    let mut back_off_reset: Vec<NodeName> = Vec::new();
    if let Some(application) = &options.application {
        let frame = await_application(application.as_ref(), drill, etcd_cluster, options).await?;
        // A run with rounds restarts all kubelets anyway.
        if !options.is_control && drill.rounds == 1 {
            back_off_reset.extend(nodes_in_back_off(drill, &frame));
        }
        if !back_off_reset.is_empty() {
            let acts: Vec<Act> = back_off_reset.iter().map(|node| Act::ResetBackOff { node: node.clone() }).collect();
            acts.iter().for_each(|act| (options.progress)(Stage::Act(act.clone()), &act.to_string()));
            try_join_all(acts.iter().map(|act| injector.perform(act))).await?;
            // A new kubelet may call its pods not ready until it has probed them.
            sleep(STEADY).await;
            await_application(application.as_ref(), drill, etcd_cluster, options).await?;
        }
        check_optional_steps(application.as_ref(), drill, &view).await?;
        view.pods = application
            .pods(drill.target.as_ref().and_then(FaultTarget::selector).unwrap_or_default())
            .await
            .map_err(RunError::Unusable)?;
        if drill.target == Some(FaultTarget::EachDataNode) {
            match_pods_behind_url(application.as_ref(), drill, &mut view.pods);
        }
    }
    // The pods and roles of later faults may not exist yet.
    for (fault, target) in drill.faults() {
        if matches!(target, FaultTarget::Node(_) | FaultTarget::AllWorkers) {
            choose(&drill.request(fault, target), &view, options.seed)?;
        }
    }
    drill.check_size(view.members.len(), view.control_planes.len(), view.workers.len())?;
    let Some((fault, target, hold)) = drill.first_fault() else {
        return Ok(Prechecked { view, first: None, data_turns: 0, back_off_reset });
    };
    if drill.watches_etcd() {
        injector.begin().await?;
    }
    if *target == FaultTarget::PodTakingWrites {
        // The client has not written yet, so the timeline chooses the pod.
        let first = StepRecord { title: "not injected".to_owned(), fault: Some(fault.clone()), ..StepRecord::default() };
        return Ok(Prechecked { view, first: Some(first), data_turns: 0, back_off_reset });
    }
    let data_turns = if *target == FaultTarget::EachDataNode { data_turns(fault, &view.pods).len() } else { 0 };
    let mut first = plan(drill, (fault, target), &view, etcd_cluster, options, options.seed)?;
    ensure_fill_fits(&drill.name, fault, view.database_size(), etcd_cluster.quota_mib)?;
    if matches!(fault, Fault::Restore {}) {
        ensure_restorable(&drill.name, view.database_size(), injector.restore_space(&first.chosen.nodes).await?)?;
    }
    let hold = hold.of(&etcd_cluster.environment.timing);
    first.failure = check_effect(&first, hold, &view, options).await.err().filter(|_| !options.is_shared);
    Ok(Prechecked { view, first: Some(first), data_turns, back_off_reset })
}

/// A kubelet waits longer after each restart of a container, and forgets that only after ten minutes. Without a reset of these nodes,
/// each run of a series would be slower than the one before. A power cut or a crash resets the back-off by itself.
fn nodes_in_back_off(drill: &Drill, frame: &Frame) -> BTreeSet<NodeName> {
    let matters = drill.faults().any(|(fault, _)| !fault.kind().profile().is_some_and(|profile| profile.cuts_power));
    let restarted = frame.pods.iter().filter(|pod| matters && pod.ready && pod.restarts > 0);
    restarted.filter_map(|pod| NodeName::parse(&pod.node).ok()).collect()
}

/// An optional fault may be left out because of an earlier one, but not because of a mistake in its target.
async fn check_optional_steps(application: &dyn Application, drill: &Drill, view: &ClusterView) -> Result<(), RunError> {
    for (fault, target) in
        drill.then.iter().filter(|then| then.optional).filter_map(|then| then.fault.as_ref().zip(then.target.as_ref()))
    {
        let pods = application.pods(target.selector().unwrap_or_default()).await.map_err(RunError::Unusable)?;
        let view = ClusterView { pods, ..view.clone() };
        let chosen = choose(&drill.request(fault, target), &view, 0)?;
        drill.with_default_stall(fault).kind().applies(&chosen, &view).map_err(|why| RunError::Unusable(Failure::user(why)))?;
    }
    Ok(())
}

/// Chooses the targets of a fault, and compiles its script.
pub(super) fn plan(
    drill: &Drill,
    (fault, target): (&Fault, &FaultTarget),
    view: &ClusterView,
    etcd_cluster: &EtcdCluster,
    options: &Options,
    seed: u64,
) -> Result<StepRecord, NoTarget> {
    let fault = &drill.with_default_stall(fault);
    let chosen = choose(&drill.request(fault, target), view, seed)?;
    let mut script = fault.for_database_size(view.database_size()).kind().script(&Scene {
        target,
        nodes: &chosen.nodes,
        pods: &chosen.pods,
        members: &etcd_cluster.nodes(),
        hosts: &view.hosts,
        timing: &etcd_cluster.environment.timing,
        snapshot: &options.directory.join(SNAPSHOT).display().to_string(),
    });
    // These claims need the samples of etcd.
    script.claims.retain(|claim| drill.watches_etcd() || !claim.observed());
    let title = script.inject.iter().map(Act::to_string).collect::<Vec<_>>().join(", ");
    let missed = volumes_elsewhere(view.pods.iter().filter(|it| chosen.nodes.contains(&it.pod.node)), view);
    let crash = matches!(fault, Fault::Crash { .. }).then(|| CrashRecord { containers: Vec::new(), missed: missed.clone() });
    // Without a client, there is no loss to explain.
    let samples = chosen.nodes.iter().filter(|_| drill.client.is_some()).filter_map(|node| plan_sample(node, view)).collect();
    let stall = plan_stall(drill, fault, &chosen, view).map(|plan| StallRecord { plan, began: None, missed, samples });
    Ok(StepRecord { title, fault: Some(fault.clone()), chosen, script, stall, crash, ..StepRecord::default() })
}

fn plan_stall(drill: &Drill, fault: &Fault, chosen: &Chosen, view: &ClusterView) -> Option<Stall> {
    let mut plan = fault.kind().stall(chosen, view)?;
    // etcd would elect a new leader during the stall, and its limits count from the cut.
    plan.disks.retain(|(_, disk)| *disk != DataDisk::Etcd || !drill.watches_etcd());
    (!plan.disks.is_empty()).then_some(plan)
}

/// `None`: the application has nothing on the volume disk of this node.
fn plan_sample(node: &NodeName, view: &ClusterView) -> Option<StallSample> {
    let there = view.pods.iter().filter(|it| it.pod.node == *node && view.uses_volume_disk(it));
    let pods: Vec<_> = there.map(|it| it.pod.clone()).collect();
    (!pods.is_empty()).then(|| StallSample { node: node.clone(), pods, at: None, seen: DiskSample::default() })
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

/// After an earlier run, the application may need as long as it would after a fault.
async fn await_application(
    application: &dyn Application,
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    options: &Options,
) -> Result<Frame, RunError> {
    let timing = &etcd_cluster.environment.timing;
    let deadline = drill.recovery_limit(timing);
    let say = |problem: &Failure| {
        let line = format!("the application does not work; waiting up to {}: {}", describe(deadline), problem.with_its_output());
        (options.progress)(Stage::Other, &line);
    };
    match await_working(application, drill, timing, &options.healthy, deadline, say).await {
        Ok(frame) => Ok(frame),
        Err(failure) if failure.blame == Blame::User => Err(RunError::Unusable(failure)),
        Err(failure) if !drill.logs => Err(RunError::ApplicationDown { failure, logs: Default::default() }),
        Err(failure) => Err(RunError::ApplicationDown { failure, logs: application.logs().await }),
    }
}

/// Updates the part of `view` that the drill's targeting rule depends on: etcd members from `members`, leases and the VIP from
/// Kubernetes. Waits for elections in progress; the error has the last status.
pub(crate) async fn recheck(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    kube: Option<&dyn Kube>,
    view: &ClusterView,
    members: impl Fn() -> Vec<MemberView>,
) -> Result<ClusterView, String> {
    let timeout = etcd_cluster.environment.timing.election() * RECHECK_ELECTIONS;
    let mut now = view.clone();
    let role = || drill.target.as_ref().map_or(TargetRole::Nothing, target_role);
    let holders = |seen: &KubeView| match role() {
        TargetRole::Lease(lease) if !seen.lease_holders.contains_key(lease) => Some(format!("the lease {lease} has no holder")),
        TargetRole::VirtualAddress if seen.vip_holder.is_none() => Some("no node holds the VIP".to_owned()),
        _ => None,
    };
    match (role(), kube) {
        (TargetRole::Leadership, _) => {
            let look = || {
                let seen = ClusterView { members: members(), ..ClusterView::default() };
                let problem = etcd_problem(&seen).map(|problem| problem.to_string());
                async move { problem.map_or_else(|| Readiness::Ready(seen.members), Readiness::NotYet) }
            };
            let waited = wait::until("a single etcd leader", timeout, Duration::from_millis(50), |_| (), look);
            now.members = waited.await.map_err(|error| error.to_string())?;
        }
        (TargetRole::Lease(_) | TargetRole::VirtualAddress, Some(kube)) => {
            let look = || async {
                match kube.view().await {
                    Ok(seen) => holders(&seen).map_or_else(|| Readiness::Ready(seen), Readiness::NotYet),
                    Err(error) => Readiness::NotYet(error.message),
                }
            };
            let waited = wait::until("the lease or virtual IP to have one holder", timeout, Duration::from_secs(1), |_| (), look);
            let seen = waited.await.map_err(|error| error.to_string())?;
            (now.lease_holders, now.vip_holder) = (seen.lease_holders, seen.vip_holder);
        }
        _ => (),
    }
    Ok(now)
}

/// Reads the state of the cluster. Fails if it is not healthy.
async fn healthy_view(drill: &Drill, etcd_cluster: &EtcdCluster, options: &Options) -> Result<ClusterView, RunError> {
    let say = |problem: &str| (options.progress)(Stage::Other, &format!("the cluster is not healthy: {problem}"));
    // An API server that is ready vouches for its etcd member.
    let members = match drill.watches_etcd() {
        true => healthy_members(etcd_cluster).await.inspect_err(|why| say(why)).map_err(RunError::Unhealthy)?,
        false => etcd_cluster.nodes().into_iter().map(MemberView::unknown).collect(),
    };
    let view = ClusterView { members, ..ClusterView::default() };
    let Some(kube) = &options.kube else { return Ok(view) };
    Ok(healthy_kubernetes(kube.as_ref(), say).await.map_err(RunError::Unhealthy)?.complete(view))
}

async fn healthy_members(etcd_cluster: &EtcdCluster) -> Result<Vec<MemberView>, String> {
    let statuses = statuses(etcd_cluster).await;
    let view = ClusterView { members: views(etcd_cluster, &statuses), ..ClusterView::default() };
    if let Some(why) = etcd_problem(&view).map(|problem| problem.to_string()).or_else(|| disagreement(etcd_cluster, &statuses)) {
        return Err(why);
    }
    match list_alarms(etcd_cluster).await.map_err(|error| error.message)?.first() {
        Some((id, alarm)) => Err(format!("etcd member {id} has raised the alarm {alarm}")),
        None => Ok(view.members),
    }
}

/// Waits until every API server and node is ready. The error has the last status.
async fn healthy_kubernetes(kube: &dyn Kube, on_problem: impl FnMut(&str)) -> Result<KubeView, String> {
    let look = || async {
        match kube.view().await {
            Ok(view) if view.unready.is_empty() => Readiness::Ready(view),
            Ok(view) => Readiness::NotYet(view.unready.join("; ")),
            Err(error) => Readiness::NotYet(error.message),
        }
    };
    let waited = wait::until("all API servers and nodes to be ready", HEALTH_TIMEOUT, Duration::from_secs(1), on_problem, look);
    waited.await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Kubernetes;
    use crate::fake::etcd_cluster;
    use crate::file::catalogue::find;
    use ktcw_model::spec::NodeName;

    #[tokio::test(start_paused = true)]
    async fn kubernetes_gets_time_to_recover_from_the_previous_drill() {
        let ready_after = |seconds| Kubernetes { late: Duration::from_secs(seconds), ..Kubernetes::default() };
        healthy_kubernetes(&ready_after(30), |_| ()).await.expect("a restart and an election take this long");
        let error = healthy_kubernetes(&ready_after(60), |_| ()).await.expect_err("too late");
        insta::assert_snapshot!(error);
    }

    #[tokio::test(start_paused = true)]
    async fn a_recheck_updates_the_vip_holder_only_for_drills_that_target_it() {
        let found = ClusterView {
            vip_holder: Some(NodeName::controller(0)),
            control_planes: vec![NodeName::controller(0), NodeName::controller(2)],
            ..ClusterView::default()
        };
        let seen = |drill: &str, holder| {
            let (drill, found) = (find(drill).expect("there"), found.clone());
            async move {
                let view = KubeView { vip_holder: holder, ..KubeView::default() };
                let kube = Kubernetes { late: Duration::from_secs(1), view, ..Kubernetes::default() };
                recheck(&drill, &etcd_cluster(&[]), Some(&kube), &found, Vec::new).await
            }
        };
        let holder = Some(NodeName::controller(2));
        let expected = ClusterView { vip_holder: holder.clone(), ..found.clone() };
        assert_eq!(seen("apiserver-kill", holder.clone()).await, Ok(expected));
        // The VIP is moving between nodes.
        let error = seen("apiserver-kill", None).await.expect_err("no holder");
        insta::assert_snapshot!(error);
        for drill in ["kubelet-stop", "blackout", "quorum-loss"] {
            assert_eq!(seen(drill, holder.clone()).await, Ok(found.clone()), "{drill}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_recheck_waits_for_an_election_until_the_timeout() {
        let (drill, etcd_cluster, found) =
            (find("leader-kill").expect("there"), etcd_cluster(&[]), crate::history::sample::leader_kill().before);
        let mut leaderless = found.members.clone();
        leaderless[0].leader = false;
        let mut elected = leaderless.clone();
        elected[1].leader = true;
        let polls = std::cell::Cell::new(0);
        let members = || {
            polls.set(polls.get() + 1);
            if polls.get() < 20 { leaderless.clone() } else { elected.clone() }
        };
        let seen = recheck(&drill, &etcd_cluster, None, &found, members).await.expect("a leader");
        assert_eq!(seen.members, elected);
        let error = recheck(&drill, &etcd_cluster, None, &found, || leaderless.clone()).await.expect_err("no leader");
        insta::assert_snapshot!(error);
    }
}
