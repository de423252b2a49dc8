//! Chooses the targets of a fault from the observed cluster. The same observation and seed give the same targets.

use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::target::{Chosen, FaultTarget, LOAD_BALANCER, NoHost, NoTarget, TargetPod};
use crate::model::view::{ClusterView, HostView, PodView, WorkerView, leader_among};
use ktcw_model::spec::{NodeName, Role, failure_tolerance};
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use rand::{Rng, SeedableRng as _};
use serde::Deserialize;
use std::collections::BTreeSet;

/// A fault that needs targets, and the smallest cluster for it.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct TargetRequest {
    /// Of the drill or the lab, for messages.
    pub name: String,
    /// Restricts the choice: the targets must run the process or the kubelet that it needs.
    pub fault: Fault,
    /// The rule by which the targets are chosen.
    pub target: FaultTarget,
    /// Minimum number of etcd members. The fault itself may need more.
    #[serde(default)]
    pub min_members: u8,
    /// Minimum number of controllers with an API server.
    #[serde(default)]
    pub min_control_planes: u8,
    /// Minimum number of workers, whether they are Ready or not.
    #[serde(default)]
    pub min_workers: u8,
}

/// Checks that a cluster with these numbers of nodes is large enough for the drill.
///
/// # Errors
/// [`NoTarget::Members`], [`NoTarget::Workers`] or [`NoTarget::ControlPlanes`], for the first of these numbers that is too low.
pub fn check_size(drill: &TargetRequest, members: usize, control_planes: usize, workers: usize) -> Result<(), NoTarget> {
    let needs = drill.min_members.max(drill.fault.kind().min_members());
    if members < usize::from(needs) {
        return Err(NoTarget::Members { drill: drill.name.clone(), needs, has: members });
    }
    if workers < usize::from(drill.min_workers) {
        return Err(NoTarget::Workers { drill: drill.name.clone(), needs: drill.min_workers, has: workers });
    }
    if control_planes < usize::from(drill.min_control_planes) {
        return Err(NoTarget::ControlPlanes { drill: drill.name.clone(), needs: drill.min_control_planes, has: control_planes });
    }
    Ok(())
}

