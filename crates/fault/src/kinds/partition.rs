//! `partition`: a worker loses its peers, the API servers, or both. Probes and clients still reach it.

use super::only_nodes;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::{Direction, Fault, Side, Sides};
use crate::model::injector::Proof;
use crate::model::packets::{Barrier, TABLE, dropped};
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::{ClusterView, PodView};
use crate::vms::{TargetVms, load_rules};
use futures::future::join_all;
use ktcw_model::cluster_time::timeout;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::{NodeName, Role};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

pub(super) const PEERS: Preset = ("partition-peers", Fault::partition(Sides::Peers));
pub(super) const API: Preset = ("partition-api", Fault::partition(Sides::Api));
pub(super) const ISOLATE: Preset = ("isolate", Fault::partition(Sides::PeersAndApi));
pub(super) const INCOMING: Preset = ("partition-in", one_way(Direction::In));
pub(super) const OUTGOING: Preset = ("partition-out", one_way(Direction::Out));
pub(super) const GROUPS: Preset = ("partition-groups", Fault::Partition { from: Sides::Peers, direction: None, together: true });

/// How long the proof waits for a peer, which another fault may have stopped.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

const API_PORT: u16 = 6443;
const SSH_PORT: u16 = 22;

const fn one_way(direction: Direction) -> Fault {
    Fault::Partition { from: Sides::Peers, direction: Some(direction), together: false }
}

pub(super) struct Partition {
    pub from: Sides,
    pub direction: Option<Direction>,
    pub together: bool,
}

impl FaultKind for Partition {
    fn problems(&self) -> Vec<String> {
        if self.from == Sides::Api && (self.direction.is_some() || self.together) {
            let problem = "fault: direction and together describe the peers; accepted with from = \"peers\" or \"peers-and-api\"";
            return vec![problem.to_owned()];
        }
        Vec::new()
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        if self.together && matches!(target, FaultTarget::AllWorkers | FaultTarget::Everything) {
            return Err(FaultError::user("target: no worker would be left for the other group; use replicas"));
        }
        only_nodes(target)
    }

