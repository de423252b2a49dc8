//! The network between hosts: which addresses they use, and which packets get through.

use super::{Shell, try_in_parallel};
use ktcw_model::host::HostError;
use ktcw_model::plan::overlay::{ETHERNET_MTU, VXLAN_OVERHEAD, WIREGUARD_OVERHEAD};
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

const SCRIPT: &str = include_str!("links.sh");

/// A computer that takes part in a cluster's network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostEndpoint {
    /// The shell that runs scripts on that computer.
    pub shell: Shell,
    /// Where the other endpoints send their packets for it.
    pub address: Ipv4Addr,
}

/// The address from which this computer sends packets to the hosts, or `None` if it is one of the hosts.
///
/// # Errors
/// It has no route to any of them.
pub fn own_address(hosts: &[Ipv4Addr]) -> Result<Option<Ipv4Addr>, HostError> {
    let sources: Vec<Ipv4Addr> = hosts.iter().copied().filter_map(source_address).collect();
    if sources.iter().any(|source| hosts.contains(source)) {
        return Ok(None);
    }
    match sources.first() {
        Some(address) => Ok(Some(*address)),
        None => Err(Shell::Local.error("reach the hosts", "there is no route to their addresses")),
    }
}

/// Returns the address from which this computer sends packets to `host`, or `None` if it has no route there.
fn source_address(host: Ipv4Addr) -> Option<Ipv4Addr> {
    const DISCARD_PORT: u16 = 9;
    // Connecting a UDP socket only asks the kernel for a route.
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((host, DISCARD_PORT)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// The addresses of all endpoints except one, as arguments of a script.
pub(super) fn others(all: &[HostEndpoint], own: &HostEndpoint) -> String {
    all.iter().filter(|other| *other != own).map(|other| format!(" {}", other.address)).collect()
}

/// The largest IP packet that gets through between any two endpoints, in bytes. Sizes that no VM needs are not tried.
///
/// # Errors
/// [`HostError::Script`] if an endpoint has no route to another, and the errors of [`Shell::run`]. Unanswered pings are not an error: the MTU
/// of the interface then counts.
pub fn path_mtu(endpoints: &[HostEndpoint]) -> Result<u16, HostError> {
    const LARGEST: u16 = ETHERNET_MTU + VXLAN_OVERHEAD + WIREGUARD_OVERHEAD;
    let action = "measure the MTU";
    let sizes = try_in_parallel(endpoints, |own| {
        let text = own.shell.run(action, &format!("{SCRIPT}path_mtu {LARGEST}{}", others(endpoints, own)))?;
        text.trim().parse::<u16>().map_err(|_| own.shell.error(action, format!("got {text:?}")))
    })?;
    Ok(sizes.into_iter().min().unwrap_or(LARGEST))
}

/// Proves that packets of `mtu` bytes get through between any two endpoints. The error names `port`, the UDP port that carries them.
pub(super) fn check(endpoints: &[HostEndpoint], mtu: u16, port: u16) -> Result<(), HostError> {
    let checked = try_in_parallel(endpoints, |own| {
        let text =
            own.shell.run("test the cluster's network", &format!("{SCRIPT}find_broken_links {mtu}{}", others(endpoints, own)))?;
        // The script prints "ADDRESS small" if only small packets arrive, and "ADDRESS none" if none do.
        let Some((address, passing)) = text.lines().next().and_then(|line| line.split_once(' ')) else { return Ok(()) };
        let peer = endpoints.iter().find(|peer| peer.address.to_string() == address).map_or(address, |peer| peer.shell.name());
        let between = format!("{} and {peer}", own.shell.name());
        Err(match passing {
            "small" => HostError::PacketsTooLarge { between, mtu },
            _ => HostError::LinkBlocked { between, port },
        })
    });
    checked.map(drop)
}
