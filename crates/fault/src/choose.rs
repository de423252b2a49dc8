//! Chooses the targets of a fault from the observed cluster. The same observation and seed give the same targets.

use crate::model::error::FaultError;
use crate::model::fault::{Fault, Process};
use crate::model::target::{Chosen, FaultTarget, LOAD_BALANCER, NoHost, NoTarget, TargetPod};
use crate::model::view::{ClusterView, HostView, PodView, WorkerView, leader_among};
use ktcw_model::spec::{NodeName, Role, failure_tolerance};
use rand::rngs::StdRng;
use rand::seq::{IteratorRandom as _, SliceRandom as _};
use rand::{Rng, RngExt as _, SeedableRng as _};
use serde::Deserialize;
use std::collections::BTreeSet;

/// A fault that needs targets, and the smallest cluster for it.
#[derive(Debug, Clone, PartialEq, Deserialize)]
pub struct TargetRequest {
    /// The name of the drill or the lab, for messages.
    pub name: String,
    /// The fault restricts the choice: the targets must run the process or the kubelet that it needs.
    pub fault: Fault,
    /// The rule by which the targets are chosen.
    pub target: FaultTarget,
    /// The minimum number of etcd members. The fault itself may need more.
    #[serde(default)]
    pub min_members: u8,
    /// The minimum number of controllers with an API server.
    #[serde(default)]
    pub min_control_planes: u8,
    /// The minimum number of workers, whether they are Ready or not.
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
/// Any error of [`check_size`]. [`NoTarget::NoMatch`] if nothing fits the rule now, or a target lacks the kubelet that the fault needs.
/// [`NoTarget::ProcessNotOnNode`] if a target does not run the fault's process. [`NoTarget::NoHost`] if the rule is about physical
/// hosts, and the placement of the nodes does not allow it.
pub fn choose(drill: &TargetRequest, view: &ClusterView, seed: u64) -> Result<Chosen, NoTarget> {
    check_size(drill, view.members.len(), view.control_planes.len(), view.workers.len())?;
    let chooser = Chooser { request: drill, view, seed };
    let chosen = chooser.apply_rule()?;
    chooser.check_runs_process(&chosen.nodes)?;
    chooser.check_runs_kubelet(&chosen.nodes)?;
    Ok(chosen)
}

/// Applies the target rule of one request to one observation of the cluster.
struct Chooser<'a> {
    request: &'a TargetRequest,
    view: &'a ClusterView,
    seed: u64,
}

