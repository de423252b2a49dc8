//! Chooses a /24 network for a cluster that does not overlap the host's routes or other libvirt networks.
//! The candidates depend on the cluster's name, so the same name usually gets the same network.

use super::shell::run_with_timeout;
use ipnet::Ipv4Net;
use ktcw_model::host::ObservedNetwork;
use ktcw_model::plan::identity;
use ktcw_model::spec::ClusterName;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

/// A route of the host: one of its main table, or one of another table that the kernel uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostRoute {
    /// The destination, which is `0.0.0.0/0` for the default route.
    pub net: Ipv4Net,
    /// The outgoing interface, such as `eth0`.
    pub interface: String,
}

/// Why [`choose_subnet`] found no network.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SubnetError {
    /// The requested network overlaps one that is in use.
    #[error("the network {wanted} is already in use: {holder} ({held})")]
    Taken {
        /// The requested network.
        wanted: Ipv4Net,
        /// The network that it overlaps.
        held: Ipv4Net,
        /// Who uses `held`, such as `libvirt network default`.
        holder: String,
    },
    /// No network was requested, and every candidate is in use.
    #[error("all {tried} candidate networks are in use; the last one, {last}: {holder}")]
    NoneFree {
        /// The number of candidates.
        tried: usize,
        /// The last candidate, as an example for the user.
        last: Ipv4Net,
        /// Who uses `last`, such as `libvirt network default`.
        holder: String,
    },
}

/// Returns `wanted` if it is free. Without `wanted`, returns the subnet of the cluster's existing network, or else the first free
/// candidate. `reserved` has the cluster's ranges for pods and services.
///
/// # Errors
/// [`SubnetError::Taken`] if `wanted` overlaps a route, another libvirt network or `reserved`; [`SubnetError::NoneFree`] if all
/// candidates do.
pub fn choose_subnet(
    wanted: Option<Ipv4Net>,
    routes: &[HostRoute],
    networks: &[ObservedNetwork],
    cluster: &ClusterName,
    reserved: &[Ipv4Net],
) -> Result<Ipv4Net, SubnetError> {
    let own = networks.iter().find(|network| network.owner.as_ref().is_some_and(|owner| &owner.cluster == cluster));
    let occupied = occupied_ranges(routes, networks, own, reserved);
    let conflict = |candidate| occupied.iter().find(|range| overlap(range.net, candidate));
    if let Some(wanted) = wanted {
        return match conflict(wanted) {
            None => Ok(wanted),
            Some(range) => Err(SubnetError::Taken { wanted, held: range.net, holder: range.holder.clone() }),
        };
    }
    if let Some(kept) = own.and_then(|network| network.subnets.first()) {
        return Ok(*kept);
    }
    let mut taken = None;
    for (tried, candidate) in (1..).zip(candidates(cluster)) {
        match conflict(candidate) {
            None => return Ok(candidate),
            Some(range) => taken = Some(SubnetError::NoneFree { tried, last: candidate, holder: range.holder.clone() }),
        }
    }
    // `candidates` is never empty, so `taken` is always set.
    Err(taken.unwrap_or(SubnetError::NoneFree { tried: 0, last: Ipv4Net::default(), holder: "unknown".to_owned() }))
}

/// A range of addresses that the cluster's network must not overlap.
struct OccupiedRange {
    net: Ipv4Net,
    /// Who uses the range, as text for the user.
    holder: String,
}

/// Lists the ranges that are in use, in the order in which an error should name them. The cluster's `own` network and the routes to its
/// bridge do not count.
fn occupied_ranges(
    routes: &[HostRoute],
    networks: &[ObservedNetwork],
    own: Option<&ObservedNetwork>,
    reserved: &[Ipv4Net],
) -> Vec<OccupiedRange> {
    let mut ranges = Vec::new();
    for network in networks.iter().filter(|network| own.is_none_or(|own| own.uuid != network.uuid)) {
        let holder = format!("libvirt network {}", network.name);
        ranges.extend(network.subnets.iter().map(|&net| OccupiedRange { net, holder: holder.clone() }));
    }
    let own_bridge = own.and_then(|network| network.bridge.as_deref());
    for route in routes.iter().filter(|route| occupies_range(route) && own_bridge != Some(route.interface.as_str())) {
        let holder = format!("the host has a route to it on interface {}", route.interface);
        ranges.push(OccupiedRange { net: route.net, holder });
    }
    ranges.extend(reserved.iter().map(|&net| OccupiedRange { net, holder: "the cluster's pods or services".to_owned() }));
    ranges
}

