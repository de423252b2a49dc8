//! Finds rules in this host's packet filter that would block a cluster. Docker and ufw, for example, drop forwarded packets by
//! default. Evaluates the rules for sample packets and suggests the command that lets them pass.

use super::refusal::{Refusal, Subject};
use ktcw_clients::hosts::firewall::{Backend, Dropped, Hook, Packet, Protocol, Rules, Tool};
use ktcw_clients::libvirt::MemberFacts;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::Role;
use std::net::Ipv4Addr;

/// An address outside every cluster (RFC 5737, TEST-NET-2), in place of one on the Internet.
const EXTERNAL_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// Circumstances other than the rules.
#[derive(Debug, Clone, Copy)]
pub struct Setting<'a> {
    pub backend: Backend,
    /// The cluster's network is active, so libvirt has already added its rules.
    pub active: bool,
    /// The interface of this host's default route, through which VMs reach other networks.
    pub uplink: Option<&'a str>,
}

/// The kinds of packets that a cluster sends through the filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    BetweenVms,
    Dns,
    /// To and from other networks.
    Outside,
    /// VXLAN or WireGuard.
    BetweenHosts,
}

/// Packets that the filter drops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    pub traffic: Traffic,
    /// The cluster certainly cannot work. `false`: it works with limitations, or the effect is uncertain.
    pub prevents: bool,
    pub refusal: Refusal,
}

/// Everything that the packet filter blocks.
pub fn judge(plan: &Plan, rules: &Rules, setting: Setting<'_>) -> Vec<Obstacle> {
    let mut obstacles: Vec<Obstacle> = between_vms(plan, rules, setting).into_iter().collect();
    // An isolated network has neither DNS nor outside access, and a fork's bridge is not connected to this host.
    if !plan.network.isolated && !plan.network.namespace {
        obstacles.extend(dns(plan, rules, setting));
        obstacles.extend(outside_access(plan, rules, setting));
    }
    obstacles
}

/// Chains that will still drop the packet once libvirt has started the network.
fn drops(rules: &Rules, setting: Setting<'_>, packet: &Packet<'_>) -> Vec<Dropped> {
    let mut dropped = rules.drops(packet);
    if !setting.active {
        match setting.backend {
            Backend::Iptables => dropped.retain(|dropped| !Rules::is_overridden_by_libvirt(dropped)),
            Backend::Nftables => {}
            Backend::Unknown => {
                for dropped in dropped.iter_mut().filter(|dropped| Rules::is_overridden_by_libvirt(dropped)) {
                    dropped.certain = false;
                }
            }
        }
    }
    dropped
}

/// Chains that certainly drop the packet. Notes ignore uncertain ones.
fn certain_drops(rules: &Rules, setting: Setting<'_>, packet: &Packet<'_>) -> Vec<Dropped> {
    drops(rules, setting, packet).into_iter().filter(|dropped| dropped.certain).collect()
}

