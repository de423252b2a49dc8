//! Detects routes that send packets for a cluster's VMs to another interface than the cluster's bridge, usually a VPN.
//! Queries the kernel for each address, because policy routing rules (such as WireGuard's) take precedence over the main table.

use crate::hosts::subnet::interface_exists;
use ipnet::Ipv4Net;
use ktcw_model::plan::NetworkPlan;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

/// Routes with a shorter prefix (in bits) are default routes, or the halves and quarters of the address space that VPN clients
/// add in place of one.
const SPECIFIC_BITS: u8 = 8;

/// A route as `ip -json route get fibmatch` prints it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Route {
    /// A network, an address, or `default`.
    dst: String,
    #[serde(default)]
    dev: String,
    /// The name or number of the routing table, or `None` for the main table.
    table: Option<String>,
    /// Who added the route. `kernel` means that it follows from the interface's own address, as for a local network.
    protocol: Option<String>,
}

/// The end of every message about a conflict.
const UNREACHABLE: &str = "the cluster's VMs cannot be reached from this host";

/// The kernel's decision about one address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Decision {
    Route(Route),
    /// There is no route, or one of type `unreachable`, `blackhole` or `prohibit`. The text is the kernel's error message.
    Refused(String),
}

/// Routes that send packets for the cluster's VMs to another interface than the cluster's bridge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RouteConflict {
    /// The interfaces of these routes. The list is empty if the kernel has no usable route.
    pub interfaces: Vec<String>,
    /// The destinations of these routes: networks, or `default`.
    pub routes: Vec<String>,
    /// The cluster's own network.
    pub subnet: Ipv4Net,
    /// The description of the conflict for the user, in one line.
    pub message: String,
    /// What the user can do about it.
    pub hint: String,
}

impl fmt::Display for RouteConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// Finds routes that prevent this host from reaching the VMs at `addresses`. Returns `None` if there are none, or if `ip` fails.
///
/// A fork never has a conflict, because its network namespace has no other interface. The result is only meaningful if the cluster's
/// libvirt runs on this host.
pub fn route_conflict(network: &NetworkPlan, addresses: &[Ipv4Addr]) -> Option<RouteConflict> {
    if network.namespace {
        return None;
    }
    let bridge_exists = interface_exists(&network.bridge);
    let decisions: BTreeSet<Decision> = addresses.iter().map_while(|address| query_route(*address)).collect();
    find_conflict(network, bridge_exists, &decisions)
}

/// Asks the kernel how it routes an address. Returns `None` if `ip` is not installed, times out, or prints something unexpected.
fn query_route(address: Ipv4Addr) -> Option<Decision> {
    let mut ip = std::process::Command::new("ip");
    ip.args(["-json", "route", "get", "fibmatch", &address.to_string()]).env("LC_ALL", "C");
    let output = super::shell::run_with_timeout(&mut ip, &[], Duration::from_secs(5)).ok()?;
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if output.status.success() { parse(&stdout).map(Decision::Route) } else { refusal(&stderr).map(Decision::Refused) }
}

fn parse(text: &str) -> Option<Route> {
    let routes: Vec<Route> = serde_json::from_str(text).ok()?;
    routes.into_iter().next()
}

/// The kernel's error message in the output of `ip`, or `None` if the error is about `ip` itself.
fn refusal(stderr: &str) -> Option<String> {
    stderr.lines().find_map(|line| line.strip_prefix("RTNETLINK answers: ")).map(|reason| reason.trim().to_owned())
}

/// Judges the kernel's decisions. A route through another interface is reported before a missing route.
fn find_conflict(network: &NetworkPlan, bridge_exists: bool, decisions: &BTreeSet<Decision>) -> Option<RouteConflict> {
    let mut detours = Vec::new();
    let mut first_refusal = None;
    for decision in decisions {
        match decision {
            Decision::Route(route) if route.dev == network.bridge => {}
            // While the VMs are off, there is no bridge and no route for it. Only a route that would beat that one matters then.
            Decision::Route(route) if bridge_exists || beats_bridge_route(route, network.subnet) => detours.push(route),
            Decision::Refused(reason) if bridge_exists => first_refusal = first_refusal.or(Some(reason)),
            Decision::Route(_) | Decision::Refused(_) => {}
        }
    }
    if detours.is_empty() {
        return first_refusal.map(|reason| RouteConflict::no_route(network.subnet, reason));
    }
    Some(RouteConflict::detours(network.subnet, &detours))
}

