//! Checks before a save that the storage pool has room for the VMs' memory: a full disk would stop every VM on it.

use crate::preflight::snapshot_space::{RESERVE_MIB, SpaceEstimate, estimate};
use ktcw_model::host::ObservedHost;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;

/// `Err` says what is needed and what is free. For an inactive pool `free_disk_mib` of the host counts. If neither is known, saving is
/// allowed.
pub fn check_disk_space(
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