/// Packets from one port of the bridge to another, which the filter sees if `net.bridge.bridge-nf-call-iptables` is 1.
fn between_vms(plan: &Plan, rules: &Rules, setting: Setting<'_>) -> Option<Obstacle> {
    let [first, second, ..] = plan.nodes.as_slice() else { return None };
    if !rules.bridged {
        return None;
    }
    let bridge = plan.network.bridge.as_str();
    if !rules.are_known() {
        let covered = setting.backend == Backend::Iptables;
        return (!covered).then(|| Obstacle {
            traffic: Traffic::BetweenVms,
            prevents: false,
            refusal: Refusal {
                about: Subject::Firewall,
                message: "packets between VMs pass through this host's packet filter, but only root can read its rules, so they may be \
                          dropped"
                    .to_owned(),
                hint: format!(
                    "to see the rules: sudo nft list ruleset; to let the packets pass: {}",
                    command(&Tool::Iptables("iptables".to_owned()), "FORWARD", Match::both(bridge))
                ),
            },
        });
    }
    // Between etcd members, or from a worker to the API.
    let port = if second.role == Role::Controller { 2380 } else { 6443 };
    let packet = |source: Ipv4Addr, destination: Ipv4Addr, port: u16| Packet {
        hook: Hook::Forward,
        from: bridge,
        to: Some(bridge),
        source,
        destination,
        protocol: Protocol::Tcp,
        port,
        new: true,
    };
    let mut packets = vec![packet(second.ip, first.ip, port)];
    // Packets between pods have the pods' addresses, so rules for the VMs' addresses do not match them.
    let mut pods = plan.nodes.iter().filter_map(first_pod);
    if let (Some(one), Some(other)) = (pods.next(), pods.next()) {
        packets.push(packet(one, other, 8080));
    }
    let is_certain = |dropped: &Vec<Dropped>| dropped.iter().any(|dropped| dropped.certain);
    let all = packets.iter().map(|packet| drops(rules, setting, packet)).filter(|dropped| !dropped.is_empty());
    // Prefer a certain drop to an uncertain one.
    let dropped = all.min_by_key(|dropped| !is_certain(dropped))?;
    let prevents = is_certain(&dropped);
    let message = format!(
        "this host's packet filter {} packets between VMs on bridge {bridge}, because \
         net.bridge.bridge-nf-call-iptables is 1 and {}{}",
        if prevents { "drops" } else { "may drop" },
        reasons(&dropped),
        if prevents { "" } else { ", unless an earlier rule lets them pass" }
    );
    let hint = commands(&dropped, &[Match::both(bridge)]);
    Some(Obstacle { traffic: Traffic::BetweenVms, prevents, refusal: Refusal { about: Subject::Firewall, message, hint } })
}

/// The packets of the cluster's network that arrive at a host's UDP `port` from the other computers.
pub fn between_hosts(member: &MemberFacts, sources: &[Ipv4Addr], port: u16) -> Option<Obstacle> {
    let (system, destination) = (&member.system, member.endpoint.address);
    sources.iter().copied().filter(|source| *source != destination).find_map(|source| {
        let route =
            system.routes.iter().filter(|route| route.net.contains(&source)).max_by_key(|route| route.net.prefix_len())?;
        let (hook, from, protocol) = (Hook::Input, route.interface.as_str(), Protocol::Udp);
        let mut dropped = system.rules.drops(&Packet { hook, from, to: None, source, destination, protocol, port, new: true });
        dropped.retain(|dropped| dropped.certain);
        let message = format!("this host's packet filter drops UDP port {port} from {source}, because {}", reasons(&dropped));
        let accept = commands(&dropped, &[Match { udp_port: Some(port), ..Match::from(from) }]);
        let hint = format!("{accept}; with ufw: sudo ufw allow in on {from} to any port {port} proto udp");
        let refusal = Refusal { about: Subject::Firewall, message, hint };
        (!dropped.is_empty()).then_some(Obstacle { traffic: Traffic::BetweenHosts, prevents: true, refusal })
    })
}

/// The address of a worker's first pod.
fn first_pod(node: &NodePlan) -> Option<Ipv4Addr> {
    node.pod_subnet.and_then(|subnet| subnet.hosts().nth(1))
}

/// VMs use the DNS server that libvirt runs on the gateway address.
fn dns(plan: &Plan, rules: &Rules, setting: Setting<'_>) -> Option<Obstacle> {
    let (network, node) = (&plan.network, plan.nodes.first()?);
    let packet = Packet {
        hook: Hook::Input,
        from: &network.bridge,
        to: None,
        source: node.ip,
        destination: network.gateway,
        protocol: Protocol::Udp,
        port: 53,
        new: true,
    };
    let matched = Match { udp_port: Some(53), ..Match::from(&network.bridge) };
    note(
        Traffic::Dns,
        &certain_drops(rules, setting, &packet),
        &[matched],
        "VMs cannot resolve names outside the cluster: their DNS queries",
    )
}

