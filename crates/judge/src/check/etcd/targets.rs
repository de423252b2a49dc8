//! Checks whether the targets still match the drill's target rule when the fault begins: for example, the leader may have changed
//! since the targets were chosen. Rules such as `majority` or `worker` cannot change and are not checked.

use crate::history::etcd::Sample;
use crate::history::record::Record;
use ktcw_adapters::etcd::Status;
use ktcw_fault::model::clock::At;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::view::{ClusterView, EtcdProblem, MemberView};
use ktcw_model::plan::lease_holder;
use ktcw_model::spec::NodeName;
use std::time::Duration;

/// The property of the targets that may change before the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetRole {
    /// Which etcd member leads, and which ones follow.
    Leadership,
    /// Which node holds the lease with this name.
    Lease(&'static str),
    /// Which node holds the API's virtual address.
    VirtualAddress,
    /// The rule depends on nothing that can change.
    Nothing,
}

/// The role by which this rule chooses its targets, and which they may lose before the fault begins. `Nothing` means that the
/// choice is not checked again then, and that planning does not wait for a role to be filled.
pub fn target_role(target: &FaultTarget) -> TargetRole {
    match target {
        FaultTarget::Leader | FaultTarget::Follower | FaultTarget::LeaderAndFollower | FaultTarget::TwoFollowers => {
            TargetRole::Leadership
        }
        FaultTarget::ControllerManagerHolder | FaultTarget::SchedulerHolder | FaultTarget::LoadBalancerHolder => {
            target.lease().map_or(TargetRole::Nothing, TargetRole::Lease)
        }
        FaultTarget::HostOfLeader | FaultTarget::TwoHosts => TargetRole::Leadership,
        FaultTarget::VipHolder | FaultTarget::HostOfVip => TargetRole::VirtualAddress,
        FaultTarget::Minority
        | FaultTarget::Majority
        | FaultTarget::AllMembers
        | FaultTarget::Worker
        | FaultTarget::BusiestWorker
        | FaultTarget::Everything
        | FaultTarget::Pods(_)
        | FaultTarget::OnePod(_)
        | FaultTarget::Pod(_)
        | FaultTarget::NodeOf(_)
        | FaultTarget::EachDataNode
        | FaultTarget::AllDataPods
        | FaultTarget::PodTakingWrites
        | FaultTarget::Replicas { .. }
        | FaultTarget::Node(_)
        | FaultTarget::Link(_)
        | FaultTarget::AllWorkers
        | FaultTarget::Host => TargetRole::Nothing,
    }
}

/// Why the targets no longer match the drill's rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum TargetChange {
    #[error(transparent)]
    Etcd(EtcdProblem),
    #[error("{node} is no longer the leader, {leader} is")]
    NotLeader { node: NodeName, leader: NodeName },
    #[error("{0} is no longer a follower, it is the leader")]
    NotFollower(NodeName),
    #[error("etcd on {0} no longer responds")]
    Silent(NodeName),
    #[error("{node} no longer holds the lease {lease}, {}", successor(.holder.as_ref()))]
    LeaseMoved { node: NodeName, lease: &'static str, holder: Option<NodeName> },
    #[error("{node} no longer holds the virtual address, {}", successor(.holder.as_ref()))]
    AddressMoved { node: NodeName, holder: Option<NodeName> },
}

fn successor(holder: Option<&NodeName>) -> String {
    holder.map_or_else(|| "and the new holder is unknown".to_owned(), |holder| format!("{holder} does"))
}

