//! Estimates the disk space that a snapshot needs.

use ktcw_model::host::ObservedHost;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;

/// Reserve per VM for later disk writes, because the snapshot keeps the old content.
const GROWTH_MIB: u64 = 192;

/// Reserve for everything else.
pub(crate) const RESERVE_MIB: u64 = 512;

/// Disk space that a snapshot may need: the VMs' memory, and their later disk writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SpaceEstimate {
    pub memory_mib: u64,
    pub growth_mib: u64,
}

/// The upper bound, for VMs whose memory use is unknown.
pub(crate) fn at_most(plan: &Plan) -> SpaceEstimate {
    estimate(plan, &BTreeMap::new())
}

pub(crate) fn estimate(plan: &Plan, resident_bytes: &BTreeMap<NodeName, u64>) -> SpaceEstimate {
    let memory_mib = plan
        .nodes
        .iter()
        .map(|node| {
            // Memory that a VM never used is not saved, and neither is QEMU's own.
            let all = u64::from(node.domain.memory_mib);
            resident_bytes.get(&node.name).map_or(all, |bytes| (bytes >> 20).min(all))
        })
        .sum();
    SpaceEstimate { memory_mib, growth_mib: GROWTH_MIB * plan.nodes.len() as u64 }
}

/// Checks that each host has room for a snapshot. The error is a message that says what is needed and what is free. For an
/// inactive pool, the host's `free_disk_mib` counts. If neither is known, saving is allowed.
pub(crate) fn check_disk_space(
    plan: &Plan,
    seen: &ObservedHost,
    resident_bytes: &BTreeMap<NodeName, u64>,
    free_disk_mib: Option<u64>,
) -> Result<(), String> {
    if !seen.members.is_empty() {
        return seen.members.iter().try_for_each(|(host, seen)| {
            check_disk_space(&plan.on_host(host), seen, resident_bytes, None).map_err(|why| format!("host {host}: {why}"))
        });
    }
    let pool = seen.pools.iter().find(|pool| pool.name == plan.storage.pool);
    let Some(free) = pool.and_then(|pool| pool.available).map(|bytes| bytes >> 20).or(free_disk_mib) else { return Ok(()) };
    let SpaceEstimate { memory_mib: memory, growth_mib: growth } = estimate(plan, resident_bytes);
    let need = memory + growth + RESERVE_MIB;
    if need <= free {
        return Ok(());
    }
    Err(format!(
        "the snapshot may need {need} MiB (memory {memory}, later writes {growth}, reserve {RESERVE_MIB}); pool {} has {free} MiB free",
        plan.storage.pool
    ))
}
