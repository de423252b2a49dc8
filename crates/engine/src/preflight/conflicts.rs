//! Finds objects in libvirt that already have a cluster's names, UUIDs or addresses.

use super::refusal::{Refusal, Subject};
use ktcw_model::host::{ObservedHost, Owner};
use ktcw_model::plan::Plan;
use std::path::Path;

/// Refuses the VMs, networks and pools with this cluster's names that belong to another state directory, or were not created by
/// ktcw-vm.
pub(super) fn name_refusals(plan: &Plan, seen: &ObservedHost, owner: Option<&Owner>) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    for domain in &seen.domains {
        if plan.nodes.iter().any(|node| node.domain.name == domain.name || node.uuid == domain.uuid) {
            refusals.extend(foreign_object(plan, owner, &format!("VM {}", domain.name), domain.owner.as_ref()));
        }
    }
    for network in seen.networks.iter().filter(|network| network.name == plan.network.name || network.uuid == plan.network.uuid) {
        refusals.extend(foreign_object(plan, owner, &format!("network {}", network.name), network.owner.as_ref()));
    }
    for pool in seen.pools.iter().filter(|pool| pool.name == plan.storage.pool || pool.uuid == plan.storage.pool_uuid) {
        refusals.extend(foreign_object(plan, owner, &format!("pool {}", pool.name), pool.owner.as_ref()));
    }
    // All clusters share the image pool, so it has no ownership mark. It is ours only if both its name and its UUID match.
    let name = &plan.storage.image_pool;
    let uuid = plan.storage.image_pool_uuid;
    for pool in seen.pools.iter().filter(|pool| (pool.name == *name) != (pool.uuid == uuid)) {
        refusals.push(Refusal {
            about: Subject::Name,
            message: format!("pool {} conflicts with the image pool {name} of ktcw-vm, and was not created by it", pool.name),
            hint: format!("rename the pool or remove it: virsh pool-undefine {}", pool.name),
        });
    }
    refusals
}

/// Refuses an `object` in libvirt that has a planned name or UUID, unless its `mark` shows that it belongs to this cluster.
fn foreign_object(plan: &Plan, owner: Option<&Owner>, object: &str, mark: Option<&Owner>) -> Option<Refusal> {
    let cluster = &plan.cluster;
    let Some(theirs) = mark else {
        return Some(Refusal {
            about: Subject::Name,
            message: format!("{object} already exists and was not created by ktcw-vm"),
            hint: format!("use another cluster name: -c {cluster}-2"),
        });
    };
    if owner.is_some_and(|owner| owner.instance == theirs.instance) {
        return None;
    }
    let state_dir = Path::new(&theirs.state_dir).parent().unwrap_or(Path::new("/")).display();
    Some(Refusal {
        about: Subject::Name,
        message: format!("{object} belongs to cluster {} in another state directory: {}", theirs.cluster, theirs.state_dir),
        hint: format!(
            "use that cluster (--state-dir {state_dir}) or another name (-c {cluster}-2); if the directory no longer exists: \
             ktcw-vm down -c {cluster} --state-dir {state_dir}"
        ),
    })
}

/// Refuses each other libvirt network that overlaps the cluster's subnet.
pub(super) fn subnet_refusals(plan: &Plan, seen: &ObservedHost) -> Vec<Refusal> {
    let wanted = &plan.network.subnet;
    // A fork's network is in its own namespace, so its addresses cannot conflict.
    let others = seen.networks.iter().filter(|network| network.name != plan.network.name && !plan.network.namespace);
    others
        .filter(|network| network.subnets.iter().any(|subnet| subnet.contains(wanted) || wanted.contains(subnet)))
        .map(|network| Refusal {
            about: Subject::Subnet,
            message: format!("{} is already used by libvirt network {}", plan.network.subnet, network.name),
            hint: "use another --subnet, or omit it to have a free one chosen".to_owned(),
        })
        .collect()
}
