//! Tells whether this computer was so busy that a failed check says nothing about the learner's repair.

use ktcw_drill::workload::host::{HostMeter, of_this_computer};
use ktcw_fault::model::clock::{At, Clock, Gap};
use ktcw_model::plan::NodePlan;

/// Measures until it is dropped.
pub(crate) struct OverloadWatch {
    clock: Clock,
    meter: HostMeter,
}

impl OverloadWatch {
    pub(crate) fn start() -> OverloadWatch {
        OverloadWatch::except(&[])
    }

    /// Leaves out the load that these nodes cause.
    pub(crate) fn except(nodes: &[NodePlan]) -> OverloadWatch {
        let clock = Clock::start();
        let vms = nodes.iter().map(|node| node.domain.name.clone()).collect();
        OverloadWatch { clock, meter: HostMeter::start(of_this_computer(vms), clock) }
    }

    /// Whether programs had to wait for a processor for most of the time so far.
    pub(crate) fn has_prevailed(&self) -> bool {
        let time = Gap { from: At::ZERO, to: self.clock.now() };
        self.meter.history().foreign_delay(time) * 2 > time.length()
    }
}
