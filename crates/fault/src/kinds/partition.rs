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
use crate::vms::{Vms, load_rules};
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
pub(super) const INCOMING: Preset = ("partition-in", from_peers(Some(Direction::In), false));
pub(super) const OUTGOING: Preset = ("partition-out", from_peers(Some(Direction::Out), false));
pub(super) const GROUPS: Preset = ("partition-groups", from_peers(None, true));

/// How long the proof waits for a peer, which another fault may have stopped.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

const fn from_peers(direction: Option<Direction>, together: bool) -> Fault {
    Fault::Partition { from: Sides::Peers, direction, together }
}

pub(super) struct Partition {
    pub from: Sides,
    pub direction: Option<Direction>,
    pub together: bool,
}

impl FaultKind for Partition {
    fn problems(&self) -> Vec<String> {
        let problem = "fault: direction and together describe the peers; accepted with from = \"peers\" or \"peers-and-api\"";
        Vec::from_iter((self.from == Sides::Api && (self.direction.is_some() || self.together)).then(|| problem.to_owned()))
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
            Sides::Peers | Sides::PeersAndApi => separates(chosen, &view.pods, self.together)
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
            let barrier = |node: NodeName| {
                let is_spared = |other: &&NodeName| self.together && from == Side::Peers && **other != node;
                let spared = scene.nodes.iter().filter(is_spared).cloned().collect();
                Barrier { node, from, direction: self.direction.filter(|_| from == Side::Peers), spared }
            };
            script.inject.extend(scene.each_node(|node| Act::Partition(barrier(node))));
            script.claims.extend(scene.each_node(|node| Claim::Partitioned(barrier(node))));
            script.repair.extend(scene.each_node(|node| Act::Reconnect { node, from }));
        }
        script
    }
}

/// Fails unless cutting off the chosen nodes comes between the replicas that the target means, or else between any pods.
/// `together`: the chosen nodes still reach each other.
fn separates(chosen: &Chosen, pods: &[PodView], together: bool) -> Result<(), FaultError> {
    // An agent on every node would make every partition count.
    let is_selected = |owner: &Option<String>| pods.iter().any(|pod| pod.is_match && pod.owner == *owner);
    let is_agent =
        |pod: &PodView| !is_selected(&pod.owner) && pod.owner.as_ref().is_some_and(|owner| owner.starts_with("DaemonSet/"));
    let has_others = pods.iter().any(|pod| pod.owner.is_some() && !is_agent(pod));
    let pods: Vec<&PodView> = pods.iter().filter(|pod| pod.owner.is_some() && !(has_others && is_agent(pod))).collect();
    let is_cut_off = |pod: &&PodView| chosen.nodes.contains(&pod.pod.node);
    if !pods.iter().any(is_cut_off) {
        return Err(FaultError::not_applicable(format!("the application has no pod on {}", chosen.names())));
    }
    // Replicas have the same owner, or match the same selector.
    let mut groups: BTreeMap<&str, Vec<&PodView>> = BTreeMap::new();
    for pod in &pods {
        for group in pod.owner.as_deref().into_iter().chain(pod.is_match.then_some("the target")) {
            groups.entry(group).or_default().push(pod);
        }
    }
    let is_meant = |pod: &&PodView| if chosen.pods.is_empty() { is_cut_off(pod) } else { chosen.pods.contains(&pod.pod) };
    groups.retain(|_, replicas| replicas.len() > 1 && replicas.iter().any(is_meant));
    let side = |pod: &&PodView| if together && is_cut_off(pod) { chosen.names() } else { pod.pod.node.to_string() };
    let is_spread = |pods: &Vec<&PodView>| pods.iter().any(|pod| side(pod) != side(&pods[0]));
    match groups.first_key_value() {
        Some(_) if groups.values().any(is_spread) => Ok(()),
        Some((group, replicas)) => {
            Err(FaultError::not_applicable(format!("all {} replicas of {group} are on {}", replicas.len(), side(&replicas[0]))))
        }
        None if is_spread(&pods) => Ok(()),
        None => Err(FaultError::not_applicable(format!("all pods of the application are on {}", side(&pods[0])))),
    }
}