    /// The rules drop packets in any case, so their proof cannot show that the partition came between the application's pods.
    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        match self.from {
            Sides::Api => Ok(()),
            Sides::Peers | Sides::PeersAndApi => self
                .check_separates(chosen, &view.pods)
                .map_err(|why| FaultError::not_applicable(format!("the partition separates nothing: {why}"))),
        }
    }

    fn needs_kubelet(&self) -> bool {
        true
    }

    fn removal(&self) -> Option<Removal> {
        matches!(self.from, Sides::Api | Sides::PeersAndApi).then_some(Removal::Impatient)
    }

    fn profile(&self) -> Option<Profile> {
        let peers = Profile {
            effect: Effect::Network,
            tolerates: &[Effect::Kill, Effect::Pause, Effect::Power],
            position: Position::Anywhere,
            weight: 4,
            holds_s: &[5, 10, 20, 40],
            min_hold_s: 10,
            cuts_power: false,
        };
        // Without the API, nothing shows which containers run on the node. By default, Kubernetes waits 50 seconds for a silent node.
        let api = Profile { tolerates: &[Effect::Power], weight: 1, holds_s: &[60, 90], min_hold_s: 60, ..peers };
        Some(match self.from {
            Sides::Peers if self.direction.is_some() || self.together => Profile { weight: 1, ..peers },
            Sides::Peers => peers,
            Sides::Api => api,
            // Only after those 50 seconds does an operator begin its failover.
            Sides::PeersAndApi => Profile { min_hold_s: 90, ..api },
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let mut script = Script::default();
        for &from in self.from.each() {
            let barriers = scene.each_node(|node| self.barrier(node, from, scene.nodes));
            script.inject.extend(barriers.iter().cloned().map(Act::Partition));
            script.claims.extend(barriers.into_iter().map(Claim::Partitioned));
            script.repair.extend(scene.each_node(|node| Act::Reconnect { node, from }));
        }
        script
    }
}

impl Partition {
    /// What the partition blocks on `node`, which is one of the `targets`. The options `direction` and `together` concern only peers.
    fn barrier(&self, node: NodeName, from: Side, targets: &[NodeName]) -> Barrier {
        if from == Side::Api {
            return Barrier { node, from, direction: None, spared: Vec::new() };
        }
        let spared = if self.together { targets.iter().filter(|other| **other != node).cloned().collect() } else { Vec::new() };
        Barrier { node, from, direction: self.direction, spared }
    }

    /// Fails unless cutting off the chosen nodes comes between the replicas that the target means. If it means no pod with replicas, it
    /// is enough to come between any two pods of the application.
    fn check_separates(&self, chosen: &Chosen, pods: &[PodView]) -> Result<(), FaultError> {
        let pods = pods_that_count(pods);
        if !pods.iter().any(|it| chosen.nodes.contains(&it.pod.node)) {
            return Err(FaultError::not_applicable(format!("the application has no pod on {}", chosen.names())));
        }
        let mut groups = replica_groups(&pods);
        groups.retain(|_, replicas| replicas.len() > 1 && replicas.iter().any(|it| chosen.means(&it.pod)));
        if groups.values().any(|replicas| self.common_side(chosen, replicas).is_none()) {
            return Ok(());
        }
        let (subject, pods) = match groups.first_key_value() {
            Some((group, replicas)) => (format!("all {} replicas of {group}", replicas.len()), replicas),
            None => ("all pods of the application".to_owned(), &pods),
        };
        match self.common_side(chosen, pods) {
            Some(side) => Err(FaultError::not_applicable(format!("{subject} are on {side}"))),
            None => Ok(()),
        }
    }

    /// Names the node that has all these pods, or the chosen nodes if they have all and still reach each other. Returns `None` if the
    /// pods are spread more widely.
    fn common_side(&self, chosen: &Chosen, pods: &[&PodView]) -> Option<String> {
        let first = &pods.first()?.pod.node;
        if self.together && chosen.nodes.contains(first) {
            return pods.iter().all(|it| chosen.nodes.contains(&it.pod.node)).then(|| chosen.names());
        }
        pods.iter().all(|it| it.pod.node == *first).then(|| first.to_string())
    }
}

/// The pods between which a partition counts. Those of Jobs never do, and agents only if the application has nothing else.
fn pods_that_count(pods: &[PodView]) -> Vec<&PodView> {
    let permanent = pods.iter().filter(|pod| pod.owner.is_some());
    let (agents, others): (Vec<_>, Vec<_>) = permanent.partition(|pod| is_agent(pod, pods));
    if others.is_empty() { agents } else { others }
}

/// Whether a pod belongs to a DaemonSet that the target does not select. Such an agent on every node would make every partition count.
fn is_agent(pod: &PodView, all: &[PodView]) -> bool {
    let is_selected = all.iter().any(|other| other.is_match && other.owner == pod.owner);
    !is_selected && pod.owner.as_ref().is_some_and(|owner| owner.starts_with("DaemonSet/"))
}

/// Groups the pods that have the same owner. Those that match the target's selector also form a group of their own.
fn replica_groups<'a>(pods: &[&'a PodView]) -> BTreeMap<&'a str, Vec<&'a PodView>> {
    let mut groups: BTreeMap<&str, Vec<&PodView>> = BTreeMap::new();
    for &pod in pods {
        if let Some(owner) = &pod.owner {
            groups.entry(owner).or_default().push(pod);
        }
        if pod.is_match {
            groups.entry("the target").or_default().push(pod);
        }
    }
    groups
}