impl Chooser<'_> {
    /// Finds the nodes and pods that the request's rule means at this moment, and says for the report why they were chosen.
    fn apply_rule(&self) -> Result<Chosen, NoTarget> {
        match &self.request.target {
            FaultTarget::Leader => Ok(whole_nodes([self.leader()?], "the leader")),
            FaultTarget::Follower => self.one_follower(),
            FaultTarget::LeaderAndFollower => self.leader_and_follower(),
            FaultTarget::TwoFollowers => self.two_followers(),
            // With an even number of members, losing half of them costs the quorum.
            FaultTarget::Minority => self.random_members(failure_tolerance(self.view.members.len())),
            FaultTarget::Majority => self.random_members(failure_tolerance(self.view.members.len()) + 1),
            FaultTarget::AllMembers => Ok(whole_nodes(self.members(), "all members")),
            FaultTarget::ControllerManagerHolder => self.lease_holder("kube-controller-manager", "the active controller manager"),
            FaultTarget::SchedulerHolder => self.lease_holder("kube-scheduler", "the active scheduler"),
            FaultTarget::LoadBalancerHolder => self.load_balancer_holder(),
            FaultTarget::VipHolder => Ok(whole_nodes([self.vip_holder()?], "holds the virtual address")),
            // A worker without pods of the application would test nothing.
            FaultTarget::Worker if !self.view.pods.is_empty() => self.worker_of_the_application(),
            FaultTarget::Worker => self.any_worker(),
            FaultTarget::BusiestWorker => self.busiest_worker(),
            FaultTarget::AllWorkers if self.view.workers.is_empty() => Err(self.no_match("workers", "the cluster has none")),
            FaultTarget::AllWorkers => Ok(whole_nodes(self.workers(), "all workers")),
            FaultTarget::Everything => Ok(whole_nodes(self.members().chain(self.workers()), "every VM")),
            FaultTarget::Node(node) => self.named_nodes(std::slice::from_ref(node)),
            FaultTarget::Link(ends) => self.named_nodes(ends),
            FaultTarget::Host => self.hosts(None, &self.by_seed()),
            FaultTarget::HostOfLeader => self.hosts(Some(&self.leader()?), "the leader's host"),
            FaultTarget::HostOfVip => self.hosts(Some(&self.vip_holder()?), "the host with the virtual address"),
            FaultTarget::TwoHosts => {
                self.hosts(Some(&self.leader()?), &format!("the leader's host and another, {}", self.by_seed()))
            }
            FaultTarget::Pods(_)
            | FaultTarget::OnePod(_)
            | FaultTarget::Pod(_)
            | FaultTarget::NodeOf(_)
            | FaultTarget::Replicas { .. }
            | FaultTarget::EachDataNode
            | FaultTarget::AllDataPods
            | FaultTarget::PodTakingWrites => self.pods(),
        }
    }

    /// A generator in the state that the seed gives. Each rule creates at most one.
    fn rng(&self) -> StdRng {
        StdRng::seed_from_u64(self.seed)
    }

    /// The reason that the report gives for a random choice.
    fn by_seed(&self) -> String {
        format!("chosen with seed {}", self.seed)
    }

    /// The error "the drill needs `wanted`, but `seen`".
    fn no_match(&self, wanted: &'static str, seen: impl Into<String>) -> NoTarget {
        NoTarget::NoMatch { drill: self.request.name.clone(), wanted, seen: seen.into() }
    }

    fn members(&self) -> impl Iterator<Item = NodeName> {
        self.view.members.iter().map(|member| member.node.clone())
    }

    fn workers(&self) -> impl Iterator<Item = NodeName> {
        self.view.workers.iter().map(|worker| worker.node.clone())
    }

    fn leader(&self) -> Result<NodeName, NoTarget> {
        let (_, leader) =
            leader_among(&self.view.members).ok_or_else(|| self.no_match("the etcd leader", "etcd has no leader"))?;
        Ok(leader.node.clone())
    }

    /// The followers that answer, and that run the fault's process.
    fn followers(&self) -> Vec<NodeName> {
        let followers = self.view.members.iter().filter(|member| !member.leader && member.reachable);
        followers.map(|member| member.node.clone()).filter(|node| self.runs_process(node)).collect()
    }

    fn one_follower(&self) -> Result<Chosen, NoTarget> {
        let mut followers = self.followers();
        if followers.is_empty() {
            return Err(self.no_match("a follower", "there is none"));
        }
        let follower = followers.swap_remove(self.rng().random_range(0..followers.len()));
        Ok(whole_nodes([follower], format!("a follower, {}", self.by_seed())))
    }

    fn leader_and_follower(&self) -> Result<Chosen, NoTarget> {
        let follower = self.shuffled(self.followers()).into_iter().next();
        let follower = follower.ok_or_else(|| self.no_match("a follower", "there is none"))?;
        Ok(whole_nodes([self.leader()?, follower], format!("the leader and a follower, {}", self.by_seed())))
    }

    fn two_followers(&self) -> Result<Chosen, NoTarget> {
        let followers = self.shuffled(self.followers());
        if followers.len() < 2 {
            return Err(self.no_match("two followers", "there are not enough"));
        }
        Ok(whole_nodes(followers.into_iter().take(2), self.by_seed()))
    }

    /// Chooses `count` members, which may include the leader. The count is 0 for the minority of a cluster that tolerates no failure.
    fn random_members(&self, count: usize) -> Result<Chosen, NoTarget> {
        let total = self.view.members.len();
        if count == 0 {
            return Err(self.no_match("a minority of the members", format!("with {total} of them, losing one costs the quorum")));
        }
        let mut members = self.shuffled(self.members().collect());
        members.truncate(count);
        members.sort();
        Ok(whole_nodes(members, format!("{count} of {total} members, {}", self.by_seed())))
    }

    fn shuffled<T>(&self, mut candidates: Vec<T>) -> Vec<T> {
        candidates.shuffle(&mut self.rng());
        candidates
    }

    fn lease_holder(&self, lease: &str, wanted: &'static str) -> Result<Chosen, NoTarget> {
        let holder = self.view.lease_holders.get(lease).ok_or_else(|| self.no_match(wanted, "nobody holds the lease"))?;
        Ok(whole_nodes([holder.clone()], "holds the lease"))
    }

    fn load_balancer_holder(&self) -> Result<Chosen, NoTarget> {
        let holder = self.view.lease_holders.get(LOAD_BALANCER);
        let holder = holder.ok_or_else(|| self.no_match("the add-on load-balancer", "it is not installed or does not answer"))?;
        Ok(whole_nodes([holder.clone()], "holds the address of the service"))
    }

    fn vip_holder(&self) -> Result<NodeName, NoTarget> {
        let holder = self.view.vip_holder.clone();
        holder
            .ok_or_else(|| self.no_match("the holder of the virtual address", "no controller holds it, or its holder is unknown"))
    }

    /// Chooses a worker that runs a pod of the application. The pods of Jobs do not count.
    fn worker_of_the_application(&self) -> Result<Chosen, NoTarget> {
        let occupied = self.workers().filter(|node| self.view.pods.iter().any(|it| it.pod.node == *node && it.owner.is_some()));
        let worker = in_turn(occupied.collect(), self.seed);
        let worker = worker.ok_or_else(|| self.no_match("a worker with a pod of the application", "there is none"))?;
        Ok(whole_nodes([worker], self.by_seed()))
    }

    fn shuffled_ready_workers(&self) -> Vec<&WorkerView> {
        self.shuffled(self.view.workers.iter().filter(|worker| worker.ready).collect())
    }

    fn any_worker(&self) -> Result<Chosen, NoTarget> {
        let worker = self.shuffled_ready_workers().into_iter().next();
        let worker = worker.ok_or_else(|| self.no_match("a worker that is Ready", "there is none"))?;
        Ok(whole_nodes([worker.node.clone()], self.by_seed()))
    }

    /// The seed decides among workers with equally many pods.
    fn busiest_worker(&self) -> Result<Chosen, NoTarget> {
        let worker = self.shuffled_ready_workers().into_iter().max_by_key(|worker| worker.pods);
        let worker = worker.ok_or_else(|| self.no_match("a worker that is Ready", "there is none"))?;
        Ok(whole_nodes([worker.node.clone()], format!("the worker with the most pods: {}", worker.pods)))
    }

    fn named_nodes(&self, nodes: &[NodeName]) -> Result<Chosen, NoTarget> {
        if let Some(node) = nodes.iter().find(|node| !self.members().chain(self.workers()).any(|known| known == **node)) {
            return Err(self.no_match("a node", format!("the cluster has no node {node}")));
        }
        Ok(whole_nodes(nodes.iter().cloned(), "named in the drill"))
    }

    /// Chooses all nodes of the host that runs `anchor`, or of any host without one. `two-hosts` adds those of a second host.
    fn hosts(&self, anchor: Option<&NodeName>, why: &str) -> Result<Chosen, NoTarget> {
        let chosen = choose_hosts(self.request, &self.view.hosts, anchor, &mut self.rng());
        let (nodes, host_names) = chosen.map_err(|why| NoTarget::NoHost { drill: self.request.name.clone(), why })?;
        Ok(whole_nodes(nodes, format!("on {host_names}, {why}")))
    }

    /// Chooses pods, together with the nodes that run them.
    fn pods(&self) -> Result<Chosen, NoTarget> {
        let mut pods =
            choose_pods(self.request, &self.view.pods, self.seed).map_err(|why| self.no_match("a pod", why.message))?;
        if let Fault::KillPod { container: Some(name) } = &self.request.fault {
            for pod in &mut pods {
                pod.containers = vec![self.container_id(pod, name)?];
            }
        }
        let nodes: BTreeSet<NodeName> = pods.iter().map(|pod| pod.node.clone()).collect();
        let names: Vec<&str> = pods.iter().map(|pod| pod.name.as_str()).collect();
        let why = format!("with {}", names.join(", "));
        Ok(Chosen { nodes: nodes.into_iter().collect(), pods, why })
    }

    /// The ID of the pod's running container with this name.
    fn container_id(&self, pod: &TargetPod, name: &str) -> Result<String, NoTarget> {
        let view = self.view.pods.iter().find(|view| view.pod.uid == pod.uid);
        let ids = view.map(|view| view.container_ids.clone()).unwrap_or_default();
        ids.get(name).cloned().ok_or_else(|| {
            let running = ids.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            self.no_match("a container", format!("pod {} runs none with the name {name}, only {running}", pod.name))
        })
    }

    /// The process of the fault, if it runs only on control plane nodes.
    fn control_plane_process(&self) -> Option<Process> {
        self.request.fault.process().filter(|process| process.of_control_plane())
    }

    /// False only if the fault needs a process of the control plane, and this node has none.
    fn runs_process(&self, node: &NodeName) -> bool {
        self.control_plane_process().is_none() || self.view.control_planes.contains(node)
    }

    /// Refuses a target on which systemd does not know the fault's process. The injection and the repair would both fail there.
    fn check_runs_process(&self, nodes: &[NodeName]) -> Result<(), NoTarget> {
        let Some(process) = self.control_plane_process() else { return Ok(()) };
        let Some(node) = nodes.iter().find(|node| !self.runs_process(node)) else { return Ok(()) };
        let available_on = match self.view.control_planes.as_slice() {
            [] => "no node of this cluster".to_owned(),
            all => all.iter().map(NodeName::to_string).collect::<Vec<_>>().join(", "),
        };
        Err(NoTarget::ProcessNotOnNode { drill: self.request.name.clone(), process, node: node.clone(), available_on })
    }

    /// Refuses a controller without a kubelet, if the fault needs one.
    fn check_runs_kubelet(&self, nodes: &[NodeName]) -> Result<(), NoTarget> {
        if self.view.controller_kubelets || !self.request.fault.kind().needs_kubelet() {
            return Ok(());
        }
        match nodes.iter().find(|node| node.role() == Role::Controller) {
            Some(controller) => Err(self.no_match("a kubelet", format!("{controller} runs none"))),
            None => Ok(()),
        }
    }
}