/// Chooses the targets. `seed` decides among several candidates.
///
/// # Errors
/// Those of [`check_size`]. [`NoTarget::NoMatch`] if nothing fits the rule now, or a target lacks the kubelet that the fault needs.
/// [`NoTarget::ProcessNotOnNode`] if a target does not run the fault's process. [`NoTarget::NoHost`] if the rule is about physical
/// hosts, and the placement of the nodes does not allow it.
pub fn choose(drill: &TargetRequest, view: &ClusterView, seed: u64) -> Result<Chosen, NoTarget> {
    let members = view.members.len();
    check_size(drill, members, view.control_planes.len(), view.workers.len())?;
    let missing = |wanted, seen: &str| NoTarget::NoMatch { drill: drill.name.clone(), wanted, seen: seen.to_owned() };
    let mut rng = StdRng::seed_from_u64(seed);
    let leader = leader_among(&view.members).map(|(_, member)| member.node.clone());
    let leader = || leader.clone().ok_or_else(|| missing("the etcd leader", "etcd has no leader"));
    // Some processes run only on control plane nodes, so choose among these.
    let process = drill.fault.process().filter(|process| process.of_control_plane());
    let runs_there = |node: &NodeName| process.is_none() || view.control_planes.contains(node);
    let followers = view.members.iter().filter(|m| !m.leader && m.reachable).map(|m| m.node.clone());
    let mut followers: Vec<NodeName> = followers.filter(runs_there).collect();
    let holder =
        |lease: &str, wanted| view.lease_holders.get(lease).cloned().ok_or_else(|| missing(wanted, "nobody holds the lease"));
    let unknown = "no controller holds it, or its holder is unknown";
    let vip_holder = || view.vip_holder.clone().ok_or_else(|| missing("the holder of the virtual address", unknown));
    let random = format!("chosen with seed {seed}");
    let mut pods = Vec::new();
    let (nodes, why) = match drill.target {
        FaultTarget::Leader => (vec![leader()?], "the leader".to_owned()),
        FaultTarget::Pods(_)
        | FaultTarget::OnePod(_)
        | FaultTarget::Pod(_)
        | FaultTarget::NodeOf(_)
        | FaultTarget::Replicas { .. }
        | FaultTarget::EachDataNode
        | FaultTarget::PodTakingWrites => {
            pods = choose_pods(drill, &view.pods, seed).map_err(|seen| missing("a pod", &seen.message))?;
            let nodes: BTreeSet<NodeName> = pods.iter().map(|pod| pod.node.clone()).collect();
            let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).collect();
            (nodes.into_iter().collect(), format!("with {}", names.join(", ")))
        }
        FaultTarget::Node(ref node) => {
            let mut known = view.members.iter().map(|member| &member.node).chain(view.workers.iter().map(|worker| &worker.node));
            known.find(|known| *known == node).ok_or_else(|| missing("a node", &format!("the cluster has no node {node}")))?;
            (vec![node.clone()], "named in the drill".to_owned())
        }
        FaultTarget::AllWorkers if view.workers.is_empty() => return Err(missing("workers", "the cluster has none")),
        FaultTarget::AllWorkers => (view.workers.iter().map(|worker| worker.node.clone()).collect(), "all workers".to_owned()),
        // A worker without pods of the application would test nothing.
        FaultTarget::Worker if !view.pods.is_empty() => {
            let occupied = |node: &&NodeName| view.pods.iter().any(|pod| pod.pod.node == **node && pod.owner.is_some());
            let node = in_turn(view.workers.iter().map(|worker| &worker.node).filter(occupied).collect(), seed);
            (vec![node.ok_or_else(|| missing("a worker with a pod of the application", "there is none"))?.clone()], random)
        }
        FaultTarget::Follower => {
            if followers.is_empty() {
                return Err(missing("a follower", "there is none"));
            }
            let one = followers.swap_remove(rng.random_range(0..followers.len()));
            (vec![one], format!("a follower, {random}"))
        }
        FaultTarget::LeaderAndFollower => {
            followers.shuffle(&mut rng);
            let one = followers.into_iter().next().ok_or_else(|| missing("a follower", "there is none"))?;
            (vec![leader()?, one], format!("the leader and a follower, {random}"))
        }
        FaultTarget::TwoFollowers => {
            followers.shuffle(&mut rng);
            followers.truncate(2);
            if followers.len() < 2 {
                return Err(missing("two followers", "there are not enough"));
            }
            (followers, random)
        }
        FaultTarget::Minority | FaultTarget::Majority => {
            // With an even number of members, losing half of them costs the quorum.
            let tolerated = failure_tolerance(members);
            let count = if drill.target == FaultTarget::Majority { tolerated + 1 } else { tolerated };
            if count == 0 {
                return Err(missing(
                    "a minority of the members",
                    &format!("with {members} of them, losing one costs the quorum"),
                ));
            }
            let mut all: Vec<NodeName> = view.members.iter().map(|m| m.node.clone()).collect();
            all.shuffle(&mut rng);
            all.truncate(count);
            all.sort();
            (all, format!("{count} of {members} members, {random}"))
        }
        FaultTarget::AllMembers => (view.members.iter().map(|m| m.node.clone()).collect(), "all members".to_owned()),
        FaultTarget::ControllerManagerHolder => {
            (vec![holder("kube-controller-manager", "the active controller manager")?], "holds the lease".to_owned())
        }
        FaultTarget::SchedulerHolder => (vec![holder("kube-scheduler", "the active scheduler")?], "holds the lease".to_owned()),
        FaultTarget::LoadBalancerHolder => {
            let node = view.lease_holders.get(LOAD_BALANCER).cloned();
            let node = node.ok_or_else(|| missing("the add-on load-balancer", "it is not installed or does not answer"))?;
            (vec![node], "holds the address of the service".to_owned())
        }
        FaultTarget::VipHolder => (vec![vip_holder()?], "holds the virtual address".to_owned()),
        FaultTarget::Host | FaultTarget::HostOfLeader | FaultTarget::HostOfVip | FaultTarget::TwoHosts => {
            let (anchor, why) = match drill.target {
                FaultTarget::Host => (None, random),
                FaultTarget::HostOfVip => (Some(vip_holder()?), "the host with the virtual address".to_owned()),
                FaultTarget::TwoHosts => (Some(leader()?), format!("the leader's host and another, {random}")),
                _ => (Some(leader()?), "the leader's host".to_owned()),
            };
            let chosen = choose_hosts(drill, &view.hosts, anchor.as_ref(), &mut rng);
            let (nodes, names) = chosen.map_err(|why| NoTarget::NoHost { drill: drill.name.clone(), why })?;
            (nodes, format!("on {names}, {why}"))
        }
        FaultTarget::Worker | FaultTarget::BusiestWorker => {
            let mut ready: Vec<&WorkerView> = view.workers.iter().filter(|w| w.ready).collect();
            ready.shuffle(&mut rng);
            let one = if drill.target == FaultTarget::BusiestWorker {
                ready.iter().copied().max_by_key(|w| w.pods)
            } else {
                ready.first().copied()
            };
            let one = one.ok_or_else(|| missing("a worker that is Ready", "there is none"))?;
            let why = if drill.target == FaultTarget::BusiestWorker {
                format!("the worker with the most pods: {}", one.pods)
            } else {
                random
            };
            (vec![one.node.clone()], why)
        }
        FaultTarget::Everything => {
            let members = view.members.iter().map(|m| m.node.clone());
            (members.chain(view.workers.iter().map(|w| w.node.clone())).collect(), "every VM".to_owned())
        }
    };
    // Otherwise the injection and the repair would both fail, because systemd does not know the process there.
    if let (Some(process), Some(node)) = (process, nodes.iter().find(|node| !runs_there(node))) {
        let available_on = match view.control_planes.as_slice() {
            [] => "no node of this cluster".to_owned(),
            all => all.iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", "),
        };
        return Err(NoTarget::ProcessNotOnNode { drill: drill.name.clone(), process, node: node.clone(), available_on });
    }
    let lacks_kubelet = |node: &&NodeName| node.role() == Role::Controller && !view.controller_kubelets;
    if let Some(node) = nodes.iter().find(lacks_kubelet).filter(|_| drill.fault.kind().needs_kubelet()) {
        return Err(missing("a kubelet", &format!("{node} runs none")));
    }
    Ok(Chosen { nodes, pods, why })
}