/// Consecutive /24 networks that share their first two numbers.
#[derive(Clone, Copy)]
struct Block {
    /// The first two numbers of the addresses.
    prefix: [u8; 2],
    /// The third number of the first network.
    first: u16,
    /// The number of networks. `first + count` is at most 256.
    count: u16,
}

/// The blocks to choose from, in order of preference.
const BLOCKS: [Block; 3] = [
    Block { prefix: [192, 168], first: 64, count: 64 },
    Block { prefix: [172, 24], first: 0, count: 256 },
    Block { prefix: [10, 201], first: 0, count: 256 },
];

impl Block {
    /// Returns all networks of the block, beginning at `offset` and wrapping around.
    fn networks_from(self, offset: u16) -> impl Iterator<Item = Ipv4Net> {
        let Block { prefix: [a, b], first, count } = self;
        (0..count).map(move |index| {
            let third = u8::try_from(first + (offset % count + index) % count).unwrap_or(u8::MAX);
            Ipv4Net::new_assert(Ipv4Addr::new(a, b, third, 0), 24)
        })
    }
}

/// Returns the networks to try. The order within each block starts at an offset derived from the cluster's name, so that clusters rarely
/// compete for the same network.
fn candidates(cluster: &ClusterName) -> impl Iterator<Item = Ipv4Net> {
    let [a, b, ..] = *identity::uuid(cluster, "subnet").as_bytes();
    let offset = u16::from_be_bytes([a, b]);
    BLOCKS.into_iter().flat_map(move |block| block.networks_from(offset))
}

fn overlap(a: Ipv4Net, b: Ipv4Net) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

/// Whether a route makes its range unusable. Default routes do not, nor do the halves of the address space that VPNs use in place of one.
fn occupies_range(route: &HostRoute) -> bool {
    route.net.prefix_len() >= 8
}

/// The routes in the current network namespace, or none if they cannot be read. A conflict that is missed here is reported later by
/// libvirt, which refuses to start the network.
pub fn host_routes() -> Vec<HostRoute> {
    let mut shell = Command::new("/bin/sh");
    let output = run_with_timeout(&mut shell, policy_routes_script().as_bytes(), Duration::from_secs(10));
    let mut routes = std::fs::read_to_string("/proc/net/route").map(|text| parse_routes(&text)).unwrap_or_default();
    routes.extend(output.iter().flat_map(|output| parse_policy_routes(&String::from_utf8_lossy(&output.stdout))));
    routes
}

/// Returns a shell script that prints the routes which the kernel uses from other tables than the main one. See `policy_routes.sh`.
pub(crate) fn policy_routes_script() -> String {
    let commands =
        BLOCKS.map(|Block { prefix: [a, b], first, count }| format!("seq -f {a}.{b}.%g.11 {first} {}", first + count - 1));
    format!("candidates() {{ {}; }}\n{}", commands.join("; "), include_str!("policy_routes.sh"))
}

/// Parses the output of that script, such as `192.168.0.0/16 dev tailscale0 table 52`. Skips the routes of the main table.
pub(crate) fn parse_policy_routes(text: &str) -> Vec<HostRoute> {
    text.lines().filter_map(parse_policy_route).collect()
}

fn parse_policy_route(line: &str) -> Option<HostRoute> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let value = |key: &str| words.windows(2).find(|pair| pair[0] == key).map(|pair| pair[1]);
    let destination = words.first().filter(|_| value("table").is_some())?;
    let net = destination.parse().or_else(|_| destination.parse::<Ipv4Addr>().map(Ipv4Net::from)).ok()?;
    Some(HostRoute { net, interface: value("dev")?.to_owned() })
}

