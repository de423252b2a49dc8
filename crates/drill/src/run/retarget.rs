//! Makes sure that the targets of the first fault still have their roles when the baseline ends, and chooses others if not.
//!
//! On a busy host etcd may elect a new leader at any time; `leader-kill` must still hit the leader.

use crate::run::options::Stage;
use crate::run::planning::ROLE_WAIT_ELECTIONS;
use crate::run::state::RunState;
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::kube::{Kube, KubeView};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{FaultTarget, NoTarget};
use ktcw_fault::model::view::{ClusterView, MemberView, etcd_problem};
use ktcw_judge::check::etcd::targets::{TargetChange, TargetRole, target_changed, target_role};
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::failure::Failure;
use ktcw_model::wait::{self, Readiness, TimedOut};
use std::fmt::Display;
use std::time::Duration;

/// How many targets to try before the run ends without a fault.
const MAX_CHOICES: u32 = 3;

fn not_injected(why: impl Display) -> Failure {
    Failure::application(format!("no fault was injected: {why}"))
}

impl RunState<'_> {
    /// Measures the baseline, again and again, until the targets match the drill's rule at its end.
    pub(super) async fn confirm_target(&mut self) -> Result<(), Failure> {
        let (fault, target, _) = self.drill.first_fault().ok_or_else(|| not_injected("the drill has none"))?;
        let mut choices = 1;
        loop {
            self.measure_baseline().await?;
            let kube = self.options.kube.as_deref();
            let rechecked = recheck(self.drill, &self.etcd_cluster, kube, &self.record.before, || self.members_now()).await;
            self.record.before = rechecked.map_err(not_injected)?;
            let first = self.record.first_step();
            let Some(change) = target_changed(target, &first.chosen.nodes, &self.record.before) else { return Ok(()) };
            // A preparation was made for the first target only. It is undone at the end of the run.
            if choices == MAX_CHOICES || !first.script.prepare.is_empty() {
                return Err(not_injected(change));
            }
            choices += 1;
            self.choose_new_target(fault, target, &change).map_err(not_injected)?;
        }
    }

    /// Chooses other targets by the same rule and seed.
    fn choose_new_target(&mut self, fault: &Fault, target: &FaultTarget, change: &TargetChange) -> Result<(), NoTarget> {
        self.record.steps = vec![self.planner().plan(fault, target, &self.record.before, self.options.seed)?];
        self.announce_targets(Stage::TargetsChanged, &format!("{change}; {} now targets", self.drill.name));
        if let Some(load) = &self.cluster_load {
            load.etcd.prefer_member(self.untargeted_member());
        }
        Ok(())
    }
}

/// Updates the part of `view` that the drill's targeting rule depends on: the etcd members from `members`, or the leases and the
/// VIP from Kubernetes. Waits for an election that is in progress.
async fn recheck(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    kube: Option<&dyn Kube>,
    view: &ClusterView,
    members: impl Fn() -> Vec<MemberView>,
) -> Result<ClusterView, TimedOut> {
    let timeout = etcd_cluster.environment.timing.election() * ROLE_WAIT_ELECTIONS;
    let role = drill.target.as_ref().map_or(TargetRole::Nothing, target_role);
    let mut updated = view.clone();
    match (&role, kube) {
        (TargetRole::Leadership, _) => updated.members = await_leader(members, timeout).await?,
        (TargetRole::Lease(_) | TargetRole::VirtualAddress, Some(kube)) => {
            let current = await_holder(kube, &role, timeout).await?;
            updated.lease_holders = current.lease_holders;
            updated.vip_holder = current.vip_holder;
        }
        _ => (),
    }
    Ok(updated)
}

/// Waits until all etcd members answer and follow one leader, and returns them.
async fn await_leader(members: impl Fn() -> Vec<MemberView>, timeout: Duration) -> Result<Vec<MemberView>, TimedOut> {
    wait::until(
        "a single etcd leader",
        timeout,
        Duration::from_millis(50),
        |_| (),
        || {
            let view = ClusterView { members: members(), ..ClusterView::default() };
            let problem = etcd_problem(&view).map(|problem| problem.to_string());
            async move { problem.map_or_else(|| Readiness::Ready(view.members), Readiness::NotYet) }
        },
    )
    .await
}

/// Waits until a node holds the lease or the virtual IP that `role` stands for.
async fn await_holder(kube: &dyn Kube, role: &TargetRole, timeout: Duration) -> Result<KubeView, TimedOut> {
    wait::until(
        "the lease or virtual IP to have one holder",
        timeout,
        Duration::from_secs(1),
        |_| (),
        || async {
            match kube.view().await {
                Ok(view) => vacancy(role, &view).map_or_else(|| Readiness::Ready(view), Readiness::NotYet),
                Err(error) => Readiness::NotYet(error.message),
            }
        },
    )
    .await
}

/// Describes the lease or the virtual IP of `role`, if it has no holder.
fn vacancy(role: &TargetRole, view: &KubeView) -> Option<String> {
    match role {
        TargetRole::Lease(lease) if !view.lease_holders.contains_key(*lease) => Some(format!("the lease {lease} has no holder")),
        TargetRole::VirtualAddress if view.vip_holder.is_none() => Some("no node holds the VIP".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{Kubernetes, etcd_cluster};
    use ktcw_judge::file::catalogue::find;
    use ktcw_model::spec::NodeName;

    #[tokio::test(start_paused = true)]
    async fn a_recheck_updates_the_vip_holder_only_for_drills_that_target_it() {
        let found = ClusterView {
            vip_holder: Some(NodeName::controller(0)),
            control_planes: vec![NodeName::controller(0), NodeName::controller(2)],
            ..ClusterView::default()
        };
        let seen = |drill: &str, holder| {
            let drill = find(drill).expect("there");
            let found = found.clone();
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
        let drill = find("leader-kill").expect("there");
        let etcd_cluster = etcd_cluster(&[]);
        let found = ktcw_judge::history::samples::leader_kill().before;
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
