//! Which packets a network fault drops, the nftables rules for that, and their packet counters.

use crate::model::error::FaultError;
use crate::model::fault::{Direction, Ports, Side};
use ktcw_model::plan::NodePlan;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;

/// The nftables table of all drills. If it exists, a fault is active; deleting it repairs the fault.
pub const TABLE: &str = "inet ktcw_drill";

/// Packets to drop on a node. Without `peer`: packets from or to any address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rule {
    /// The sender of incoming packets, or the receiver of outgoing ones.
    pub peer: Option<NodeName>,
    /// As seen from the node that has the rule.
    pub direction: Direction,
    /// Which kind of traffic is dropped.
    pub ports: Ports,
}

/// What a partition blocks on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Barrier {
    /// Where the rules are installed.
    pub node: NodeName,
    /// What the node can no longer reach.
    pub from: Side,
    /// Of the connections that it blocks. `None`: both.
    pub direction: Option<Direction>,
    /// The peers on the node's own side.
    pub(crate) spared: Vec<NodeName>,
}

impl Barrier {
    /// Describes what the node is cut off from, such as `its peers except worker-1 (incoming connections only)`.
    pub(super) fn other_side(&self) -> String {
        let names: Vec<String> = self.spared.iter().map(NodeName::to_string).collect();
        let except = if names.is_empty() { String::new() } else { format!(" except {}", names.join(" and ")) };
        let direction = match self.direction {
            Some(Direction::In) => " (incoming connections only)",
            Some(Direction::Out) => " (outgoing connections only)",
            None => "",
        };
        format!("its {}{except}{direction}", self.from.as_str())
    }
}

/// A ruleset that replaces the table. It drops packets by port in both directions of a connection, because the rules are
/// stateless.
///
/// # Errors
/// `Cause::Ours` if `address` does not know a peer, or if a rule has [`Ports::All`], which needs MAC addresses.
pub fn ruleset(rules: &[Rule], address: &dyn Fn(&NodeName) -> Option<Ipv4Addr>) -> Result<String, FaultError> {
    let mut input = String::new();
    let mut output = String::new();
    for rule in rules {
        let chain = if rule.direction == Direction::In { &mut input } else { &mut output };
        *chain += &rule_lines(rule, address)?;
    }
    Ok(format!(
        "table {TABLE}\ndelete table {TABLE}\ntable {TABLE} {{\n\
         \x20 chain in {{\n    type filter hook input priority -300; policy accept;\n    iif lo accept\n{input}  }}\n\
         \x20 chain out {{\n    type filter hook output priority -300; policy accept;\n    oif lo accept\n{output}  }}\n}}\n"
    ))
}

/// The lines of nftables that implement one rule.
fn rule_lines(rule: &Rule, address: &dyn Fn(&NodeName) -> Option<Ipv4Addr>) -> Result<String, FaultError> {
    let (port, port_fields): (u16, &[&str]) = match (rule.ports, rule.direction) {
        (Ports::Peer, _) => (2380, &["dport", "sport"]),
        // Only this node's own client port is blocked, and not its requests to the client ports of other members.
        (Ports::Client, Direction::In) => (2379, &["dport"]),
        (Ports::Client, Direction::Out) => (2379, &["sport"]),
        (Ports::All, _) => return Err(FaultError::ours("rules for all ports need the nodes' MAC addresses")),
    };
    let peer_match = match &rule.peer {
        Some(peer) => {
            let address = address(peer).ok_or_else(|| FaultError::ours(format!("{peer} has no address")))?;
            let address_field = if rule.direction == Direction::In { "saddr" } else { "daddr" };
            format!("ip {address_field} {address} ")
        }
        None => String::new(),
    };
    Ok(port_fields.iter().map(|field| format!("    {peer_match}tcp {field} {port} counter drop\n")).collect())
}

/// A ruleset that drops all IP packets from and to these nodes, including those that are forwarded for pods. Incoming packets are
/// recognised by their MAC address, because they may also come from a virtual address.
pub(crate) fn ruleset_for_all_ports(peers: &[&NodePlan]) -> String {
    let macs: Vec<&str> = peers.iter().map(|peer| peer.mac.as_str()).collect();
    let networks: Vec<String> = peers.iter().flat_map(|peer| networks_of(peer)).collect();
    format!(
        "table {TABLE}\ndelete table {TABLE}\ntable {TABLE} {{\n\
         \x20 chain in {{\n    type filter hook prerouting priority -300; policy accept;\n    ether saddr {{ {} }} counter drop\n  }}\n\
         \x20 chain out {{\n    type filter hook postrouting priority -300; policy accept;\n    ip daddr {{ {} }} counter drop\n  }}\n}}\n",
        macs.join(", "),
        networks.join(", ")
    )
}

/// A node's address and the network of its pods.
pub(crate) fn networks_of(node: &NodePlan) -> impl Iterator<Item = String> {
    std::iter::once(format!("{}/32", node.ip)).chain(node.pod_subnet.map(|subnet| subnet.to_string()))
}

/// The number of dropped packets, from the output of `nft list table`.
pub fn dropped(listing: &str) -> u64 {
    let counts = listing.lines().filter(|line| line.trim_end().ends_with("drop")).filter_map(|line| {
        let (_, rest) = line.split_once("counter packets ")?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    });
    // The sum saturates, because the output comes from a node and may contain any number.
    counts.fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(node: &NodeName) -> Option<Ipv4Addr> {
        Some(Ipv4Addr::new(10, 0, 0, node.index() + 10))
    }

    #[test]
    fn a_peer_cut_drops_both_ends_of_both_directions() {
        let rule = |direction| Rule { peer: Some(NodeName::controller(1)), direction, ports: Ports::Peer };
        let text = ruleset(&[rule(Direction::In), rule(Direction::Out)], &address).expect("renders");
        for line in
            ["ip saddr 10.0.0.11 tcp dport 2380", "ip saddr 10.0.0.11 tcp sport 2380", "ip daddr 10.0.0.11 tcp dport 2380"]
        {
            assert!(text.contains(line), "{text}");
        }
        assert!(text.starts_with("table inet ktcw_drill\ndelete table inet ktcw_drill\n"));
    }

    #[test]
    fn a_client_cut_does_not_block_requests_to_other_members() {
        let rule = Rule { peer: None, direction: Direction::In, ports: Ports::Client };
        let text = ruleset(&[rule], &address).expect("renders");
        assert!(text.contains("    tcp dport 2379 counter drop") && !text.contains("sport"), "{text}");
    }

    #[test]
    fn packet_counters_are_summed() {
        let listing = "\
            ip saddr 10.0.0.11 tcp dport 2380 counter packets 12 bytes 720 drop\n\
            ip saddr 10.0.0.11 tcp sport 2380 counter packets 3 bytes 180 drop\n";
        assert_eq!((dropped(listing), dropped("")), (15, 0));
        let most = format!("counter packets {} bytes 1 drop\n", u64::MAX);
        assert_eq!(dropped(&most.repeat(2)), u64::MAX);
    }
}
