//! Checks the cluster before a drill and chooses the targets.
//!
//! Changes nothing, so the caller may cancel it at any time.

use crate::model::drill::{Drill, Fault};
use crate::model::hosts;
use crate::model::injector::Injector;
use crate::model::kube::{Kube, KubeView};
use crate::model::script::{Script, script};
use crate::model::target::{Chosen, ClusterView, MemberView, choose, ensure_restorable, etcd_problem};
use crate::model::target_recheck::{TargetRole, target_role};
use crate::model::validate::ensure_fill_fits;
use crate::run::admin::list_alarms;
use crate::run::etcd::{EtcdCluster, disagreement, statuses, views};
use crate::run::options::{Options, RunError, SNAPSHOT, Stage};
use ktcw_model::wait::{self, Readiness};
use std::time::Duration;

/// How long Kubernetes may take to become healthy. A scheduler that lost its lease in the previous drill exits only some seconds later,
/// and must then start again and win an election.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(45);
/// Election timeouts to wait for a new target, if the chosen one has lost its role.
const RECHECK_ELECTIONS: u32 = 10;

/// The result of the precheck: the cluster's state, the targets and the script.
pub struct Prechecked {
    pub view: ClusterView,
    pub chosen: Chosen,
    pub script: Script,
}

/// Checks for leftovers, health, targets and disk space. The error says why the drill cannot run.
pub async fn precheck(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    options: &Options,
) -> Result<Prechecked, RunError> {
    // This waits up to a boot timeout for VMs that do not respond.
    (options.progress)(Stage::Precheck, "checking for leftovers of earlier drills");
    if let Some(left) = injector.leftovers().await?.first() {
        return Err(RunError::Leftovers(left.to_string()));
    }
    let view = ClusterView { hosts: injector.hosts(), ..healthy_view(etcd_cluster, options).await? };
    let chosen = choose(drill, &view, options.seed)?;
    ensure_fill_fits(&drill.name, &drill.fault, view.database_size(), etcd_cluster.quota_mib)?;
    if matches!(drill.fault, Fault::Restore {}) {
        ensure_restorable(&drill.name, view.database_size(), injector.restore_space(&chosen.nodes).await?)?;
    }
    let script = compile_script(drill, &view, &chosen, etcd_cluster, options);
    injector.begin().await?;
    Ok(Prechecked { view, chosen, script })
}

/// Compiles the drill's script for the chosen targets.
pub fn compile_script(
    drill: &Drill,
    view: &ClusterView,
    chosen: &Chosen,
    etcd_cluster: &EtcdCluster,
    options: &Options,
) -> Script {
    if drill.target.is_host() {
        return hosts::script(&drill.fault, &chosen.nodes, &view.hosts);
    }
    let snapshot = options.directory.join(SNAPSHOT).display().to_string();
    script(
        &drill.fault.for_database_size(view.database_size()),
        &chosen.nodes,
        &etcd_cluster.nodes(),
        &etcd_cluster.environment.timing,
        &snapshot,
    )
}

/// Updates the part of `view` that the drill's targeting rule depends on: etcd members from `members`, leases and the VIP from
/// Kubernetes. Waits for elections in progress; the error has the last status.
pub async fn recheck(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    kube: Option<&dyn Kube>,
    view: &ClusterView,
    members: impl Fn() -> Vec<MemberView>,
) -> Result<ClusterView, String> {
    let timeout = etcd_cluster.environment.timing.election() * RECHECK_ELECTIONS;
    let mut now = view.clone();
    let holders = |seen: &KubeView| match target_role(&drill.target) {
        TargetRole::Lease(lease) if !seen.lease_holders.contains_key(lease) => Some(format!("the lease {lease} has no holder")),
        TargetRole::VirtualAddress if seen.vip_holder.is_none() => Some("no node holds the VIP".to_owned()),
        _ => None,
    };
    match (target_role(&drill.target), kube) {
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
                    Err(error) => Readiness::NotYet(error),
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
async fn healthy_view(etcd_cluster: &EtcdCluster, options: &Options) -> Result<ClusterView, RunError> {
    let statuses = statuses(etcd_cluster).await;
    let mut view = ClusterView { members: views(etcd_cluster, &statuses), ..ClusterView::default() };
    if let Some(why) = etcd_problem(&view).map(|problem| problem.to_string()).or_else(|| disagreement(etcd_cluster, &statuses)) {
        return Err(RunError::Unhealthy(why));
    }
    let alarms = list_alarms(etcd_cluster).await.map_err(RunError::Unhealthy)?;
    if let Some((id, alarm)) = alarms.first() {
        return Err(RunError::Unhealthy(format!("etcd member {id} has raised the alarm {alarm}")));
    }
    if let Some(kube) = &options.kube {
        let seen = healthy_kubernetes(kube.as_ref()).await.map_err(RunError::Unhealthy)?;
        view.control_planes = seen.control_planes;
        view.workers = seen.workers;
        view.lease_holders = seen.lease_holders;
        view.vip_holder = seen.vip_holder;
    }
    Ok(view)
}

/// Waits until every API server and node is ready. The error has the last status.
async fn healthy_kubernetes(kube: &dyn Kube) -> Result<KubeView, String> {
    let look = || async {
        match kube.view().await {
            Ok(view) if view.unready.is_empty() => Readiness::Ready(view),
            Ok(view) => Readiness::NotYet(view.unready.join("; ")),
            Err(error) => Readiness::NotYet(error),
        }
    };
    let waited = wait::until("all API servers and nodes to be ready", HEALTH_TIMEOUT, Duration::from_secs(1), |_| (), look);
    waited.await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::catalogue::find;
    use crate::run::fake::{Kubernetes, etcd_cluster};
    use ktcw_model::spec::NodeName;

    #[tokio::test(start_paused = true)]
    async fn kubernetes_gets_time_to_recover_from_the_previous_drill() {
        let ready_after = |seconds| Kubernetes { late: Duration::from_secs(seconds), ..Kubernetes::default() };
        healthy_kubernetes(&ready_after(30)).await.expect("a restart and an election take this long");
        let error = healthy_kubernetes(&ready_after(60)).await.expect_err("too late");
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
            (find("leader-kill").expect("there"), etcd_cluster(&[]), crate::model::sample_record::leader_kill().before);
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