/// The script that replaces the rules for one side. Each side has its own chains, so that both partitions can overlap. `matches` selects
/// the incoming and the outgoing packets to drop. Without it, the chains stay empty.
fn chains(side: Side, matches: Option<[String; 2]>) -> String {
    let mut rules = format!("add table {TABLE}\n");
    for (i, hook) in ["prerouting", "postrouting"].into_iter().enumerate() {
        let chain = format!("{TABLE} {}_{hook}", side.as_str());
        // The priority is after connection tracking (-200), and before the translation of addresses (-100).
        rules += &format!("add chain {chain} {{ type filter hook {hook} priority -150; }}\nflush chain {chain}\n");
        if let Some(matches) = &matches {
            rules += &format!("add rule {chain} {} counter drop\n", matches[i]);
        }
    }
    load_rules(&rules)
}

/// The nodes with a kubelet on the other side of a barrier.
fn peers<'a>(plan: &'a Plan, barrier: &Barrier) -> impl Iterator<Item = &'a NodePlan> {
    plan.kubelets().filter(|other| other.name != barrier.node && !barrier.spared.contains(&other.name))
}

/// The addresses and pod networks to block. The controllers' own addresses stay open, because probes and clients connect from there.
fn addresses_of_peers(plan: &Plan, barrier: &Barrier) -> Vec<String> {
    let workers = peers(plan, barrier).filter(|peer| peer.role == Role::Worker).map(|peer| peer.ip.to_string());
    let pod_networks = peers(plan, barrier).filter_map(|peer| peer.pod_subnet).map(|subnet| subnet.to_string());
    workers.chain(pod_networks).collect()
}

/// The script that installs the packet rules of a barrier on its node.
pub(crate) fn disconnect(plan: &Plan, barrier: &Barrier) -> String {
    let matches = match barrier.from {
        Side::Peers => [("saddr", Direction::In), ("daddr", Direction::Out)].map(|(end, packets)| {
            // TCP needs packets in both directions, so a one-way partition must tell connections apart, as a firewall does.
            let connections = match barrier.direction {
                Some(blocked) if blocked == packets => " ct direction original",
                Some(_) => " ct direction reply",
                None => "",
            };
            format!("ip {end} {{ {} }}{connections}", addresses_of_peers(plan, barrier).join(", "))
        }),
        // The port alone is not enough, because an application may use it too.
        Side::Api => {
            let servers = plan.control_planes().map(|node| node.ip).chain([plan.network.vip]);
            let servers = servers.map(|ip| ip.to_string()).collect::<Vec<_>>().join(", ");
            ["s", "d"].map(|end| format!("ip {end}addr {{ {servers} }} tcp {end}port {API_PORT}"))
        }
    };
    chains(barrier.from, Some(matches))
}

/// The script that removes the packet rules for one side.
pub(crate) fn reconnect(from: Side) -> String {
    chains(from, None)
}

/// Checks that the rules have dropped packets. It tries to connect across the barrier first, because the application may send nothing.
pub(crate) async fn prove(vms: &TargetVms, barrier @ Barrier { node, from, .. }: &Barrier) -> Result<Proof, FaultError> {
    let script = match (from, barrier.direction) {
        (Side::Api, _) => try_to_connect(vms.plan.network.vip, API_PORT) + &list_chain(*from, "postrouting"),
        // Only incoming connections are blocked, so the peers must try.
        (Side::Peers, Some(Direction::In)) => {
            let script = try_to_connect(vms.node(node)?.ip, SSH_PORT);
            let attempts: Vec<_> =
                peers(&vms.plan, barrier).map(|peer| timeout(PEER_TIMEOUT, vms.output(&peer.name, script.clone()))).collect();
            join_all(attempts).await;
            list_chain(*from, "prerouting")
        }
        (Side::Peers, _) => {
            let addresses = addresses_of_peers(&vms.plan, barrier);
            let address = addresses.first().and_then(|peer| peer.split('/').next()).unwrap_or_default();
            try_to_connect(address, SSH_PORT) + &list_chain(*from, "postrouting")
        }
    };
    let packets = dropped(&vms.output(node, script).await?);
    Ok(Proof { held: packets > 0, evidence: format!("{packets} packets dropped") })
}

fn try_to_connect(address: impl Display, port: u16) -> String {
    format!("timeout 0.2 bash -c ': </dev/tcp/{address}/{port}'\n")
}

