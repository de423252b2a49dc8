//! `cut`: packets between etcd members, from etcd's clients, or between hosts are dropped.

use super::{NEEDS_MEMBERS, ONE_HOST, only, only_members};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::{Direction, Ports, Shape};
use crate::model::injector::Proof;
use crate::model::packets::{Rule, TABLE, dropped, ruleset, ruleset_for_all_ports};
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::model::view::HostView;
use crate::vms::{TargetVms, load_rules};
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;

pub(super) struct Cut {
    pub shape: Shape,
    pub ports: Ports,
}

impl FaultKind for Cut {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        use FaultTarget::{AllMembers, LeaderAndFollower, TwoFollowers, TwoHosts};
        match (self.shape, self.ports) {
            (Shape::Isolate, Ports::All) => only(target, "this fault isolates one host", &ONE_HOST),
            (Shape::Bridge, Ports::All) => only(target, "this fault cuts the link between two hosts", &[TwoHosts]),
            (_, Ports::All) => {
                Err(FaultError::user("fault.shape: only hosts can be isolated on all ports; accepted: isolate, bridge"))
            }
            (Shape::Bridge, _) if matches!(target, FaultTarget::Link(_)) => Ok(()),
            (Shape::Bridge, _) => only(target, "the shape bridge needs two members", &[LeaderAndFollower, TwoFollowers]),
            (Shape::SplitAll, _) => only(target, "the shape split-all affects all members", &[AllMembers]),
            (Shape::Isolate | Shape::Deaf | Shape::Mute, _) => only_members(target, NEEDS_MEMBERS),
        }
    }

    fn min_members(&self) -> u8 {
        if self.ports == Ports::Client { 1 } else { 2 }
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        match scene.target_hosts()[..] {
            [] => between_members(self.shape, self.ports, scene.nodes, scene.members),
            [host] => {
                let others = scene.hosts.iter().filter(|other| *other != host).flat_map(|other| other.nodes.clone());
                between_hosts(host, &others.collect::<Vec<_>>())
            }
            [host, other, ..] => between_hosts(host, &other.nodes),
        }
    }
}

/// The script that drops packets on etcd's ports, on those links of the `targets` that the shape describes.
pub(super) fn between_members(shape: Shape, ports: Ports, targets: &[NodeName], members: &[NodeName]) -> Script {
    let nodes_with_rules = match shape {
        Shape::Isolate | Shape::Deaf | Shape::Mute => targets,
        // Rules on one of the two nodes are enough, because they drop packets in both directions.
        Shape::Bridge => targets.get(..1).unwrap_or_default(),
        Shape::SplitAll => members,
    };
    let mut script = Script::default();
    for node in nodes_with_rules {
        let peers: Vec<Option<NodeName>> = match (shape, ports) {
            (Shape::Bridge, _) => targets.iter().filter(|target| *target != node).cloned().map(Some).collect(),
            // Clients can have any address.
            (_, Ports::Client) => vec![None],
            (_, Ports::Peer | Ports::All) => members.iter().filter(|member| *member != node).cloned().map(Some).collect(),
        };
        script.inject.push(Act::Cut { node: node.clone(), rules: rules_against(&peers, shape, ports) });
        script.claims.push(Claim::Dropping { node: node.clone() });
        script.repair.push(Act::Uncut { node: node.clone() });
    }
    script
}

/// One rule for each peer, and for each direction that the shape blocks. A peer that is `None` stands for any address.
fn rules_against(peers: &[Option<NodeName>], shape: Shape, ports: Ports) -> Vec<Rule> {
    let directions: &[Direction] = match shape {
        Shape::Deaf => &[Direction::In],
        Shape::Mute => &[Direction::Out],
        Shape::Isolate | Shape::Bridge | Shape::SplitAll => &[Direction::In, Direction::Out],
    };
    peers.iter().flat_map(|peer| directions.iter().map(move |&direction| Rule { peer: peer.clone(), direction, ports })).collect()
}

/// The script that drops all packets between the nodes of a host and these peers. Rules on one side are enough, because they drop
/// packets in both directions. This computer still reaches every node.
fn between_hosts(host: &HostView, peers: &[NodeName]) -> Script {
    let peers: Vec<Option<NodeName>> = peers.iter().cloned().map(Some).collect();
    let rules = rules_against(&peers, Shape::Isolate, Ports::All);
    Script {
        inject: host.nodes.iter().map(|node| Act::Cut { node: node.clone(), rules: rules.clone() }).collect(),
        claims: host.talkers().into_iter().map(|node| Claim::Dropping { node }).collect(),
        repair: host.nodes.iter().map(|node| Act::Uncut { node: node.clone() }).collect(),
        ..Script::default()
    }
}

/// The script that deletes all packet rules of faults. It declares the table first, so that it also succeeds if there is none.
pub(crate) fn remove_partition() -> String {
    load_rules(&format!("table {TABLE}\ndelete table {TABLE}\n"))
}

/// Replaces the packet rules on a node.
pub(crate) async fn inject(vms: &TargetVms, node: &NodeName, rules: &[Rule]) -> Result<(), FaultError> {
    let ruleset = if rules.iter().any(|rule| rule.ports == Ports::All) {
        let peers: BTreeSet<&NodeName> = rules.iter().filter_map(|rule| rule.peer.as_ref()).collect();
        ruleset_for_all_ports(&vms.plans_of(peers.into_iter())?)
    } else {
        ruleset(rules, &|node| vms.plan.node(node).map(|node| node.ip))?
    };
    vms.change(node, load_rules(&ruleset)).await
}

/// Checks that the rules on a node have dropped packets.
pub(crate) async fn prove(vms: &TargetVms, node: &NodeName) -> Result<Proof, FaultError> {
    let packets = dropped(&vms.output(node, format!("nft list table {TABLE} 2>/dev/null\n")).await?);
    Ok(Proof { held: packets > 0, evidence: format!("{packets} packets dropped") })
}
