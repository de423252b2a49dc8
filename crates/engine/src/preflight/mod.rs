//! Checks whether this host can run a cluster: memory, disk space, names and subnets. Reports all problems at once.

pub mod hosts;
pub mod memory;
pub mod network;
pub mod placement;
pub mod refusal;
pub mod resolve;
pub mod settings;
pub(crate) mod snapshot_space;

use crate::error::OpError;
use crate::error::reason::Reason;
use crate::preflight::memory::Measured;
use ktcw_adapters::faketime;
use ktcw_adapters::libvirt::HostFacts;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_image::distro;
use ktcw_model::host::{ObservedHost, ObservedPool, Owner};
use ktcw_model::plan::{Accel, DiskKind, NodePlan, Plan};
use refusal::owned;
pub use refusal::{Refusal, Subject};
use snapshot_space::{SpaceEstimate, at_most};
use std::path::Path;

/// Expected growth of a root overlay on the first day: journals, container layers.
const ROOT_GROWTH_MIB: u64 = 1024;
/// Kept free on the host, because a full disk pauses every VM.
const DISK_RESERVE_MIB: u64 = 1024;

/// Returns all reasons why the hosts cannot run the cluster. VMs that already run and volumes that exist need no further
/// resources. `base_mib` is the size of the base image, in case it still has to be uploaded.
pub fn judge(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    measured: &Measured,
    base_mib: u64,
    free_disk_mib: Option<u64>,
) -> Vec<Refusal> {
    if !facts.members.is_empty() {
        return hosts::on_each(plan, facts, seen, |plan, member, seen| {
            let capacity = judge(plan, &member.libvirt, seen, owner, measured, base_mib, member.system.free_disk_mib);
            [hosts::refusals(plan, member), capacity].concat()
        });
    }
    all_refusals(plan, facts, seen, owner, measured, None, disk_refusal(plan, seen, owner, base_mib, free_disk_mib))
}

/// Like `judge`, without the disk space check, for VMs that already have disks. It judges the start of the node `only`, or else
/// of all VMs that are off.
pub fn judge_start(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    measured: &Measured,
    only: Option<&NodePlan>,
) -> Vec<Refusal> {
    if !facts.members.is_empty() {
        return hosts::on_each(plan, facts, seen, |plan, member, seen| {
            judge_start(plan, &member.libvirt, seen, owner, measured, only)
        });
    }
    all_refusals(plan, facts, seen, owner, measured, only, None)
}

fn all_refusals(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    measured: &Measured,
    only: Option<&NodePlan>,
    disk: Option<Refusal>,
) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    refusals.extend(remote_libvirt(facts).filter(|_| plan.spec.placement.is_none()));
    refusals.extend(no_bridges(facts));
    refusals.extend(no_faketime(facts).filter(|_| plan.nodes.iter().any(|node| !node.domain.dilation.is_none())));
    refusals.extend(memory::refusal(plan, facts, seen, owner, measured, only));
    refusals.extend(disk);
    refusals.extend(name_refusals(plan, seen, owner));
    refusals.extend(subnet_refusals(plan, seen));
    refusals
}

/// Refuses a libvirt on another host. Its VMs are behind its NAT, so SSH from here cannot reach them.
fn remote_libvirt(facts: &HostFacts) -> Option<Refusal> {
    (!is_local(&facts.uri)).then(|| Refusal {
        about: Subject::Libvirt,
        message: format!("{} is on another host, whose VMs cannot be reached from here", facts.uri),
        hint: "add the host with `ktcw-vm host add`, then use --hosts instead of --connect".to_owned(),
    })
}

/// Refuses a user session of libvirt. Without this check, creating the network would fail only after the directory and keys were
/// created.
fn no_bridges(facts: &HostFacts) -> Option<Refusal> {
    (!facts.bridges).then(|| Refusal {
        about: Subject::Libvirt,
        message: format!("{} is a user session, which cannot create the bridge that the VMs need", facts.uri),
        hint: "use --connect qemu:///system; members of the group libvirt have access".to_owned(),
    })
}

/// Refuses a host that cannot load libfaketime. This matters only for VMs with time dilation.
pub fn no_faketime(facts: &HostFacts) -> Option<Refusal> {
    (!facts.faketime).then(|| Refusal {
        about: Subject::Programs,
        message: format!(
            "without KVM, the VMs need libfaketime to slow their clocks, but {} cannot be loaded",
            faketime::LIBRARY
        ),
        hint: if is_local(&facts.uri) { distro::current() } else { distro::Family::Other }.install(&["libfaketime"]),
    })
}

/// Warning if the disk may be too small for the golden snapshot, though large enough for the cluster. `up` checks again before it
/// saves the snapshot, when the real memory use is known.
pub fn golden(
    plan: &Plan,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    base_mib: u64,
    free_disk_mib: Option<u64>,
) -> Option<String> {
    if !seen.members.is_empty() {
        // The free space of a host is known here once it has a pool.
        return seen.members.iter().find_map(|(host, seen)| {
            let warning = golden(&plan.on_host(host), seen, owner, base_mib, None)?;
            Some(format!("host {host}: {warning}"))
        });
    }
    let DiskDemand { need, free, .. } = disk_demand(plan, seen, owner, base_mib, free_disk_mib)?;
    let SpaceEstimate { memory_mib, growth_mib } = at_most(plan);
    let all = need + memory_mib + growth_mib;
    (need <= free && all > free).then(|| {
        format!(
            "there may be too little disk space for a golden snapshot: up to {all} MiB needed (VM memory {memory_mib}, later writes \
             {growth_mib}), {free} MiB free"
        )
    })
}