/// Packets between VMs and other networks, in both directions.
fn outside_access(plan: &Plan, rules: &Rules, setting: Setting<'_>) -> Option<Obstacle> {
    let (bridge, node, uplink) = (plan.network.bridge.as_str(), plan.nodes.first()?, setting.uplink?);
    let request = Packet {
        hook: Hook::Forward,
        from: bridge,
        to: Some(uplink),
        source: node.ip,
        destination: EXTERNAL_ADDRESS,
        protocol: Protocol::Tcp,
        port: 443,
        new: true,
    };
    // The port is the VM's.
    let answer = Packet {
        from: uplink,
        to: Some(bridge),
        source: EXTERNAL_ADDRESS,
        destination: node.ip,
        port: 40_000,
        new: false,
        ..request
    };
    let mut dropped = certain_drops(rules, setting, &request);
    for more in certain_drops(rules, setting, &answer) {
        if dropped.iter().all(|dropped| (&dropped.tool, &dropped.chain) != (&more.tool, &more.chain)) {
            dropped.push(more);
        }
    }
    let matched = [Match::from(bridge), Match { to: Some(bridge), established: true, ..Match::default() }];
    note(Traffic::Outside, &dropped, &matched, "VMs cannot reach other networks or pull images from them: their packets")
}

/// An obstacle that does not prevent the cluster from working.
fn note(traffic: Traffic, dropped: &[Dropped], matched: &[Match<'_>], consequence: &str) -> Option<Obstacle> {
    (!dropped.is_empty()).then(|| Obstacle {
        traffic,
        prevents: false,
        refusal: Refusal {
            about: Subject::Firewall,
            message: format!("{consequence} are dropped by this host's packet filter, because {}", reasons(dropped)),
            hint: commands(dropped, matched),
        },
    })
}

fn reasons(dropped: &[Dropped]) -> String {
    let reason = |Dropped { tool, reason, .. }: &Dropped| match tool {
        Tool::Iptables(program) => format!("{reason} ({program})"),
        Tool::Nft(table) => format!("{reason} (nft table {table})"),
    };
    dropped.iter().map(reason).collect::<Vec<_>>().join(" and ")
}

/// The commands that let the packets pass, for each chain that drops them and each kind of packet.
fn commands(dropped: &[Dropped], matched: &[Match<'_>]) -> String {
    let all = dropped.iter().flat_map(|dropped| matched.iter().map(|matched| command(&dropped.tool, &dropped.chain, *matched)));
    all.collect::<Vec<_>>().join("; ")
}

/// The packets that a new rule accepts.
#[derive(Debug, Clone, Copy, Default)]
struct Match<'a> {
    from: Option<&'a str>,
    to: Option<&'a str>,
    established: bool,
    udp_port: Option<u16>,
}

impl<'a> Match<'a> {
    fn from(bridge: &'a str) -> Match<'a> {
        Match { from: Some(bridge), ..Match::default() }
    }

    fn both(bridge: &'a str) -> Match<'a> {
        Match { from: Some(bridge), to: Some(bridge), ..Match::default() }
    }
}

fn command(tool: &Tool, chain: &str, matched: Match<'_>) -> String {
    let Match { from, to, established, udp_port } = matched;
    let option = |name: &str, value: Option<&str>| value.map(|value| format!(" {name} {value}")).unwrap_or_default();
    match tool {
        Tool::Iptables(program) => format!(
            "sudo {program} -I {chain}{}{}{}{} -j ACCEPT",
            option("-i", from),
            option("-o", to),
            udp_port.map(|port| format!(" -p udp --dport {port}")).unwrap_or_default(),
            if established { " -m conntrack --ctstate RELATED,ESTABLISHED" } else { "" },
        ),
        Tool::Nft(table) => format!(
            "sudo nft insert rule {table} {chain}{}{}{}{} accept",
            option("iifname", from),
            option("oifname", to),
            udp_port.map(|port| format!(" udp dport {port}")).unwrap_or_default(),
            if established { " ct state established,related" } else { "" },
        ),
    }
}

#[cfg(test)]
mod tests;