/// A choice of nodes that names no pods.
fn whole_nodes(nodes: impl IntoIterator<Item = NodeName>, why: impl Into<String>) -> Chosen {
    Chosen { nodes: nodes.into_iter().collect(), pods: Vec::new(), why: why.into() }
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

/// Chooses the running pods that the target means. The error says why there is none.
/// Where the target means one of several, `seed` is not random: consecutive seeds take the candidates in turn.
fn choose_pods(
    TargetRequest { fault, target, .. }: &TargetRequest,
    pods: &[PodView],
    seed: u64,
) -> Result<Vec<TargetPod>, FaultError> {
    if *target == FaultTarget::EachDataNode {
        let turn = in_turn(data_turns(fault, pods), seed);
        return turn.ok_or_else(|| FaultError::unhealthy("no running pod has a claim, or is behind the client's URL"));
    }
    if let FaultTarget::Replicas { of, numbers } = target
        && let Some(missing) = numbers.iter().find(|number| pods.iter().all(|pod| pod.replica != Some(**number)))
    {
        return Err(FaultError::unhealthy(format!("replica {missing} of {of:?} does not run; the first one has the number 0")));
    }
    let matching = matching_pods(target, pods);
    match target {
        FaultTarget::Pod(name) if matching.is_empty() => {
            Err(FaultError::unhealthy(format!("no running pod has the name {name}")))
        }
        FaultTarget::PodTakingWrites if matching.is_empty() => {
            Err(FaultError::unhealthy("the pod that took the writes has ended"))
        }
        FaultTarget::AllDataPods if matching.is_empty() => Err(FaultError::unhealthy("no running pod has a claim")),
        _ if matching.is_empty() => {
            Err(FaultError::unhealthy(format!("no running pod matches {:?}", target.selector().unwrap_or_default())))
        }
        FaultTarget::Pod(name) if matching.len() > 1 => {
            Err(FaultError::user(format!("several namespaces have a pod {name}; use {name}.NAMESPACE")))
        }
        FaultTarget::Pods(_) | FaultTarget::Replicas { .. } | FaultTarget::AllDataPods => Ok(matching),
        _ => Ok(Vec::from_iter(in_turn(matching, seed))),
    }
}

/// The pods that fit the target, sorted by name. The pods of Jobs count only if no other pod fits, because a migration or a backup
/// often has the labels of the application.
fn matching_pods(target: &FaultTarget, pods: &[PodView]) -> Vec<TargetPod> {
    let fitting = pods.iter().filter(|view @ PodView { pod, is_match, replica, .. }| match target {
        FaultTarget::AllDataPods => view.keeps_data(),
        FaultTarget::Replicas { numbers, .. } => replica.is_some_and(|number| numbers.contains(&number)),
        FaultTarget::Pod(name) => pod.name == *name || format!("{}.{}", pod.name, pod.namespace) == *name,
        _ => *is_match,
    });
    let (permanent, of_jobs): (Vec<&PodView>, Vec<_>) = fitting.partition(|pod| pod.owner.is_some());
    let preferred = if permanent.is_empty() { of_jobs } else { permanent };
    let mut matching: Vec<TargetPod> = preferred.into_iter().map(|view| view.pod.clone()).collect();
    matching.sort_by(|a, b| a.name.cmp(&b.name));
    matching
}

/// Takes the candidate whose turn it is. This is not random on purpose: the runs of a series have consecutive seeds, so they try every
/// candidate before one is tried twice.
fn in_turn<T>(mut candidates: Vec<T>, seed: u64) -> Option<T> {
    seed.checked_rem(candidates.len() as u64).map(|nth| candidates.swap_remove(nth as usize))
}

/// Chooses one physical host, or two for the target `two-hosts`, and returns their nodes and their names. If there is an `anchor`, the
/// first host is the one that runs this node, and the node comes first. A single host is refused if etcd's quorum depends on it.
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
    let held = first.members().count();
    let members = hosts.iter().flat_map(HostView::members).count();
    if held > failure_tolerance(members) {
        return Err(NoHost::HasQuorum { host: first.name.clone(), held, members });
    }
    Ok((nodes, first.name.to_string()))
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
        drill.target = FaultTarget::Minority;
        drill.min_members = 1;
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
        kill.min_control_planes = 1;
        kill.target = FaultTarget::Follower;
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