/// Says what has changed about the chosen `nodes`. Returns `None` if they still match the rule.
pub fn target_changed(target: &FaultTarget, nodes: &[NodeName], view: &ClusterView) -> Option<TargetChange> {
    match target_role(target) {
        TargetRole::Nothing => None,
        // The first node decided which host was chosen.
        TargetRole::Leadership if target.is_host() => leadership(&FaultTarget::Leader, nodes.get(..1)?, &view.members),
        TargetRole::Leadership => leadership(target, nodes, &view.members),
        TargetRole::Lease(lease) => {
            let node = nodes.first()?;
            let holder = view.lease_holders.get(lease);
            (holder != Some(node)).then(|| TargetChange::LeaseMoved { node: node.clone(), lease, holder: holder.cloned() })
        }
        TargetRole::VirtualAddress => {
            let node = nodes.first()?;
            let holder = view.vip_holder.as_ref();
            (holder != Some(node)).then(|| TargetChange::AddressMoved { node: node.clone(), holder: holder.cloned() })
        }
    }
}

/// Says why the `nodes` no longer have their roles in etcd. The first ones were chosen as the leader, and the rest as followers.
fn leadership(target: &FaultTarget, nodes: &[NodeName], members: &[MemberView]) -> Option<TargetChange> {
    let leaders = match target {
        FaultTarget::Leader => nodes.len(),
        FaultTarget::LeaderAndFollower => 1,
        _ => 0,
    };
    let (leading, following) = nodes.split_at(leaders.min(nodes.len()));
    let leader = match members.iter().filter(|member| member.leader).collect::<Vec<_>>()[..] {
        [only] => &only.node,
        [] => return Some(TargetChange::Etcd(EtcdProblem::NoLeader)),
        ref several => return Some(TargetChange::Etcd(EtcdProblem::SeveralLeaders(several.len()))),
    };
    if let Some(node) = leading.iter().find(|node| *node != leader) {
        return Some(TargetChange::NotLeader { node: node.clone(), leader: leader.clone() });
    }
    if following.contains(leader) {
        return Some(TargetChange::NotFollower(leader.clone()));
    }
    let silent = following.iter().find(|node| !members.iter().any(|member| member.node == **node && member.reachable));
    silent.cloned().map(TargetChange::Silent)
}

/// The members according to their last status between two moments. A member without a status in that time counts as unreachable.
pub fn members_between(members: &[MemberView], samples: &[Sample], from: At, to: At) -> Vec<MemberView> {
    let mut views = Vec::new();
    for (index, member) in members.iter().enumerate() {
        let own = samples.iter().filter(|sample| sample.member == index && (from..=to).contains(&sample.at));
        let latest = own.filter_map(|sample| sample.status.as_ref()).next_back();
        views.push(MemberView {
            leader: latest.is_some_and(Status::is_leader),
            term: latest.map_or(member.term, |status| status.term),
            reachable: latest.is_some(),
            ..member.clone()
        });
    }
    views
}

