//! Finds routes and ports that conflict with a cluster's network.

use crate::cluster::routes::route_of;
use crate::preflight::{self, Refusal, Subject};
use ipnet::Ipv4Net;
use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::libvirt::HostFacts;
use ktcw_model::event::Events;
use ktcw_model::host::{ObservedHost, ObservedNetwork};
use ktcw_model::plan::Plan;
use std::sync::Arc;

/// Refuses an encrypted cluster whose subnet has the same third number as that of another cluster. WireGuard's port and addresses
/// are derived from that number, and libvirt does not show which clusters are encrypted.
fn wireguard_conflict(networks: &[ObservedNetwork], plan: &Plan) -> Option<Refusal> {
    plan.network.overlay.as_ref().filter(|overlay| overlay.encrypt)?;
    let third = |subnet: &Ipv4Net| subnet.network().octets()[2];
    let mut others = networks.iter().filter(|network| network.owner.is_some() && network.name != plan.network.name);
    let other = others.find(|network| network.subnets.iter().any(|subnet| third(subnet) == third(&plan.network.subnet)))?;
    Some(Refusal {
        about: Subject::Subnet,
        message: format!("--encrypt: {} has the same third number as the subnet of network {}", plan.network.subnet, other.name),
        hint: "use a --subnet with another third number".to_owned(),
    })
}

/// Whether a cluster already has its subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subnet {
    /// The cluster does not exist yet.
    New,
    /// The cluster exists, so only routes matter.
    Fixed,
}

/// Checks the network of a cluster. Also sends notes about other hosts.
pub async fn refusal(facts: &HostFacts, seen: &ObservedHost, plan: &Plan, subnet: Subnet, events: &Events) -> Option<Refusal> {
    preflight::hosts::notes(facts).into_iter().for_each(|text| events.note(text));
    if subnet == Subnet::New {
        return wireguard_conflict(&seen.networks, plan);
    }
    let RouteConflict { message, hint, .. } = route_of(Some(facts.uri.clone()), Arc::new(plan.clone())).await?;
    Some(Refusal { about: Subject::Route, message, hint })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::host::Owner;
    use ktcw_model::plan::plan;
    use ktcw_model::plan::samples::{kvm, resolved, spread};

    #[test]
    fn an_encrypted_cluster_needs_a_third_number_of_its_own() {
        let conflicts = |encrypt: bool, offset: u8| {
            let mut spec = spread(1, 0, &["a"]);
            spec.placement.as_mut().expect("placed").encrypt = encrypt;
            let plan = plan(&spec, &resolved(kvm()));
            let subnet = Ipv4Net::new_assert([10, 1, plan.network.subnet.network().octets()[2] + offset, 0].into(), 24);
            let name = "ktcw-other".to_owned();
            let uuid = uuid::Uuid::nil();
            let owner = Some(Owner { cluster: spec.name, instance: uuid, state_dir: String::new() });
            wireguard_conflict(&[ObservedNetwork { name, uuid, active: true, bridge: None, subnets: vec![subnet], owner }], &plan)
                .is_some()
        };
        assert!(conflicts(true, 0) && !conflicts(true, 1) && !conflicts(false, 0));
    }
}