fn list_chain(side: Side, hook: &str) -> String {
    format!("nft list chain {TABLE} {}_{hook}\n", side.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::target::TargetPod;
    use ktcw_model::plan::samples;

    /// Whether cutting off worker-0 counts. Each pod is its owner and its worker. The target's selector matches the first `matching`.
    fn counts(pods: &[(&str, u8)], matching: usize) -> bool {
        counts_for(&[0], false, pods, matching)
    }

    fn counts_for(workers: &[u8], together: bool, pods: &[(&str, u8)], matching: usize) -> bool {
        let view = |(nth, (owner, worker)): (usize, &(&str, u8))| {
            let name = nth.to_string();
            let node = NodeName::worker(*worker);
            let pod = TargetPod { namespace: String::new(), uid: name.clone(), name, node, containers: Vec::new() };
            PodView {
                pod,
                owner: Some((*owner).to_owned()),
                is_match: nth < matching,
                replica: None,
                container_ids: Default::default(),
                is_static: false,
                containers: Vec::new(),
                volumes: Vec::new(),
            }
        };
        let pods: Vec<PodView> = pods.iter().enumerate().map(view).collect();
        let named = Vec::from_iter((matching > 0).then(|| pods[0].pod.clone()));
        let chosen = Chosen { nodes: workers.iter().copied().map(NodeName::worker).collect(), pods: named, ..Chosen::default() };
        Partition { from: Sides::Peers, direction: None, together }.check_separates(&chosen, &pods).is_ok()
    }

    #[test]
    fn a_partition_from_the_api_spares_other_servers_on_its_port() {
        let plan = samples::plan("lab", 1, 1, samples::kvm());
        let script =
            disconnect(&plan, &Barrier { node: NodeName::worker(0), from: Side::Api, direction: None, spared: Vec::new() });
        let drops: Vec<&str> = script.lines().filter(|rule| rule.contains("drop")).collect();
        assert!(drops.len() == 2 && drops.iter().all(|rule| rule.contains(&plan.network.vip.to_string())), "{script}");
    }

    #[test]
    fn the_nodes_of_a_group_still_reach_each_other() {
        let plan = samples::plan("lab", 1, 3, samples::kvm());
        let group = [0, 1].map(NodeName::worker);
        let script = crate::kinds::script(&GROUPS.1, &group, &[], &crate::model::time_bounds::Timing::native(), "");
        for act in &script.inject {
            let Act::Partition(barrier) = act else { panic!("{act}") };
            assert_eq!(peers(&plan, barrier).map(|peer| &peer.name).collect::<Vec<_>>(), [&NodeName::worker(2)]);
        }
    }

    #[test]
    fn a_group_needs_a_replica_outside() {
        let pods = [("db", 0), ("db", 1), ("db", 2)];
        assert!(counts_for(&[0, 1], true, &pods, 0) && counts_for(&[0, 1], false, &pods[..2], 0));
        assert!(!counts_for(&[0, 1], true, &pods[..2], 0));
    }

    #[test]
    fn a_partition_counts_only_between_the_pods_that_its_target_means() {
        for matching in [0, 1, 2] {
            assert!(counts(&[("db", 0), ("db", 1)], matching) && counts(&[("db", 0), ("web", 1)], matching));
            assert!(counts(&[("DaemonSet/db", 0), ("DaemonSet/db", 1)], matching));
            assert!(!counts(&[("db", 0), ("db", 0), ("web", 1)], matching));
            assert!(!counts(&[("primary", 0), ("standby", 0), ("DaemonSet/logs", 0), ("DaemonSet/logs", 1)], matching));
        }
        assert!(!counts(&[("primary", 0), ("standby", 0), ("web", 1)], 2));
        assert!(!counts(&[("db", 0), ("db", 0), ("web", 0), ("web", 1)], 2));
        assert!(!counts(&[("db", 1), ("web", 2)], 0));
    }
}
