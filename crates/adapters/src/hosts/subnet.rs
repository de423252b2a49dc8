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
    /// The destination; `0.0.0.0/0` for the default route.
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
/// candidate. `reserved`: the cluster's ranges for pods and services.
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
    let own_bridge = own.and_then(|network| network.bridge.as_deref());
    let holder = |candidate: Ipv4Net| -> Option<(Ipv4Net, String)> {
        let network = networks.iter().filter(|network| own.is_none_or(|own| own.uuid != network.uuid)).find_map(|network| {
            overlapping(&network.subnets, candidate).map(|held| (held, format!("libvirt network {}", network.name)))
        });
        let route = || {
            routes
                .iter()
                .filter(|route| occupies_range(route) && own_bridge != Some(route.interface.as_str()))
                .find(|route| overlap(route.net, candidate))
                .map(|route| (route.net, format!("the host has a route to it on interface {}", route.interface)))
        };
        let own_range = || overlapping(reserved, candidate).map(|held| (held, "the cluster's pods or services".to_owned()));
        network.or_else(route).or_else(own_range)
    };
    if let Some(wanted) = wanted {
        return match holder(wanted) {
            None => Ok(wanted),
            Some((held, holder)) => Err(SubnetError::Taken { wanted, held, holder }),
        };
    }
    if let Some(kept) = own.and_then(|network| network.subnets.first()) {
        return Ok(*kept);
    }
    let mut taken = None;
    for (tried, candidate) in (1..).zip(candidates(cluster)) {
        match holder(candidate) {
            None => return Ok(candidate),
            Some((_, holder)) => taken = Some(SubnetError::NoneFree { tried, last: candidate, holder }),
        }
    }
    // `candidates` is never empty, so `taken` is always set.
    Err(taken.unwrap_or(SubnetError::NoneFree { tried: 0, last: Ipv4Net::default(), holder: "unknown".to_owned() }))
}

/// The blocks of /24 networks to choose from: their first two numbers, their lowest third number, and how many networks they have.
const BLOCKS: [([u8; 2], u16, u16); 3] = [([192, 168], 64, 64), ([172, 24], 0, 256), ([10, 201], 0, 256)];

/// The order within each block starts at an offset derived from the cluster's name, so that clusters rarely compete for the same network.
fn candidates(cluster: &ClusterName) -> impl Iterator<Item = Ipv4Net> {
    let [a, b, ..] = *identity::uuid(cluster, "subnet").as_bytes();
    let start = u16::from_be_bytes([a, b]);
    let block = move |(first, low, size): ([u8; 2], u16, u16)| {
        (0..size).map(move |i| {
            // Below `low + size`, which is at most 256.
            let third = u8::try_from(low + (start % size + i) % size).unwrap_or(u8::MAX);
            Ipv4Net::new_assert(Ipv4Addr::new(first[0], first[1], third, 0), 24)
        })
    };
    BLOCKS.into_iter().flat_map(block)
}

fn overlap(a: Ipv4Net, b: Ipv4Net) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

fn overlapping(ranges: &[Ipv4Net], candidate: Ipv4Net) -> Option<Ipv4Net> {
    ranges.iter().copied().find(|range| overlap(*range, candidate))
}

/// `false` for default routes, and for the halves of the address space that VPNs use in place of a default route.
fn occupies_range(route: &HostRoute) -> bool {
    route.net.prefix_len() >= 8
}

/// The routes in the current network namespace; empty if they cannot be read. A conflict that is missed here is reported later by
/// libvirt, which refuses to start the network.
pub fn host_routes() -> Vec<HostRoute> {
    let mut shell = Command::new("/bin/sh");
    let output = run_with_timeout(&mut shell, policy_routes_script().as_bytes(), Duration::from_secs(10));
    let mut routes = std::fs::read_to_string("/proc/net/route").map(|text| parse_routes(&text)).unwrap_or_default();
    routes.extend(output.iter().flat_map(|output| parse_policy_routes(&String::from_utf8_lossy(&output.stdout))));
    routes
}

