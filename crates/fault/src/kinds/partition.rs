//! `partition`: a worker loses its peers or the API servers. Probes and clients still reach it.

use super::only_nodes;
use crate::kinds::{Kind, Scene};
use crate::model::act::{Act, Claim};
use crate::model::fault::Side;
use crate::model::injector::Proof;
use crate::model::packets::{TABLE, dropped};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::ClusterView;
use crate::vms::{Vms, load_rules};
use ktcw_model::plan::Plan;
use ktcw_model::spec::{NodeName, Role};
use std::collections::BTreeSet;

pub(super) struct Partition {
    pub from: Side,
}

impl Kind for Partition {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_nodes(target)
    }

    /// The rules drop packets in any case, so their proof cannot show that the partition came between the application's pods.
    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), String> {
        if self.from == Side::Api {
            return Ok(());
        }
        let pods = || view.pods.iter().filter(|pod| pod.owner.is_some());
        let separates_nothing = |why: String| Err(format!("the partition separates nothing: {why}"));
        for owner in pods().filter(|pod| chosen.pods.contains(&pod.pod)).map(|pod| &pod.owner) {
            let nodes: Vec<&NodeName> = pods().filter(|pod| pod.owner == *owner).map(|pod| &pod.pod.node).collect();
            if let (Some(owner), [node, _, ..]) = (owner, &nodes[..])
                && nodes.iter().all(|other| other == node)
            {
                return separates_nothing(format!("all {} replicas of {owner} are on {node}", nodes.len()));
            }
        }
        let occupied: BTreeSet<&NodeName> = pods().map(|pod| &pod.pod.node).collect();
        match occupied.first() {
            _ if !chosen.nodes.iter().any(|node| occupied.contains(node)) => {
                separates_nothing(format!("the application has no pod on {}", chosen.names()))
            }
            Some(node) if occupied.len() == 1 => separates_nothing(format!("all pods of the application are on {node}")),
            _ => Ok(()),
        }
    }

    fn needs_kubelet(&self) -> bool {
        true
    }

    fn script(&self, scene: &Scene) -> Script {
        let from = self.from;
        Script::new(
            scene.each_node(|node| Act::Partition { node, from }),
            scene.each_node(|node| Claim::Partitioned { node, from }),
            scene.each_node(|node| Act::Reconnect { node, from }),
        )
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
