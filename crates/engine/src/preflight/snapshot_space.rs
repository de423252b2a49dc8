//! Estimates the disk space that a snapshot needs.

use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;

/// Reserve per VM for later disk writes, because the snapshot keeps the old content.
const GROWTH_MIB: u64 = 192;

/// Reserve for everything else.
pub const RESERVE_MIB: u64 = 512;

/// Disk space that a snapshot may need: the VMs' memory, and their later disk writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SpaceEstimate {
    pub memory_mib: u64,
    pub growth_mib: u64,
}

/// Upper bound, for VMs whose memory use is unknown.
pub fn at_most(plan: &Plan) -> SpaceEstimate {
    estimate(plan, &BTreeMap::new())
}

pub fn estimate(plan: &Plan, resident_bytes: &BTreeMap<NodeName, u64>) -> SpaceEstimate {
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
