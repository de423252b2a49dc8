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
/// RFC 7348. All clusters share it.
pub(crate) const VXLAN_PORT: u16 = 4789;
/// Each cluster needs a WireGuard port of its own: this one plus the third number of its network.
const FIRST_WIREGUARD_PORT: u16 = 47_000;

/// A host of the cluster, or this computer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    /// With its address in the physical network.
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
    match network.overlay.as_ref().is_some_and(|overlay| overlay.encrypt) {
        true => FIRST_WIREGUARD_PORT + u16::from(network.subnet.network().octets()[2]),
        false => VXLAN_PORT,
    }
}

/// The functions of the script, with the names and numbers of this cluster.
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
    let keys = try_in_parallel(reachable.iter().copied().filter(|_| overlay.encrypt), |peer| {
        let (shell, mtu) = (&peer.endpoint.shell, overlay.mtu + VXLAN_OVERHEAD);
        let script = format!("{}create_tunnel {}/28 {} {mtu}", functions(shell, owner), peer.tunnel_address(), port(network));
        Ok((peer, shell.run("set up WireGuard", &script)?.trim().to_owned()))
    })?;
    let outputs = try_in_parallel(reachable.iter().copied(), |own| {
        let shell = &own.endpoint.shell;
        shell.run("join the cluster's network", &(functions(shell, owner) + &commands(network, overlay, own, peers, &keys)))
    })?;
    let inner = |peer: &&Peer| HostEndpoint { shell: peer.endpoint.shell.clone(), address: peer.inner_address };
    links::check(&reachable.iter().map(inner).collect::<Vec<_>>(), overlay.mtu, port(network))?;
    Ok(if outputs.iter().any(|output| output.contains("changed")) { Done::Changed } else { Done::Unchanged })
}

/// The commands that configure one peer. `keys`: the public WireGuard keys of the reachable peers.
fn commands(network: &NetworkPlan, overlay: &OverlayPlan, own: &Peer, peers: &[Peer], keys: &[(&Peer, String)]) -> String {
    let outer = |peer: &Peer| if overlay.encrypt { peer.tunnel_address() } else { peer.endpoint.address };
    let others: String = peers.iter().filter(|peer| *peer != own).map(|peer| format!(" {}", outer(peer))).collect();
    let mut lines: Vec<String> = Vec::new();
    for (peer, key) in keys.iter().filter(|(peer, _)| *peer != own) {
        lines.push(format!("add_tunnel_peer {} {}:{} {}", quote(key), peer.endpoint.address, port(network), outer(peer)));
    }
    lines.extend(overlay.encrypt.then(|| format!("keep_tunnel_peers{others}")));
    lines.push(format!("connect {} {}{others}", overlay.mtu, outer(own)));
    if own.endpoint.shell != Shell::Local {
        return format!("{}\nip link set dev \"$vxlan\" master {}", lines.join("\n"), network.bridge);
    }
    lines.push(format!("ip address replace {}/{} dev \"$vxlan\"", own.inner_address, network.subnet.prefix_len()));
    // The alias records what was configured, so that the next run needs no password if nothing has changed.
    let (commands, own_key) = (lines.join("\n"), keys.iter().find(|(peer, _)| *peer == own).map_or("", |(_, key)| key));
    let digest = hex(&Sha256::digest(format!("{commands}{own_key}"))[..8]);
    format!(
        "if is_ours && has \"$vxlan\" ',UP' && has \"$vxlan\" ' alias {digest}'; then exit; fi\nrequire_root\n{commands}\n\
         ip link set dev \"$vxlan\" alias {digest}"
    )
}

/// Deletes the cluster's devices and packet rules on one computer. Idempotent.
///
/// # Errors
/// Those of [`Shell::run`]. Some devices may remain; another call deletes them.
pub fn remove(shell: &Shell, owner: &Owner) -> Result<(), HostError> {
    shell.run("leave the cluster's network", &format!("{}disconnect", functions(shell, owner))).map(drop)
}