/// Each side has its own chains, so that both partitions can overlap. `matches`: for incoming and for outgoing packets.
/// The priority is after connection tracking (-200), and before the translation of addresses (-100).
fn chains(side: Side, matches: Option<[String; 2]>) -> String {
    let mut rules = format!("add table {TABLE}\n");
    for (i, hook) in ["prerouting", "postrouting"].into_iter().enumerate() {
        let chain = format!("{TABLE} {}_{hook}", side.as_str());
        rules += &format!("add chain {chain} {{ type filter hook {hook} priority -150; }}\nflush chain {chain}\n");
        rules.extend(matches.as_ref().map(|matches| format!("add rule {chain} {} counter drop\n", matches[i])));
    }
    load_rules(&rules)
}

fn peers<'a>(plan: &'a Plan, barrier: &Barrier) -> impl Iterator<Item = &'a NodePlan> {
    plan.kubelets().filter(|other| other.name != barrier.node && !barrier.spared.contains(&other.name))
}

/// Controllers keep their own addresses open, because the connections of probes and clients come from there.
fn addresses_of_peers(plan: &Plan, barrier: &Barrier) -> Vec<String> {
    let others = || peers(plan, barrier);
    let workers = others().filter(|other| other.role == Role::Worker).map(|other| other.ip.to_string());
    workers.chain(others().filter_map(|other| other.pod_subnet).map(|subnet| subnet.to_string())).collect()
}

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
            ["s", "d"].map(|end| format!("ip {end}addr {{ {servers} }} tcp {end}port 6443"))
        }
    };
    chains(barrier.from, Some(matches))
}

pub(crate) fn reconnect(from: Side) -> String {
    chains(from, None)
}

/// Tries to connect first, because the application may send nothing by itself.
pub(crate) async fn prove(vms: &Vms, barrier @ Barrier { node, from, .. }: &Barrier) -> Result<Proof, FaultError> {
    let connect = |address: &dyn Display, port: u16| format!("timeout 0.2 bash -c ': </dev/tcp/{address}/{port}'\n");
    let list = |hook: &str| format!("nft list chain {TABLE} {}_{hook}\n", from.as_str());
    let script = match (from, barrier.direction) {
        (Side::Api, _) => connect(&vms.plan.network.vip, 6443) + &list("postrouting"),
        (Side::Peers, Some(Direction::In)) => {
            let script = connect(&vms.node(node)?.ip, 22);
            let attempts: Vec<_> =
                peers(&vms.plan, barrier).map(|peer| timeout(PEER_TIMEOUT, vms.output(&peer.name, script.clone()))).collect();
            join_all(attempts).await;
            list("prerouting")
        }
        (Side::Peers, _) => {
            let addresses = addresses_of_peers(&vms.plan, barrier);
            connect(&addresses.first().and_then(|peer| peer.split('/').next()).unwrap_or_default(), 22) + &list("postrouting")
        }
    };
    let packets = dropped(&vms.output(node, script).await?);
    Ok(Proof { held: packets > 0, evidence: format!("{packets} packets dropped") })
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
            let (name, node) = (nth.to_string(), NodeName::worker(*worker));
            let pod = TargetPod { namespace: String::new(), uid: name.clone(), name, node, containers: Vec::new() };
            PodView {
                pod,
                owner: Some((*owner).to_owned()),
                is_match: nth < matching,
                replica: None,
                is_static: false,
                volumes: Vec::new(),
            }
        };
        let pods: Vec<PodView> = pods.iter().enumerate().map(view).collect();
        let named = Vec::from_iter((matching > 0).then(|| pods[0].pod.clone()));
        separates(
            &Chosen { nodes: workers.iter().copied().map(NodeName::worker).collect(), pods: named, ..Chosen::default() },
            &pods,
            together,
        )
        .is_ok()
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
    fn a_group_keeps_its_members_and_needs_a_replica_outside() {
        let (plan, group) = (samples::plan("lab", 1, 3, samples::kvm()), [0, 1].map(NodeName::worker));
        let script = crate::kinds::script(&GROUPS.1, &group, &[], &crate::model::time_bounds::Timing::native(), "");
        for act in &script.inject {
            let Act::Partition(barrier) = act else { panic!("{act}") };
            assert_eq!(peers(&plan, barrier).map(|peer| &peer.name).collect::<Vec<_>>(), [&NodeName::worker(2)]);
        }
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