/// A shell script that asks the kernel where packets would go, if the host has tables besides the main one. VPNs such as Tailscale have
/// their own. Rules decide whether a table counts, and a route in it may have exceptions, so listing the tables is not enough.
/// It asks about the start of each route of those tables, and about every candidate. A default route there counts only for the candidates
/// that a rule leads to it, and only if it does not also take the packets for the internet: then no choice would be better.
pub(crate) fn policy_routes_script() -> String {
    /// An address for documentation (RFC 5737). No packet is sent to it.
    const INTERNET: &str = "203.0.113.1";
    let candidates: Vec<String> =
        BLOCKS.iter().map(|([a, b], low, size)| format!("seq -f {a}.{b}.%g.11 {low} {}", low + size - 1)).collect();
    format!(
        "PATH=$PATH:/usr/sbin:/sbin\n\
         candidates() {{ {}; }}\n\
         if ip -4 route show table all | grep -q '^default.* table ' && ! ip route get {INTERNET} 2>&1 | grep -q ' table '; then\n\
         candidates | sed 's/^/route get /' | ip -force -batch - | grep ' table '\nfi\n\
         starts=$(ip -4 route show table all | sed -n '/ table local/d; / table /s/^\\([0-9][0-9.]*\\).*/\\1/p')\n\
         [ -z \"$starts\" ] || {{ echo \"$starts\"; candidates; }} | sed 's/^/route get fibmatch /' | ip -force -batch - | sort -u\n",
        candidates.join("; ")
    )
}

/// Parses the output of that script, such as `192.168.0.0/16 dev tailscale0 table 52`. Skips the routes of the main table.
pub(crate) fn parse_policy_routes(text: &str) -> Vec<HostRoute> {
    let route = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let value = |key: &str| words.windows(2).find(|pair| pair[0] == key).map(|pair| pair[1]);
        let destination = words.first().filter(|_| value("table").is_some())?;
        let net = destination.parse().or_else(|_| destination.parse::<Ipv4Addr>().map(Ipv4Net::from)).ok()?;
        Some(HostRoute { net, interface: value("dev")?.to_owned() })
    };
    text.lines().filter_map(route).collect()
}

/// Whether the network interface exists in the calling thread's network namespace.
pub fn interface_exists(name: &str) -> bool {
    let interfaces = std::fs::read_to_string("/proc/thread-self/net/dev").unwrap_or_default();
    // Two header lines, then lines such as `  eth0: 1234 …`.
    interfaces.lines().skip(2).filter_map(|line| line.split_once(':')).any(|(interface, _)| interface.trim() == name)
}

/// Parses `/proc/net/route`, where addresses and masks are little-endian hexadecimal numbers. Skips invalid lines.
pub(crate) fn parse_routes(text: &str) -> Vec<HostRoute> {
    let address = |hex: &str| u32::from_str_radix(hex, 16).ok().map(|word| Ipv4Addr::from(word.to_le_bytes()));
    text.lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let (interface, destination, mask) = (fields.first()?, address(fields.get(1)?)?, address(fields.get(7)?)?);
            let net = Ipv4Net::with_netmask(destination, mask).ok()?;
            Some(HostRoute { net: net.trunc(), interface: (*interface).to_owned() })
        })
        .collect()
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
    fn the_cluster_name_determines_the_subnet_order_and_used_subnets_are_skipped() {
        let lab = cluster("lab");
        let first = choose_subnet(None, &[], &[], &lab, &[]).expect("free");
        assert_eq!(first, choose_subnet(None, &[], &[], &lab, &[]).expect("free"), "deterministic");
        assert!(net("192.168.64.0/18").contains(&first));
        assert_ne!(first, choose_subnet(None, &[], &[], &cluster("other"), &[]).expect("free"));

        let order: Vec<_> = candidates(&lab).collect();
        assert_eq!(order[0], first);
        assert_eq!(order.iter().collect::<BTreeSet<_>>().len(), 64 + 256 + 256, "no candidate twice");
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
    fn default_routes_are_ignored_and_the_error_names_the_conflicting_route() {
        let lab = cluster("lab");
        let free = choose_subnet(None, &[], &[], &lab, &[]).expect("free");
        let defaults = [route("0.0.0.0/0", "eth0"), route("0.0.0.0/1", "tun0"), route("128.0.0.0/1", "tun0")];
        assert_eq!(choose_subnet(None, &defaults, &[], &lab, &[]), Ok(free));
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
