//! Connects the bridges of a cluster's hosts with VXLAN, optionally over WireGuard.
//!
//! This computer joins with a VXLAN device of its own, unless it is one of the hosts. That device has the name of the cluster's bridge
//! and the first address of its network, so everything that talks to the VMs works as with a local cluster.

use super::links::{self, HostEndpoint};
use super::{Shell, try_in_parallel};
use crate::ssh::quote;
use ktcw_model::digest::hex;
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, Owner};
use ktcw_model::plan::overlay::VXLAN_OVERHEAD;
use ktcw_model::plan::{NetworkPlan, OverlayPlan, identity};
use sha2::{Digest, Sha256};
use std::net::Ipv4Addr;

const SCRIPT: &str = include_str!("overlay.sh");
/// The standard port of VXLAN (RFC 7348). All clusters share it.
pub(crate) const VXLAN_PORT: u16 = 4789;
/// Each cluster needs a WireGuard port of its own: this one plus the third number of its network.
const FIRST_WIREGUARD_PORT: u16 = 47_000;

/// A host of the cluster, or this computer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    /// The computer, with its address in the physical network.
    pub endpoint: HostEndpoint,
    /// Its address in the cluster's network.
    pub inner_address: Ipv4Addr,
    /// An unreachable host is not configured, but the others still accept its packets.
    pub reachable: bool,
}

impl Peer {
    /// A link-local address (RFC 3927) inside WireGuard.
    fn tunnel_address(&self) -> Ipv4Addr {
        let [_, _, network, own] = self.inner_address.octets();
        Ipv4Addr::new(169, 254, network, own)
    }
}

/// The UDP port on which the computers of this network must accept each other's packets.
pub(crate) fn port(network: &NetworkPlan) -> u16 {
    if network.overlay.as_ref().is_some_and(|overlay| overlay.encrypt) {
        FIRST_WIREGUARD_PORT + u16::from(network.subnet.network().octets()[2])
    } else {
        VXLAN_PORT
    }
}

/// Returns the functions of `overlay.sh`, preceded by the names and numbers of this cluster.
fn functions(shell: &Shell, owner: &Owner) -> String {
    let bridge = identity::bridge(&owner.cluster);
    let id = bridge.trim_start_matches("kt");
    let vxlan = if *shell == Shell::Local { bridge.clone() } else { format!("kx{id}") };
    let [a, b, c, ..] = *owner.instance.as_bytes();
    format!("vxlan={vxlan} tunnel=kg{id} vni={} vxlan_port={VXLAN_PORT}\n{SCRIPT}", u32::from_be_bytes([0, a, b, c]))
}

/// Configures every reachable peer, then proves with full-size packets that they reach each other. The hosts' bridges must exist.
pub(crate) fn ensure(network: &NetworkPlan, overlay: &OverlayPlan, peers: &[Peer], owner: &Owner) -> Result<Done, HostError> {
    let reachable: Vec<&Peer> = peers.iter().filter(|peer| peer.reachable).collect();
    let mut keys = Vec::new();
    if overlay.encrypt {
        keys = try_in_parallel(reachable.iter().copied(), |peer| Ok((peer, create_tunnel(network, overlay, peer, owner)?)))?;
    }
    let mesh = Mesh { network, overlay, peers, keys };
    let outputs = try_in_parallel(reachable.iter().copied(), |own| {
        let shell = &own.endpoint.shell;
        shell.run("join the cluster's network", &(functions(shell, owner) + &mesh.script_for(own)))
    })?;
    let inner_endpoints: Vec<HostEndpoint> =
        reachable.iter().map(|peer| HostEndpoint { shell: peer.endpoint.shell.clone(), address: peer.inner_address }).collect();
    links::check(&inner_endpoints, overlay.mtu, port(network))?;
    Ok(if outputs.iter().any(|output| output.contains("changed")) { Done::Changed } else { Done::Unchanged })
}

/// Creates the peer's WireGuard device if it has none, and returns its public key.
fn create_tunnel(network: &NetworkPlan, overlay: &OverlayPlan, peer: &Peer, owner: &Owner) -> Result<String, HostError> {
    let shell = &peer.endpoint.shell;
    let mtu = overlay.mtu + VXLAN_OVERHEAD;
    let script = format!("{}create_tunnel {}/28 {} {mtu}", functions(shell, owner), peer.tunnel_address(), port(network));
    Ok(shell.run("set up WireGuard", &script)?.trim().to_owned())
}

/// The peers of one network, each of which is connected to all others.
struct Mesh<'a> {
    network: &'a NetworkPlan,
    overlay: &'a OverlayPlan,
    peers: &'a [Peer],
    /// The public WireGuard keys of the reachable peers. There are none without encryption.
    keys: Vec<(&'a Peer, String)>,
}

impl Mesh<'_> {
    /// Returns the script that configures one peer. A host adds its VXLAN device to its bridge. This computer has no bridge, and gives
    /// the device an address instead.
    fn script_for(&self, own: &Peer) -> String {
        let mut lines = self.connect_commands(own);
        if own.endpoint.shell != Shell::Local {
            return format!("{}\nip link set dev \"$vxlan\" master {}", lines.join("\n"), self.network.bridge);
        }
        lines.push(format!("ip address replace {}/{} dev \"$vxlan\"", own.inner_address, self.network.subnet.prefix_len()));
        let commands = lines.join("\n");
        // The alias records what was configured, so that the next run needs no password if nothing has changed.
        let own_key = self.keys.iter().find(|(peer, _)| *peer == own).map_or("", |(_, key)| key);
        let digest = hex(&Sha256::digest(format!("{commands}{own_key}"))[..8]);
        format!(
            "if is_ours && has \"$vxlan\" ',UP' && has \"$vxlan\" ' alias {digest}'; then exit; fi\nrequire_root\n{commands}\n\
             ip link set dev \"$vxlan\" alias {digest}"
        )
    }

    /// Returns the calls of functions in `overlay.sh` that connect one peer to all others.
    fn connect_commands(&self, own: &Peer) -> Vec<String> {
        let other_peers = self.peers.iter().filter(|peer| *peer != own);
        let others: String = other_peers.map(|peer| format!(" {}", self.vxlan_address(peer))).collect();
        let mut lines = Vec::new();
        for (peer, key) in self.keys.iter().filter(|(peer, _)| *peer != own) {
            let endpoint = format!("{}:{}", peer.endpoint.address, port(self.network));
            lines.push(format!("add_tunnel_peer {} {endpoint} {}", quote(key), self.vxlan_address(peer)));
        }
        if self.overlay.encrypt {
            lines.push(format!("keep_tunnel_peers{others}"));
        }
        lines.push(format!("connect {} {}{others}", self.overlay.mtu, self.vxlan_address(own)));
        lines
    }

    /// Returns the address at which a peer receives VXLAN packets.
    fn vxlan_address(&self, peer: &Peer) -> Ipv4Addr {
        if self.overlay.encrypt { peer.tunnel_address() } else { peer.endpoint.address }
    }
}

/// Deletes the cluster's devices and packet rules on one computer. This is idempotent.
///
/// # Errors
/// The errors of [`Shell::run`]. Some devices may remain; another call deletes them.
pub fn remove(shell: &Shell, owner: &Owner) -> Result<(), HostError> {
    shell.run("leave the cluster's network", &format!("{}disconnect", functions(shell, owner))).map(drop)
}