/// Maximum size of the disks that still have to be created, in MiB.
struct DiskDemand {
    base: u64,
    vms: u64,
    /// The sum of both and the reserve, or 0 if no disk has to be created.
    need: u64,
    free: u64,
}

/// Adds up the space for the disks that do not exist yet. Returns `None` if the free space is unknown.
fn disk_demand(
    plan: &Plan,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    base_mib: u64,
    free_disk_mib: Option<u64>,
) -> Option<DiskDemand> {
    let own_pool = seen.pools.iter().find(|pool| pool.name == plan.storage.pool);
    let image_pool = seen.pools.iter().find(|pool| pool.name == plan.storage.image_pool);
    let free = own_pool.or(image_pool).and_then(|pool| pool.available).map(|bytes| bytes >> 20).or(free_disk_mib)?;

    // After a host reboot, pools are inactive and libvirt does not list their volumes. But a defined VM proves that its disks and
    // the base image exist, because they are created first.
    let hides_base = image_pool.is_some_and(|pool| !pool.active) && plan.nodes.iter().any(|node| is_defined(node, seen, owner));
    let hides_disks = own_pool.is_some_and(|pool| !pool.active && owned(owner, pool.owner.as_ref()));

    let base = if has_volume(image_pool, &plan.storage.base_volume) || hides_base { 0 } else { base_mib };
    let nodes = plan.nodes.iter().filter(|node| !(hides_disks && is_defined(node, seen, owner)));
    let new_disks = nodes.flat_map(|node| &node.domain.disks).filter(|disk| !has_volume(own_pool, &disk.volume));
    let vms: u64 = new_disks.map(|disk| expected_mib(&disk.kind)).sum();
    let total = base + vms;
    Some(DiskDemand { base, vms, need: if total == 0 { 0 } else { total + DISK_RESERVE_MIB }, free })
}

fn has_volume(pool: Option<&ObservedPool>, name: &str) -> bool {
    pool.is_some_and(|pool| pool.volumes.iter().any(|volume| volume.name == name))
}

/// Whether the cluster already has the node's VM.
fn is_defined(node: &NodePlan, seen: &ObservedHost, owner: Option<&Owner>) -> bool {
    seen.domains.iter().any(|domain| owned(owner, domain.owner.as_ref()) && domain.name == node.domain.name)
}

/// The space that a new disk is expected to take on the host.
fn expected_mib(kind: &DiskKind) -> u64 {
    match *kind {
        DiskKind::Root { .. } => ROOT_GROWTH_MIB,
        DiskKind::Etcd { size_gib } => u64::from(size_gib) << 10,
        // It is sparse, and the allowance for the root disk includes the first data of pods.
        DiskKind::Volumes { .. } => 0,
        DiskKind::Seed => 1,
    }
}

fn disk_refusal(
    plan: &Plan,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    base_mib: u64,
    free_disk_mib: Option<u64>,
) -> Option<Refusal> {
    let DiskDemand { base, vms, need, free } = disk_demand(plan, seen, owner, base_mib, free_disk_mib)?;
    (need > free).then(|| Refusal {
        about: Subject::Disk,
        message: format!(
            "the disks need up to {need} MiB (image {base}, VMs {vms}, reserve {DISK_RESERVE_MIB}), but the pool has only {free} MiB \
             free"
        ),
        hint: "free some disk space, run `ktcw-vm image prune`, or use a smaller --etcd-disk".to_owned(),
    })
}

/// Refuses the VMs, networks and pools with this cluster's names that belong to another state directory, or were not created by
/// ktcw-vm.
fn name_refusals(plan: &Plan, seen: &ObservedHost, owner: Option<&Owner>) -> Vec<Refusal> {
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
fn subnet_refusals(plan: &Plan, seen: &ObservedHost) -> Vec<Refusal> {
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

/// Refuses TCG on an old QEMU, which crashes modern guests (double faults after cmpxchg16b).
pub(crate) fn judge_accel(accel: &Accel, qemu_refusal: Option<String>) -> Option<Refusal> {
    match (accel, qemu_refusal) {
        (Accel::Tcg, Some(message)) => Some(Refusal {
            about: Subject::Qemu,
            message,
            hint: "install QEMU 8.2 or later (Debian 12: from bookworm-backports), or use a host with KVM".to_owned(),
        }),
        _ => None,
    }
}

/// Turns the results of the checks into one error.
///
/// # Errors
/// `Reason::HostUnfit` unless `refusals` is empty. The message lists each refusal with its hint.
pub fn refuse(refusals: &[Refusal]) -> Result<(), OpError> {
    if refusals.is_empty() {
        return Ok(());
    }
    let all: Vec<String> = refusals.iter().map(ToString::to_string).collect();
    Err(OpError::host(format!("this host cannot run the cluster:\n{}", all.join("\n")))
        .reason(Reason::HostUnfit)
        .left("No changes were made."))
}

#[cfg(test)]
mod tests;
