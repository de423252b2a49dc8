//! Reads this host's packet filter and routes, and finds rules and routes that would block a cluster.

use crate::cluster::routes::route;
use crate::error::OpError;
use crate::preflight::firewall::{Obstacle, Setting};
use crate::preflight::{self, Refusal, Subject};
use ipnet::Ipv4Net;
use ktcw_clients::hosts::firewall::{self, Backend};
use ktcw_clients::hosts::route::RouteConflict;
use ktcw_clients::hosts::subnet::{host_routes, interface_exists};
use ktcw_clients::hosts::{links, overlay};
use ktcw_clients::libvirt::client::is_local;
use ktcw_clients::libvirt::{Host, HostFacts};
use ktcw_clients::netns;
use ktcw_model::event::{Event, Events};
use ktcw_model::host::ObservedNetwork;
use ktcw_model::plan::Plan;
use std::sync::Arc;

/// Packets of the cluster that this host's packet filter would drop. Empty if that is unknown, because libvirt runs on another
/// host or in another network namespace.
pub fn obstacles(facts: &HostFacts, networks: &[ObservedNetwork], plan: &Plan) -> Vec<Obstacle> {
    if !facts.members.is_empty() {
        return obstacles_of_hosts(facts, networks, plan);
    }
    // Only libvirt's QEMU driver creates bridges on this host.
    if !is_local(&facts.uri) || !facts.uri.starts_with("qemu") {
        return Vec::new();
    }
    let uplink = host_routes().into_iter().find(|route| route.net.prefix_len() == 0).map(|route| route.interface);
    let mut active = networks.iter().filter(|network| network.active);
    let setting = Setting {
        backend: Backend::read(&facts.libvirt_version),
        active: active.clone().any(|network| network.name == plan.network.name),
        uplink: uplink.as_deref(),
    };
    let obstacles = netns::in_original_namespace(|| {
        let here = active.all(|network| network.bridge.as_deref().is_none_or(interface_exists));
        here.then(|| preflight::firewall::judge(plan, &firewall::read(), setting))
    });
    obstacles.ok().flatten().unwrap_or_default()
}

/// The same for each host of a fleet, and for the packets that the hosts send to each other.
fn obstacles_of_hosts(facts: &HostFacts, networks: &[ObservedNetwork], plan: &Plan) -> Vec<Obstacle> {
    let mut sources: Vec<_> = facts.members.values().map(|member| member.endpoint.address).collect();
    sources.extend(links::own_address(&sources).ok().flatten());
    let mut all = Vec::new();
    for (name, member) in &facts.members {
        let setting = Setting {
            backend: Backend::of(&member.libvirt.libvirt_version, Some(&member.system.network_conf)),
            active: networks.iter().any(|network| network.active && network.name == plan.network.name),
            uplink: member.system.routes.iter().find(|route| route.net.prefix_len() == 0).map(|route| route.interface.as_str()),
        };
        // Packets from the VMs of other hosts cross this host's bridge too.
        let seen_from_host = Plan { network: plan.network.on_host(name), ..plan.clone() };
        let mut found = preflight::firewall::judge(&seen_from_host, &member.system.rules, setting);
        found.extend(preflight::firewall::between_hosts(member, &sources, overlay::port(&plan.network)));
        for Obstacle { refusal, .. } in &mut found {
            refusal.message.insert_str(0, &format!("{name}: "));
            refusal.hint.insert_str(0, &format!("on {name}: "));
        }
        all.extend(found);
    }
    all
}

/// WireGuard's port and addresses are derived from the third number of the subnet. libvirt does not show which clusters are encrypted.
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

pub fn refusal(conflict: RouteConflict) -> Refusal {
    Refusal { about: Subject::Route, message: conflict.message, hint: conflict.hint }
}

/// Firewall rules and routes that prevent the cluster from working. Lesser problems are sent as notes.
/// `existing`: the cluster exists, so its subnet is fixed and routes matter.
pub async fn refusals(
    host: &Arc<dyn Host>,
    facts: &HostFacts,
    networks: &[ObservedNetwork],
    plan: &Plan,
    existing: bool,
    events: &Events,
) -> Result<Vec<Refusal>, OpError> {
    preflight::hosts::notes(facts).into_iter().for_each(|text| events.send(Event::Note { text }));
    let port_conflict = if existing { None } else { wireguard_conflict(networks, plan) };
    let (uri, facts, networks, plan) = (host.uri().to_owned(), facts.clone(), networks.to_vec(), plan.clone());
    let check = move || {
        let conflict = if existing { route(Some(&uri), &plan) } else { None };
        (obstacles(&facts, &networks, &plan), conflict)
    };
    let (obstacles, conflict) = tokio::task::spawn_blocking(check).await.map_err(OpError::failed)?;
    let (refusals, notes): (Vec<Obstacle>, Vec<Obstacle>) = obstacles.into_iter().partition(|obstacle| obstacle.prevents);
    for Obstacle { refusal: Refusal { message, hint, .. }, .. } in notes {
        events.send(Event::Note { text: format!("{message}; {hint}") });
    }
    Ok(refusals.into_iter().map(|obstacle| obstacle.refusal).chain(conflict.map(refusal)).chain(port_conflict).collect())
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
            let (name, uuid) = ("ktcw-other".to_owned(), uuid::Uuid::nil());
            let owner = Some(Owner { cluster: spec.name, instance: uuid, state_dir: String::new() });
            wireguard_conflict(&[ObservedNetwork { name, uuid, active: true, bridge: None, subnets: vec![subnet], owner }], &plan)
                .is_some()
        };
        assert!(conflicts(true, 0) && !conflicts(true, 1) && !conflicts(false, 0));
    }
}