/// What the target `each-data-node` hits, one turn after another: the pods with claims, or else those that match.
/// A fault for nodes hits all such pods of a node in one turn.
pub fn data_turns(fault: &Fault, pods: &[PodView]) -> Vec<Vec<TargetPod>> {
    let mut targets: Vec<&PodView> = pods.iter().filter(|pod| pod.keeps_data()).collect();
    if targets.is_empty() {
        targets = pods.iter().filter(|pod| pod.is_match && pod.owner.is_some()).collect();
    }
    // A pod that is replaced may get another name, but it keeps its claims, and so its turn.
    targets.sort_by_key(|it| (fault.hits_nodes().then_some(&it.pod.node), it.claims(), &it.pod.name));
    let turns = targets.chunk_by(|a, b| fault.hits_nodes() && a.pod.node == b.pod.node);
    turns.map(|turn| turn.iter().map(|it| it.pod.clone()).collect()).collect()
}

/// The error says why there is none.
fn choose_pods(
    TargetRequest { fault, target, .. }: &TargetRequest,
    pods: &[PodView],
    seed: u64,
) -> Result<Vec<TargetPod>, FaultError> {
    if *target == FaultTarget::EachDataNode {
        let none = || FaultError::unhealthy("no running pod has a claim, or is behind the client's URL");
        return in_turn(data_turns(fault, pods), seed).ok_or_else(none);
    }
    if let FaultTarget::Replicas { of, numbers } = target
        && let Some(missing) = numbers.iter().find(|number| pods.iter().all(|pod| pod.replica != Some(**number)))
    {
        return Err(FaultError::unhealthy(format!("replica {missing} of {of:?} does not run; the first one has the number 0")));
    }
    let is_match = |PodView { pod, is_match, replica, .. }: &&PodView| match target {
        FaultTarget::Replicas { numbers, .. } => replica.is_some_and(|number| numbers.contains(&number)),
        FaultTarget::Pod(name) => pod.name == *name || format!("{}.{}", pod.name, pod.namespace) == *name,
        _ => *is_match,
    };
    // A migration or a backup often has the labels of the application.
    let (permanent, of_jobs): (Vec<&PodView>, Vec<_>) = pods.iter().filter(is_match).partition(|pod| pod.owner.is_some());
    let mut matching: Vec<TargetPod> =
        if permanent.is_empty() { of_jobs } else { permanent }.iter().map(|pod| pod.pod.clone()).collect();
    matching.sort_by(|a, b| a.name.cmp(&b.name));
    match target {
        FaultTarget::Pod(name) if matching.is_empty() => {
            Err(FaultError::unhealthy(format!("no running pod has the name {name}")))
        }
        FaultTarget::PodTakingWrites if matching.is_empty() => {
            Err(FaultError::unhealthy("the pod that took the writes has ended"))
        }
        _ if matching.is_empty() => {
            Err(FaultError::unhealthy(format!("no running pod matches {:?}", target.selector().unwrap_or_default())))
        }
        FaultTarget::Pod(name) if matching.len() > 1 => {
            Err(FaultError::user(format!("several namespaces have a pod {name}; use {name}.NAMESPACE")))
        }
        FaultTarget::Pods(_) | FaultTarget::Replicas { .. } => Ok(matching),
        _ => Ok(Vec::from_iter(in_turn(matching, seed))),
    }
}