/// Whether a route is in the main table, and at least as specific as the route to `subnet` that the bridge will get.
fn beats_bridge_route(route: &Route, subnet: Ipv4Net) -> bool {
    route.table.is_none() && prefix(&route.dst) >= subnet.prefix_len()
}

impl RouteConflict {
    /// Reports that the kernel refuses to route packets to `subnet`. `reason` is its error message.
    fn no_route(subnet: Ipv4Net, reason: &str) -> RouteConflict {
        RouteConflict {
            interfaces: Vec::new(),
            routes: Vec::new(),
            subnet,
            message: format!("this host has no usable route to {subnet} ({reason}); {UNREACHABLE}"),
            hint: format!("check `ip rule` and `ip route show table all`; exclude {subnet} from a VPN client's kill switch"),
        }
    }

    /// Reports routes that lead packets for `subnet` elsewhere. The hint offers to delete them if that is safe for all of them.
    fn detours(subnet: Ipv4Net, routes: &[&Route]) -> RouteConflict {
        let interfaces: BTreeSet<String> = routes.iter().map(|route| route.dev.clone()).collect();
        let destinations: BTreeSet<String> = routes.iter().map(|route| route.dst.clone()).collect();
        let mut message = routes.iter().map(|route| describe(route)).collect::<Vec<_>>().join(", ");
        if !destinations.contains(&subnet.to_string()) {
            message += &format!(", which overlaps the cluster's network {subnet}");
        }
        let mut hint = format!("disconnect that network (a VPN?) or exclude {subnet} from it");
        if let Some(deletions) = routes.iter().map(|route| delete_command(route)).collect::<Option<Vec<_>>>() {
            hint += &format!("; temporary fix until it reconnects: {}", deletions.join("; "));
        }
        RouteConflict {
            interfaces: interfaces.into_iter().collect(),
            routes: destinations.into_iter().collect(),
            subnet,
            message: format!("{message}; {UNREACHABLE}"),
            hint,
        }
    }
}

fn describe(route: &Route) -> String {
    let destination = if prefix(&route.dst) == 0 { "all addresses" } else { &route.dst };
    format!("{} has the route to {destination}", route.dev)
}

/// Returns the command that deletes a route, or `None` if a VPN would lose its only route, or this host its local network.
fn delete_command(route: &Route) -> Option<String> {
    let removable = prefix(&route.dst) >= SPECIFIC_BITS && route.protocol.as_deref() != Some("kernel");
    let table = route.table.as_ref().map_or_else(String::new, |table| format!(" table {table}"));
    removable.then(|| format!("sudo ip route delete {} dev {}{table}", route.dst, route.dev))
}

