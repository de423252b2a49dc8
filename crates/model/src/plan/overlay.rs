//! The network of a cluster on other hosts: each host has its own bridge and gateway, and VXLAN connects the bridges.

use super::{AddressPlan, DomainPlan, NetworkPlan, Plan};
use crate::spec::{ClusterSpec, HostName, Placement};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// Bytes that VXLAN adds to a packet over IPv4: Ethernet 14, VXLAN 8, UDP 8 and IP 20 (RFC 7348).
pub const VXLAN_OVERHEAD: u16 = 50;
/// Bytes that WireGuard adds, as `wg-quick` counts them.
pub const WIREGUARD_OVERHEAD: u16 = 80;
/// VMs never get a larger MTU, because their packets also leave through NAT.
pub const ETHERNET_MTU: u16 = 1500;

/// The settings of the VXLAN network that connects the hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayPlan {
    /// The largest IP packet for bridges, VMs and pods, in bytes.
    pub mtu: u16,
    /// Whether WireGuard encrypts the packets between hosts.
    pub encrypt: bool,
    /// Each host's address in the cluster's network: the gateway and DNS server of its own VMs.
    pub(crate) gateways: BTreeMap<HostName, Ipv4Addr>,
}

impl OverlayPlan {
    pub(super) fn new(placement: &Placement, addresses: &AddressPlan) -> OverlayPlan {
        let gateways = placement.hosts.iter().map(|(name, host)| (name.clone(), addresses.host_gateway(host.slot))).collect();
        OverlayPlan { mtu: placement.mtu, encrypt: placement.encrypt, gateways }
    }
}

/// The MTU of VMs, if packets of `path_mtu` bytes get through between their hosts.
pub fn overlay_mtu(path_mtu: u16, encrypt: bool) -> u16 {
    let overhead = if encrypt { VXLAN_OVERHEAD + WIREGUARD_OVERHEAD } else { VXLAN_OVERHEAD };
    path_mtu.saturating_sub(overhead).min(ETHERNET_MTU)
}

impl NetworkPlan {
    /// The gateway and DNS server of a VM.
    pub(crate) fn gateway_of(&self, domain: &DomainPlan) -> Ipv4Addr {
        domain.host.as_ref().map_or(self.gateway, |host| self.on_host(host).gateway)
    }

    /// The libvirt network of one host.
    pub fn on_host(&self, host: &HostName) -> NetworkPlan {
        let own = self.overlay.as_ref().and_then(|overlay| overlay.gateways.get(host));
        NetworkPlan { gateway: own.copied().unwrap_or(self.gateway), ..self.clone() }
    }
}

impl Plan {
    /// The same nodes, with the hosts of `spec`. Planning again would change a plan that another version of ktcw-vm has stored.
    pub fn with_hosts_of(&self, spec: &ClusterSpec) -> Plan {
        let mut plan = self.clone();
        if let (Some(own), Some(new)) = (&mut plan.spec.placement, &spec.placement) {
            own.hosts = new.hosts.clone();
            own.size_to_keep = new.size_to_keep;
            plan.network.overlay = Some(OverlayPlan::new(own, &AddressPlan::new(self.network.subnet, &spec.network)));
        }
        plan
    }

    /// The part of the plan that one host runs, to check that host's capacity.
    pub fn on_host(&self, host: &HostName) -> Plan {
        let nodes = self.nodes.iter().filter(|node| node.domain.host.as_ref() == Some(host)).cloned().collect();
        Plan { nodes, network: self.network.on_host(host), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Content, NodePlan, plan, samples, user_data};

    fn file<'a>(node: &'a NodePlan, name: &str) -> &'a str {
        match node.files.iter().find(|file| file.path.ends_with(name)).map(|file| &file.content) {
            Some(Content::Text { text }) => text,
            other => panic!("{name}: {other:?}"),
        }
    }

    #[test]
    fn a_change_of_hosts_gives_the_same_plan_as_planning_again() {
        let spec = samples::spread(3, 3, &["a", "b", "c"]);
        let resolved = samples::resolved(samples::kvm());
        let mut changed = spec.with_host_state(&samples::host("b"), crate::spec::HostState::Lost);
        assert!(changed.placement.as_mut().expect("placed").add_host(&samples::host("d"), &samples::host("d")));
        assert_eq!(plan(&spec, &resolved).with_hosts_of(&changed), plan(&changed, &resolved));
    }

    #[test]
    fn the_mtu_leaves_room_for_the_tunnels() {
        assert_eq!([overlay_mtu(1500, false), overlay_mtu(1500, true), overlay_mtu(9000, true)], [1450, 1370, 1500]);
    }

    #[test]
    fn a_worker_gets_its_own_hosts_gateway_and_zone_and_the_mtu() {
        let plan = plan(&samples::spread(3, 2, &["a", "b/shelf", "c"]), &samples::resolved(samples::kvm()));
        let worker = plan.workers().nth(1).expect("a worker");
        assert_eq!(worker.domain.host, Some(samples::host("b")));
        let network = user_data::preview(worker, &plan.network, &[]).expect("YAML").network_config;
        assert!(network.contains("via: \"192.168.77.3\"") && network.contains("mtu: 1450"), "{network}");
        assert_eq!(file(worker, "resolv.conf"), "nameserver 192.168.77.3\n");
        assert!(file(worker, "kubelet.container").contains("topology.kubernetes.io/zone=shelf"));
        let cni: serde_json::Value = serde_json::from_str(file(worker, ".conflist")).expect("JSON");
        assert_eq!(cni["plugins"][0]["mtu"], 1450);
    }
}
