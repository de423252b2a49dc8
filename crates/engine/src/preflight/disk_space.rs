//! Checks whether a host has room for a cluster's disks, and for its golden snapshot.

use super::refusal::{Refusal, Subject, owned};
use super::snapshot_space::{SpaceEstimate, at_most};
use ktcw_model::host::{ObservedHost, ObservedPool, Owner};
use ktcw_model::plan::{DiskKind, NodePlan, Plan};

/// Expected growth of a root overlay on the first day: journals, container layers.
const ROOT_GROWTH_MIB: u64 = 1024;

/// Kept free on the host, because a full disk pauses every VM.
const DISK_RESERVE_MIB: u64 = 1024;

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
pub(super) struct DiskDemand {
    pub base: u64,
    pub vms: u64,
    /// The sum of both and the reserve, or 0 if no disk has to be created.
    need: u64,
    free: u64,
}

/// Adds up the space for the disks that do not exist yet. Returns `None` if the free space is unknown.
pub(super) fn disk_demand(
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

pub(super) fn disk_refusal(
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