/// Not random on purpose: the runs of a series have consecutive seeds, so they try every candidate before one is tried twice.
fn in_turn<T>(mut candidates: Vec<T>, seed: u64) -> Option<T> {
    seed.checked_rem(candidates.len() as u64).map(|nth| candidates.swap_remove(nth as usize))
}

/// The nodes of the chosen hosts, and their names. `anchor`: a node that the first host must have; it comes first. `None`: any host.
pub(crate) fn choose_hosts(
    drill: &TargetRequest,
    hosts: &[HostView],
    anchor: Option<&NodeName>,
    rng: &mut impl Rng,
) -> Result<(Vec<NodeName>, String), NoHost> {
    let candidates = hosts.iter().filter(|host| anchor.is_none_or(|anchor| host.nodes.contains(anchor)));
    let first = candidates.choose(rng).filter(|_| hosts.len() > 1).ok_or(NoHost::TooFew)?;
    let mut nodes = first.nodes.clone();
    nodes.sort_by_key(|node| Some(node) != anchor);
    if drill.target == FaultTarget::TwoHosts {
        let others = hosts.iter().filter(|host| *host != first && host.members().next().is_some());
        let second = others.choose(rng).ok_or(NoHost::TooFew)?;
        return Ok(([nodes, second.nodes.clone()].concat(), format!("{} and {}", first.name, second.name)));
    }
    let (held, members) = (first.members().count(), hosts.iter().flat_map(HostView::members).count());
    match held > failure_tolerance(members) {
        true => Err(NoHost::HasQuorum { host: first.name.clone(), held, members }),
        false => Ok((nodes, first.name.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::find;
    use crate::model::view::EtcdProblem;
    use crate::model::view::MemberView;
    use crate::model::view::etcd_problem;
    use ktcw_adapters::etcd::Id;

    fn view(members: u8) -> ClusterView {
        let member = |i| MemberView {
            node: NodeName::controller(i),
            id: Id(u64::from(i) + 1),
            leader: i == 1,
            term: 2,
            reachable: true,
            db_bytes: 0,
        };
        let worker = |i, pods| WorkerView { node: NodeName::worker(i), ready: true, pods };
        ClusterView {
            members: (0..members).map(member).collect(),
            control_planes: (0..members.min(3)).map(NodeName::controller).collect(),
            workers: vec![worker(0, 3), worker(1, 9)],
            vip_holder: Some(NodeName::controller(2)),
            ..ClusterView::default()
        }
    }

    fn chosen(drill: &str, view: &ClusterView, seed: u64) -> Result<Vec<String>, NoTarget> {
        let drill = find(drill).expect("there");
        let names = |c: Chosen| c.nodes.iter().map(|n| n.to_string()).collect();
        choose(&drill, view, seed).map(names)
    }

    #[test]
    fn each_target_rule_chooses_the_right_nodes() {
        let view = view(3);
        assert_eq!(chosen("leader-kill", &view, 1).expect("one"), ["controller-1"]);
        assert_eq!(chosen("apiserver-kill", &view, 1).expect("one"), ["controller-2"]);
        assert_eq!(chosen("kubelet-stop", &view, 1).expect("one"), ["worker-1"]);
        assert_eq!(chosen("split-all", &view, 1).expect("all").len(), 3);
        assert_eq!(chosen("blackout", &view, 1).expect("all").len(), 5);
        for seed in 0..20 {
            assert_ne!(chosen("follower-kill", &view, seed).expect("one"), ["controller-1"]);
            assert_eq!(chosen("quorum-loss", &view, seed).expect("two").len(), 2);
            let pair = chosen("bridge", &view, seed).expect("two");
            assert!(pair[0] == "controller-1" && pair[1] != "controller-1", "{pair:?}");
            assert!(!chosen("bridge-followers", &view, seed).expect("two").contains(&"controller-1".to_owned()));
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_targets() {
        let view = view(5);
        let picks: Vec<_> = (0..40).map(|seed| chosen("quorum-loss", &view, seed).expect("three")).collect();
        let again: Vec<_> = (0..40).map(|seed| chosen("quorum-loss", &view, seed).expect("three")).collect();
        assert_eq!(picks, again);
        assert!(picks.iter().any(|pick| pick != &picks[0]));
    }

    #[test]
    fn the_target_majority_is_just_enough_to_lose_the_quorum() {
        let mut drill = find("quorum-loss").expect("there");
        drill.min_members = 1;
        let mut reasons = Vec::new();
        for (members, gone) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3), (6, 3), (7, 4)] {
            let chosen = choose(&drill, &view(members), 7).expect("some");
            assert_eq!(chosen.nodes.len(), gone, "of {members}");
            reasons.push(chosen.why);
        }
        insta::assert_snapshot!(reasons.join("\n"));
    }

    #[test]
    fn the_target_minority_never_costs_the_quorum() {
        let mut drill = find("follower-kill").expect("there");
        (drill.target, drill.min_members) = (FaultTarget::Minority, 1);
        let of = |members, seed| choose(&drill, &view(members), seed).map(|chosen| chosen.nodes);
        for (members, gone) in [(3, 1), (4, 1), (5, 2), (7, 3)] {
            let picks: Vec<_> = (0..40).map(|seed| of(members, seed).expect("some")).collect();
            assert!(picks.iter().all(|pick| pick.len() == gone), "{members}: {picks:?}");
            assert_eq!(picks, (0..40).map(|seed| of(members, seed).expect("some")).collect::<Vec<_>>());
            assert!(picks.iter().any(|pick| pick != &picks[0]));
            let leader = NodeName::controller(1);
            assert!(picks.iter().any(|pick| pick.contains(&leader)) && picks.iter().any(|pick| !pick.contains(&leader)));
        }
        let errors = [1, 2].map(|members| of(members, 1).expect_err("none can go"));
        assert!(errors.iter().all(|error| matches!(error, NoTarget::NoMatch { .. })), "{errors:?}");
        insta::assert_snapshot!(errors.map(|error| error.to_string()).join("\n"));
    }

    #[test]
    fn a_drill_that_does_not_fit_the_cluster_is_refused_with_the_reason() {
        let small = chosen("leader-kill", &view(1), 1).expect_err("one member");
        assert_eq!(small, NoTarget::Members { drill: "leader-kill".to_owned(), needs: 3, has: 1 });
        let no_worker = chosen("kubelet-stop", &ClusterView { workers: vec![], ..view(3) }, 1).expect_err("none");
        assert_eq!(no_worker, NoTarget::Workers { drill: "kubelet-stop".to_owned(), needs: 1, has: 0 });
        let no_holder = chosen("apiserver-kill", &ClusterView { vip_holder: None, ..view(3) }, 1).expect_err("no holder");
        assert!(matches!(no_holder, NoTarget::NoMatch { .. }), "{no_holder}");
        insta::assert_snapshot!([small, no_worker, no_holder].map(|error| error.to_string()).join("\n"));
    }

    /// With three members and one API server, two of three controllers do not run one.
    #[test]
    fn a_target_must_run_the_process_of_the_fault() {
        let one = ClusterView { control_planes: vec![NodeName::controller(0)], ..view(3) };
        for drill in ["apiserver-kill", "lease-holder-kill", "control-plane-power-off"] {
            let error = chosen(drill, &one, 1).expect_err("one control plane");
            assert_eq!(error, NoTarget::ControlPlanes { drill: drill.to_owned(), needs: 2, has: 1 });
        }
        let mut kill = find("apiserver-kill").expect("there");
        (kill.min_control_planes, kill.target) = (1, FaultTarget::Follower);
        for seed in 0..10 {
            let chosen = choose(&kill, &one, seed).expect("the follower that has one");
            assert_eq!(chosen.nodes, [NodeName::controller(0)]);
        }
        kill.target = FaultTarget::Leader;
        let elsewhere = choose(&kill, &one, 1).expect_err("the leader has none");
        assert!(matches!(&elsewhere, NoTarget::ProcessNotOnNode { node, .. } if *node == NodeName::controller(1)), "{elsewhere}");
        kill.target = FaultTarget::AllMembers;
        assert!(matches!(choose(&kill, &one, 1), Err(NoTarget::ProcessNotOnNode { .. })));
        let bare = ClusterView { control_planes: vec![], ..view(3) };
        kill.min_control_planes = 0;
        let nowhere = choose(&kill, &bare, 1).expect_err("no Kubernetes");
        assert!(matches!(nowhere, NoTarget::ProcessNotOnNode { .. }), "{nowhere}");
        insta::assert_snapshot!(format!("{elsewhere}\n{nowhere}"));
    }

    /// The minimum applies even if a user's drill does not set `min_members`.
    #[test]
    fn a_fault_needs_its_minimum_number_of_members() {
        for (name, needs) in [("isolate-leader", 2), ("move-leader", 2), ("leader-flap", 3), ("replace-member", 3)] {
            let mut drill = find(name).expect("there");
            drill.min_members = 1;
            let error = choose(&drill, &view(needs - 1), 1).expect_err("too few");
            assert_eq!(error, NoTarget::Members { drill: name.to_owned(), needs, has: usize::from(needs - 1) });
            if needs == 3 {
                assert!(choose(&drill, &view(3), 1).is_ok());
            }
        }
    }

    #[test]
    fn problems_of_etcd_are_reported() {
        let mut sick = view(3);
        assert_eq!(etcd_problem(&sick), None);
        sick.members[0].reachable = false;
        assert_eq!(etcd_problem(&sick), Some(EtcdProblem::Silent(vec![NodeName::controller(0)])));
        sick.members[0].reachable = true;
        sick.members[1].leader = false;
        assert_eq!(etcd_problem(&sick), Some(EtcdProblem::NoLeader));
    }
}
