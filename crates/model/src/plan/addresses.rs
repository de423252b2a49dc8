//! The address plan of a cluster. A node's address depends only on its role and index, so adding a node changes no other node.

use crate::spec::{MAX_ETCD, MAX_WORKERS, NetworkSpec, NodeName, Role};
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;

/// VM addresses: `.1` this computer, `.2` to `.9` other hosts, `.10` VIP, `.11` to `.17` controllers, `.101` to `.150` workers,
/// `.201` to `.250` services of type LoadBalancer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressPlan {
    subnet: Ipv4Net,
    pod_cidr: Ipv4Net,
    service_cidr: Ipv4Net,
}

impl AddressPlan {
    /// `subnet` is the /24 that was chosen for the VMs. `spec` provides only the ranges for pods and services.
    pub fn new(subnet: Ipv4Net, spec: &NetworkSpec) -> Self {
        Self { subnet, pod_cidr: spec.pod_cidr, service_cidr: spec.service_cidr }
    }
    fn host(&self, last: u8) -> Ipv4Addr {
        let [a, b, c, _] = self.subnet.network().octets();
        Ipv4Addr::new(a, b, c, last)
    }
    pub(crate) fn subnet(&self) -> Ipv4Net {
        self.subnet
    }
    pub(crate) fn gateway(&self) -> Ipv4Addr {
        self.host(1)
    }
    /// The address of the host with this slot, which is below `MAX_HOSTS`.
    pub(crate) fn host_gateway(&self, slot: u8) -> Ipv4Addr {
        self.host(slot.saturating_add(2))
    }
    pub(crate) fn vip(&self) -> Ipv4Addr {
        self.host(10)
    }
    pub(crate) fn node(&self, node: &NodeName) -> Ipv4Addr {
        match node.role() {
            Role::Controller => self.host(11 + node.index()),
            Role::Worker => self.host(101 + node.index()),
        }
    }
    /// First and last address for services of type LoadBalancer.
    pub(crate) fn load_balancer(&self) -> (Ipv4Addr, Ipv4Addr) {
        (self.host(201), self.host(250))
    }
    /// A node's pod network, such as `10.244.101.0/24`. Its third number equals the last number of the node's address.
    pub(crate) fn pods(&self, node: &NodeName) -> Ipv4Net {
        let [a, b, ..] = self.pod_cidr.network().octets();
        Ipv4Net::new_assert(Ipv4Addr::new(a, b, self.node(node).octets()[3], 0), 24)
    }
    /// Pod network and next hop for every possible node, whether it exists or not. So adding a node changes no routes.
    pub fn pod_routes(&self) -> Vec<(Ipv4Net, Ipv4Addr)> {
        let nodes = (0..MAX_WORKERS).map(NodeName::worker).chain((0..MAX_ETCD).map(NodeName::controller));
        nodes.map(|node| (self.pods(&node), self.node(&node))).collect()
    }
    /// ClusterIP of the `kubernetes` service. The API server always uses the first address of the range.
    pub(crate) fn kubernetes_service(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.service_cidr.network()) + 1)
    }
    pub(crate) fn dns_service(&self) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.service_cidr.network()) + 10)
    }
}