/// Returns the prefix length of a destination in bits: 32 for a single address, 0 for `default`.
fn prefix(dst: &str) -> u8 {
    match dst.parse::<Ipv4Net>() {
        Ok(net) => net.prefix_len(),
        Err(_) if dst.parse::<Ipv4Addr>().is_ok() => 32,
        Err(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::libvirt::samples;

    fn detour_for(bridge_exists: bool, decisions: &[Decision]) -> Option<RouteConflict> {
        find_conflict(&samples::network(false), bridge_exists, &decisions.iter().cloned().collect())
    }

    /// `printed` is what `ip -json route get fibmatch` printed.
    fn route(printed: &str) -> Decision {
        Decision::Route(parse(printed).expect("a route"))
    }

    fn own() -> Decision {
        let network = samples::network(false);
        route(&format!(
            r#"[{{"dst":"{}","dev":"{}","protocol":"kernel","scope":"link","prefsrc":"{}","flags":[]}}]"#,
            network.subnet, network.bridge, network.gateway
        ))
    }

    #[test]
    fn a_route_through_the_bridge_is_not_reported() {
        assert_eq!(detour_for(true, &[own()]), None);
        assert_eq!(detour_for(true, &[]), None, "ip is not installed");
    }

    #[test]
    fn a_conflicting_route_is_reported_with_the_command_that_deletes_it() {
        let half = route(r#"[{"dst":"192.168.77.0/25","dev":"vpn0","scope":"link","flags":[]}]"#);
        for bridge_exists in [true, false] {
            let conflict = detour_for(bridge_exists, &[own(), half.clone()]).expect("a detour");
            assert_eq!((conflict.interfaces, conflict.routes), (vec!["vpn0".to_owned()], vec!["192.168.77.0/25".to_owned()]));
            assert!(conflict.message.contains("vpn0") && conflict.message.contains("192.168.77.0/25"), "{}", conflict.message);
            assert!(conflict.hint.contains("sudo ip route delete 192.168.77.0/25 dev vpn0"), "{}", conflict.hint);
        }
    }

    #[test]
    fn a_policy_rule_for_all_traffic_matters_only_while_the_bridge_exists() {
        let all = route(r#"[{"dst":"default","dev":"wg0","table":"51820","scope":"link","flags":[]}]"#);
        let conflict = detour_for(true, std::slice::from_ref(&all)).expect("a detour");
        insta::assert_snapshot!(conflict.message);
        assert!(!conflict.hint.contains("ip route delete"), "the VPN would lose its only route: {}", conflict.hint);
        assert_eq!(detour_for(false, &[all]), None, "the VMs are off, and this is the default route");
        let own_table = route(r#"[{"dst":"192.168.0.0/16","dev":"wg0","table":"51820","flags":[]}]"#);
        let conflict = detour_for(true, &[own_table]).expect("a detour");
        assert!(conflict.hint.contains("sudo ip route delete 192.168.0.0/16 dev wg0 table 51820"), "{}", conflict.hint);
    }

    /// A laptop has joined a wireless network with the same addresses.
    #[test]
    fn the_hint_never_deletes_the_route_of_a_local_network() {
        let local = r#"[{"dst":"192.168.77.0/24","dev":"wlan0","protocol":"kernel","scope":"link","prefsrc":"192.168.77.31","flags":[]}]"#;
        let conflict = detour_for(true, &[route(local)]).expect("a detour");
        insta::assert_snapshot!(conflict.message);
        assert!(!conflict.hint.contains("ip route delete"), "{}", conflict.hint);
    }

    #[test]
    fn a_missing_route_is_reported_only_while_the_bridge_exists() {
        let refused = refusal("RTNETLINK answers: No route to host\n").map(Decision::Refused).expect("the kernel's reason");
        let conflict = detour_for(true, std::slice::from_ref(&refused)).expect("blocked");
        assert!(conflict.message.contains("No route to host") && conflict.interfaces.is_empty(), "{}", conflict.message);
        assert_eq!(detour_for(false, &[refused]), None, "without a bridge there is no route yet");
        assert_eq!(refusal("Command \"fibmatch\" is unknown\n"), None);
    }

    /// A company's VPN routes all of 192.168.0.0/16. The bridge's route is more specific and wins as soon as it exists.
    #[test]
    fn wider_routes_do_not_matter_while_the_vms_are_off() {
        for wider in ["192.168.0.0/16", "128.0.0.0/1", "default"] {
            let decision = route(&format!(r#"[{{"dst":"{wider}","dev":"tun0","flags":[]}}]"#));
            assert_eq!(detour_for(false, &[decision]), None, "{wider}");
        }
        for (dst, bits) in [("10.0.0.0/8", 8), ("192.168.77.11", 32), ("default", 0), ("0.0.0.0/1", 1)] {
            assert_eq!(prefix(dst), bits, "{dst}");
        }
    }
}
