//! `partition`: a worker loses its peers, the API servers, or both. Probes and clients still reach it.

use super::only_nodes;
use crate::kinds::{Kind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::fault::{Fault, Side, Sides};
use crate::model::injector::Proof;
use crate::model::packets::{TABLE, dropped};
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::{ClusterView, PodView};
use crate::vms::{Vms, load_rules};
use ktcw_model::plan::Plan;
use ktcw_model::spec::{NodeName, Role};
use std::collections::BTreeMap;

pub(super) const PEERS: Preset = ("partition-peers", Fault::Partition { from: Sides::Peers });
pub(super) const API: Preset = ("partition-api", Fault::Partition { from: Sides::Api });
pub(super) const ISOLATE: Preset = ("isolate", Fault::Partition { from: Sides::PeersAndApi });

pub(super) struct Partition {
    pub from: Sides,
}

impl Kind for Partition {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_nodes(target)
    }

    /// The rules drop packets in any case, so their proof cannot show that the partition came between the application's pods.
    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), String> {
        match self.from {
            Sides::Api => Ok(()),
            Sides::Peers | Sides::PeersAndApi => {
                separates(chosen, &view.pods).map_err(|why| format!("the partition separates nothing: {why}"))
            }
        }
    }

    fn needs_kubelet(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        let peers = Profile {
            effect: Effect::Network,
            tolerates: &[Effect::Kill, Effect::Pause, Effect::Power],
            position: Position::Anywhere,
            weight: 4,
            holds_s: &[5, 10, 20, 40],
            min_hold_s: 10,
            needs_restore: false,
            cuts_power: false,
        };
        // Without the API, nothing shows which containers run on the node. By default, Kubernetes waits 50 seconds for a silent node.
        let api = Profile { tolerates: &[Effect::Power], weight: 1, holds_s: &[60, 90], min_hold_s: 60, ..peers };
        Some(match self.from {
            Sides::Peers => peers,
            Sides::Api => api,
            // Only after those 50 seconds does an operator begin its failover.
            Sides::PeersAndApi => Profile { min_hold_s: 90, ..api },
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let mut script = Script::default();
        for &from in self.from.each() {
            script.inject.extend(scene.each_node(|node| Act::Partition { node, from }));
            script.claims.extend(scene.each_node(|node| Claim::Partitioned { node, from }));
            script.repair.extend(scene.each_node(|node| Act::Reconnect { node, from }));
        }
        script
    }
}

/// Fails unless cutting off the chosen nodes comes between the replicas that the target means, or else between any pods.
fn separates(chosen: &Chosen, pods: &[PodView]) -> Result<(), String> {
    // An agent on every node would make every partition count.
    let is_selected = |owner: &Option<String>| pods.iter().any(|pod| pod.is_match && pod.owner == *owner);
    let is_agent =
        |pod: &PodView| !is_selected(&pod.owner) && pod.owner.as_ref().is_some_and(|owner| owner.starts_with("DaemonSet/"));
    let has_others = pods.iter().any(|pod| pod.owner.is_some() && !is_agent(pod));
    let pods: Vec<&PodView> = pods.iter().filter(|pod| pod.owner.is_some() && !(has_others && is_agent(pod))).collect();
    let is_cut_off = |pod: &&PodView| chosen.nodes.contains(&pod.pod.node);
    if !pods.iter().any(is_cut_off) {
        return Err(format!("the application has no pod on {}", chosen.names()));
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
    let is_spread = |pods: &Vec<&PodView>| pods.iter().any(|pod| pod.pod.node != pods[0].pod.node);
    match groups.first_key_value() {
        Some(_) if groups.values().any(is_spread) => Ok(()),
        Some((group, replicas)) => Err(format!("all {} replicas of {group} are on {}", replicas.len(), replicas[0].pod.node)),
        None if is_spread(&pods) => Ok(()),
        None => Err(format!("all pods of the application are on {}", pods[0].pod.node)),
    }
}

/// Each side has its own chains, so that both partitions can overlap. `matches`: for incoming and for outgoing packets.
fn chains(side: Side, matches: Option<[String; 2]>) -> String {
    let mut rules = format!("add table {TABLE}\n");
    for (i, hook) in ["prerouting", "postrouting"].into_iter().enumerate() {
        let chain = format!("{TABLE} {}_{hook}", side.as_str());
        rules += &format!("add chain {chain} {{ type filter hook {hook} priority -300; }}\nflush chain {chain}\n");
        rules.extend(matches.as_ref().map(|matches| format!("add rule {chain} {} counter drop\n", matches[i])));
    }
    load_rules(&rules)
}

/// Controllers keep their own addresses open, because the connections of probes and clients come from there.
fn peers_of(plan: &Plan, node: &NodeName) -> Vec<String> {
    let others = || plan.kubelets().filter(|other| other.name != *node);
    let workers = others().filter(|other| other.role == Role::Worker).map(|other| other.ip.to_string());
    workers.chain(others().filter_map(|other| other.pod_subnet).map(|subnet| subnet.to_string())).collect()
}

pub(crate) fn disconnect(plan: &Plan, node: &NodeName, from: Side) -> String {
    let matches = match from {
        Side::Peers => ["saddr", "daddr"].map(|end| format!("ip {end} {{ {} }}", peers_of(plan, node).join(", "))),
        // The port alone is not enough, because an application may use it too.
        Side::Api => {
            let servers = plan.control_planes().map(|node| node.ip).chain([plan.network.vip]);
            let servers = servers.map(|ip| ip.to_string()).collect::<Vec<_>>().join(", ");
            ["s", "d"].map(|end| format!("ip {end}addr {{ {servers} }} tcp {end}port 6443"))
        }
    };
    chains(from, Some(matches))
}

pub(crate) fn reconnect(from: Side) -> String {
    chains(from, None)
}

/// Tries to connect first, because the application may send nothing by itself.
pub(crate) async fn prove(vms: &Vms, node: &NodeName, from: Side) -> Result<Proof, String> {
    let address = match (from, peers_of(&vms.plan, node).first().and_then(|peer| peer.split('/').next())) {
        (Side::Api, _) => format!("{}/6443", vms.plan.network.vip),
        (Side::Peers, peer) => format!("{}/22", peer.unwrap_or_default()),
    };
    let script = format!("timeout 0.2 bash -c ': </dev/tcp/{address}'; nft list chain {TABLE} {}_postrouting\n", from.as_str());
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
        let view = |(nth, (owner, worker)): (usize, &(&str, u8))| {
            let (name, node) = (nth.to_string(), NodeName::worker(*worker));
            let pod = TargetPod { namespace: String::new(), uid: name.clone(), name, node, containers: Vec::new() };
            PodView { pod, owner: Some((*owner).to_owned()), is_match: nth < matching, replica: None, volumes: Vec::new() }
        };
        let pods: Vec<PodView> = pods.iter().enumerate().map(view).collect();
        let named = Vec::from_iter((matching > 0).then(|| pods[0].pod.clone()));
        separates(&Chosen { nodes: vec![NodeName::worker(0)], pods: named, ..Chosen::default() }, &pods).is_ok()
    }

    #[test]
    fn a_partition_from_the_api_spares_other_servers_on_its_port() {
        let plan = samples::plan("lab", 1, 1, samples::kvm());
        let script = disconnect(&plan, &NodeName::worker(0), Side::Api);
        let drops: Vec<&str> = script.lines().filter(|rule| rule.contains("drop")).collect();
        assert!(drops.len() == 2 && drops.iter().all(|rule| rule.contains(&plan.network.vip.to_string())), "{script}");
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