/// The cluster when the fault began, according to the samples of the last `period` before it. The holder of the virtual address,
/// and of a lease if the API was not sampled, were recorded shortly before the fault.
pub(crate) fn cluster_at_fault(record: &Record, period: Duration) -> ClusterView {
    let inject = record.marks.fault().from;
    let members = members_between(&record.before.members, &record.samples, inject.minus(period), inject);
    let mut view = ClusterView { members, ..record.before.clone() };
    if let Some(TargetRole::Lease(name)) = record.drill.target.as_ref().map(target_role)
        && let Some(lease) = record.lease_before_fault(name)
    {
        match NodeName::parse(lease_holder(&lease.holder)) {
            Ok(node) => view.lease_holders.insert(name.to_owned(), node),
            Err(_) => view.lease_holders.remove(name),
        };
    }
    view
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::samples::leader_kill;

    fn node(i: u8) -> NodeName {
        NodeName::controller(i)
    }

    /// Three members, of which the given ones lead. The last node holds the virtual address and the lease.
    fn view(leading: &[usize]) -> ClusterView {
        let mut view = leader_kill().before;
        for (i, member) in view.members.iter_mut().enumerate() {
            member.leader = leading.contains(&i);
        }
        view.vip_holder = Some(node(2));
        view.lease_holders = [("kube-controller-manager".to_owned(), node(2))].into();
        view
    }

    #[test]
    fn each_target_rule_checks_only_its_own_property() {
        use FaultTarget::*;
        let changed = |target, nodes: &[u8], view: &ClusterView| {
            let nodes: Vec<NodeName> = nodes.iter().map(|i| node(*i)).collect();
            target_changed(&target, &nodes, view)
        };
        let led = view(&[1]);
        let rows: [(FaultTarget, &[u8], Option<TargetChange>); 11] = [
            (Leader, &[1], None),
            (Leader, &[0], Some(TargetChange::NotLeader { node: node(0), leader: node(1) })),
            (Follower, &[0], None),
            (Follower, &[1], Some(TargetChange::NotFollower(node(1)))),
            (TwoFollowers, &[0, 2], None),
            (TwoFollowers, &[0, 1], Some(TargetChange::NotFollower(node(1)))),
            (LeaderAndFollower, &[1, 0], None),
            (LeaderAndFollower, &[0, 1], Some(TargetChange::NotLeader { node: node(0), leader: node(1) })),
            (VipHolder, &[2], None),
            (VipHolder, &[0], Some(TargetChange::AddressMoved { node: node(0), holder: Some(node(2)) })),
            (
                ControllerManagerHolder,
                &[1],
                Some(TargetChange::LeaseMoved { node: node(1), lease: "kube-controller-manager", holder: Some(node(2)) }),
            ),
        ];
        for (target, nodes, expected) in rows {
            assert_eq!(changed(target.clone(), nodes, &led), expected, "{target:?} {nodes:?}");
        }
        let scheduler = changed(SchedulerHolder, &[1], &led);
        assert_eq!(scheduler, Some(TargetChange::LeaseMoved { node: node(1), lease: "kube-scheduler", holder: None }));
        // These rules do not depend on the leader.
        for target in [Minority, Majority, AllMembers, Worker, BusiestWorker, Everything] {
            assert_eq!(changed(target.clone(), &[0], &view(&[])), None, "{target:?}");
        }
        assert_eq!(changed(Follower, &[0], &view(&[])), Some(TargetChange::Etcd(EtcdProblem::NoLeader)));
        assert_eq!(changed(Leader, &[0], &view(&[0, 1])), Some(TargetChange::Etcd(EtcdProblem::SeveralLeaders(2))));
        let mut silent = view(&[1]);
        silent.members[0].reachable = false;
        assert_eq!(changed(Follower, &[0], &silent), Some(TargetChange::Silent(node(0))));
        assert_eq!(changed(Follower, &[2], &silent), None, "only the target has to respond");
    }

    #[test]
    fn a_change_names_the_nodes() {
        let changes = [
            TargetChange::NotLeader { node: node(0), leader: node(1) },
            TargetChange::NotFollower(node(1)),
            TargetChange::Silent(node(0)),
            TargetChange::LeaseMoved { node: node(1), lease: "kube-scheduler", holder: None },
            TargetChange::AddressMoved { node: node(0), holder: Some(node(2)) },
        ];
        insta::assert_snapshot!(changes.map(|change| change.to_string()).join("\n"));
    }

    #[test]
    fn only_recent_status_samples_count() {
        let record = leader_kill();
        let seen = |from: u64, to: u64| {
            let members = members_between(&record.before.members, &record.samples, At(from * 1000), At(to * 1000));
            assert!(members.iter().zip(&record.before.members).all(|(now, before)| now.id == before.id));
            members.iter().map(|member| (member.leader, member.reachable)).collect::<Vec<_>>()
        };
        assert_eq!(seen(1600, 2000), [(true, true), (false, true), (false, true)]);
        // Member 0 is killed at 2.0 s, and member 1 leads from 3.2 s on.
        assert_eq!(seen(2400, 2800), [(false, false), (false, true), (false, true)]);
        assert_eq!(seen(1600, 4000), [(true, true), (true, true), (false, true)], "the caller must exclude old samples");
        assert_eq!(seen(3600, 4000), [(false, false), (true, true), (false, true)]);
    }
}