/// Whether the network interface exists in the calling thread's network namespace.
pub fn interface_exists(name: &str) -> bool {
    let interfaces = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
    // Two header lines, then lines such as `  eth0: 1234 …`.
    interfaces.lines().skip(2).filter_map(|line| line.split_once(':')).any(|(interface, _)| interface.trim() == name)
}

/// Parses `/proc/net/route`, where addresses and masks are little-endian hexadecimal numbers. Skips invalid lines.
pub(crate) fn parse_routes(text: &str) -> Vec<HostRoute> {
    text.lines().skip(1).filter_map(parse_route).collect()
}

fn parse_route(line: &str) -> Option<HostRoute> {
    let address = |hex: &str| u32::from_str_radix(hex, 16).ok().map(|word| Ipv4Addr::from(word.to_le_bytes()));
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [interface, destination, _gateway, _flags, _references, _uses, _metric, mask, ..] = fields[..] else { return None };
    let net = Ipv4Net::with_netmask(address(destination)?, address(mask)?).ok()?;
    Some(HostRoute { net: net.trunc(), interface: interface.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::host::Owner;
    use std::collections::BTreeSet;
    use uuid::Uuid;

    fn net(text: &str) -> Ipv4Net {
        text.parse().expect("net")
    }
    fn cluster(name: &str) -> ClusterName {
        ClusterName::parse(name).expect("name")
    }
    fn route(text: &str, interface: &str) -> HostRoute {
        HostRoute { net: net(text), interface: interface.to_owned() }
    }
    fn network(name: &str, bridge: &str, subnet: &str, owner: Option<&str>) -> ObservedNetwork {
        ObservedNetwork {
            name: name.to_owned(),
            uuid: Uuid::new_v5(&Uuid::NAMESPACE_URL, name.as_bytes()),
            active: false,
            bridge: Some(bridge.to_owned()),
            subnets: vec![net(subnet)],
            owner: owner.map(|name| Owner { cluster: cluster(name), instance: Uuid::nil(), state_dir: String::new() }),
        }
    }

    #[test]
    fn the_cluster_name_determines_the_subnet_order() {
        let lab = cluster("lab");
        let first = choose_subnet(None, &[], &[], &lab, &[]).expect("free");
        assert_eq!(first, choose_subnet(None, &[], &[], &lab, &[]).expect("free"), "deterministic");
        assert!(net("192.168.64.0/18").contains(&first));
        assert_ne!(first, choose_subnet(None, &[], &[], &cluster("other"), &[]).expect("free"));

        let order: Vec<_> = candidates(&lab).collect();
        assert_eq!(order[0], first);
        assert_eq!(order.iter().collect::<BTreeSet<_>>().len(), 64 + 256 + 256, "no candidate twice");
    }

    #[test]
    fn used_subnets_are_skipped() {
        let lab = cluster("lab");
        let order: Vec<_> = candidates(&lab).collect();
        let first = order[0];
        let taken_by_route = choose_subnet(None, &[HostRoute { net: first, interface: "eth0".into() }], &[], &lab, &[]);
        assert_eq!(taken_by_route, Ok(order[1]));
        let host_bits = format!("{}/25", first.network());
        let taken_by_network = choose_subnet(None, &[], &[network("default", "virbr0", &host_bits, None)], &lab, &[]);
        assert_eq!(taken_by_network, Ok(order[1]), "an inactive network that covers half of it counts");
        assert_eq!(
            choose_subnet(None, &[], &[], &lab, &[net("192.168.0.0/16")]),
            Ok(order[64]),
            "the next block, past the reserved one"
        );
    }

    #[test]
    fn default_routes_are_ignored() {
        let lab = cluster("lab");
        let free = choose_subnet(None, &[], &[], &lab, &[]).expect("free");
        let defaults = [route("0.0.0.0/0", "eth0"), route("0.0.0.0/1", "tun0"), route("128.0.0.0/1", "tun0")];
        assert_eq!(choose_subnet(None, &defaults, &[], &lab, &[]), Ok(free));
    }

    #[test]
    fn the_error_names_the_route_that_takes_all_candidates() {
        let lab = cluster("lab");
        let all = [route("192.168.0.0/16", "vpn0"), route("172.16.0.0/12", "vpn0"), route("10.0.0.0/8", "vpn0")];
        let error = choose_subnet(None, &all, &[], &lab, &[]).expect_err("all taken");
        assert!(matches!(&error, SubnetError::NoneFree { tried: 576, holder, .. } if holder.contains("vpn0")), "{error}");
    }

    #[test]
    fn a_requested_network_in_use_is_rejected_with_the_reason() {
        let lab = cluster("lab");
        let wanted = net("192.168.122.0/24");
        assert_eq!(choose_subnet(Some(wanted), &[], &[], &lab, &[]), Ok(wanted));
        let networks = [network("default", "virbr0", "192.168.122.0/24", None)];
        let message = choose_subnet(Some(wanted), &[], &networks, &lab, &[]).expect_err("in use").to_string();
        assert!(message.contains("192.168.122.0/24") && message.contains("default"), "{message}");
        let message =
            choose_subnet(Some(wanted), &[route("192.168.122.5/32", "wg0")], &[], &lab, &[]).expect_err("in use").to_string();
        assert!(message.contains("192.168.122.5/32") && message.contains("wg0"), "{message}");
    }

    #[test]
    fn a_cluster_keeps_its_existing_network() {
        let lab = cluster("lab");
        let networks = [network("ktcw-lab", "ktabc", "192.168.99.0/24", Some("lab"))];
        let routes = [route("192.168.99.0/24", "ktabc")];
        assert_eq!(choose_subnet(None, &routes, &networks, &lab, &[]), Ok(net("192.168.99.0/24")));
        assert_eq!(choose_subnet(Some(net("192.168.99.0/24")), &routes, &networks, &lab, &[]), Ok(net("192.168.99.0/24")));
        assert!(choose_subnet(Some(net("192.168.99.0/24")), &routes, &networks, &cluster("other"), &[]).is_err());
    }

    /// Runs the script against the kernel, in a network namespace of its own.
    #[test]
    fn a_route_in_another_table_counts_if_the_kernel_uses_it() {
        let routes_with = |commands: &str| {
            let script = format!(
                "PATH=$PATH:/usr/sbin:/sbin; set -e; ip link set lo up; ip address add 100.64.0.7/32 dev lo\n\
                 ip route add 192.168.0.0/16 dev lo table 52; ip route add 10.1.2.3 dev lo table 52; {commands}; set +e\n{}",
                policy_routes_script()
            );
            let mut unshare = Command::new("unshare");
            let output = unshare.args(["--net", "--map-root-user", "sh", "-c", &script]).output().expect("unshare");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            parse_policy_routes(&String::from_utf8_lossy(&output.stdout))
        };
        assert_eq!(routes_with("true"), [], "no rule leads to the table");
        let both = [route("10.1.2.3/32", "lo"), route("192.168.0.0/16", "lo")];
        assert_eq!(routes_with("ip rule add priority 5270 lookup 52"), both);
        let except_the_lan = "ip rule add priority 5270 lookup 52; ip route add throw 192.168.0.0/24 table 52";
        assert_eq!(routes_with(except_the_lan), both);
        let default_for = |rule: &str| routes_with(&format!("ip route add default dev lo table 7; ip rule add {rule} lookup 7"));
        assert_eq!(default_for("to 192.168.100.0/24"), [route("192.168.100.11/32", "lo")]);
        assert_eq!(default_for("from all"), [], "a VPN for everything");
    }

    #[test]
    fn the_kernels_routing_table_is_parsed() {
        let text = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                    eth0\t00000000\t0100A8C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                    virbr0\t007AA8C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n\
                    broken line\n";
        assert_eq!(parse_routes(text), [route("0.0.0.0/0", "eth0"), route("192.168.122.0/24", "virbr0")]);
    }
}
