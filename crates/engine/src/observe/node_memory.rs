//! The memory of a node, and when `status`, `top` and `doctor --running` warn about it.

use ktcw_health::thresholds::{NODE_MEMORY_PERCENT, Severity};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::Role;
use serde::Serialize;
use std::fmt;

/// A node's memory according to its `/proc/meminfo`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Memory {
    /// `MemTotal`: the VM's memory, less what the kernel reserves at boot.
    pub total_mib: u64,
    /// The kernel's estimate of what programs can get without swapping.
    pub available_mib: u64,
    /// The size of the compressed swap device. It is 0 if the kernel has no zram.
    pub swap_mib: u64,
}

impl Memory {
    /// Finds the lines of /proc/meminfo in a node's answer.
    pub(crate) fn parse(answer: &str) -> Option<Memory> {
        Some(Memory {
            total_mib: meminfo_mib(answer, "MemTotal:")?,
            available_mib: meminfo_mib(answer, "MemAvailable:")?,
            swap_mib: meminfo_mib(answer, "SwapTotal:")?,
        })
    }

    /// Judges the share of memory that is not available by the thresholds of `NODE_MEMORY_PERCENT`.
    pub fn severity(self) -> Severity {
        NODE_MEMORY_PERCENT.judge_share(self.total_mib.saturating_sub(self.available_mib), self.total_mib)
    }

    /// Whether so much is in use that [`Self::severity`] is a warning or a failure.
    pub fn is_low(self) -> bool {
        self.severity() != Severity::Pass
    }
}

/// Reads a line such as `MemTotal:  1024000 kB`, and converts its value to MiB.
fn meminfo_mib(meminfo: &str, key: &str) -> Option<u64> {
    let value = meminfo.lines().find_map(|line| line.strip_prefix(key))?;
    let kib: u32 = value.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(u64::from(kib / 1024))
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} MiB available", self.available_mib, self.total_mib)
    }
}

/// The command that doubles the memory of all nodes with this node's role.
pub fn resize_command(plan: &Plan, node: &NodePlan) -> String {
    let option = if node.role == Role::Controller { "--controller-mem" } else { "--worker-mem" };
    format!("ktcw-vm up {option} {} -c {}", node.domain.memory_mib * 2, plan.cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_low_long_before_it_is_exhausted() {
        let answer = |mib: u32| format!("active\nMemTotal:  1024000 kB\nMemAvailable: {} kB\nSwapTotal: 0 kB\n", mib << 10);
        let graded = |mib| Memory::parse(&answer(mib)).map(|memory| (memory.is_low(), memory.severity() == Severity::Fail));
        assert_eq!([201, 200, 51, 50].map(graded), [(false, false), (true, false), (true, false), (true, true)].map(Some));
        assert_eq!(Memory::parse("MemTotal:  1024000 kB\nMemAvailable: 12"), None, "the answer is truncated");
    }
}
