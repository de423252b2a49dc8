//! What `up` and the other operations that change a cluster return.

use crate::apply;
use ktcw_model::plan::Plan;
use std::sync::Arc;
use std::time::Duration;

/// The result of an operation whose steps all succeeded. The cluster may still be unhealthy: see `report` and `as_recorded`.
pub struct ApplyOutcome {
    /// The plan that the cluster now has. With `--preflight`, only a draft.
    pub plan: Arc<Plan>,
    /// Number of steps that changed or awaited something. After a restore of the golden snapshot, the number of nodes.
    pub changed: usize,
    /// The last round of health checks, passed or not. It is `None` if verification was skipped.
    pub report: Option<ktcw_health::HealthReport>,
    /// What happened to the golden snapshot, or `None` if it was neither used nor saved.
    pub golden: Option<Golden>,
    /// `false` if the cluster was restored from its golden snapshot and its members or clocks differ from the record.
    pub as_recorded: bool,
    /// The cluster of the same name that was deleted first.
    pub replaced: Option<apply::Removed>,
}

/// What `up` did with the golden snapshot.
#[derive(Debug, Clone)]
pub enum Golden {
    /// `up` restored the snapshot instead of booting the VMs.
    Used,
    /// `up` saved a new snapshot.
    Kept {
        /// Real time for the save, including the correction of the clocks afterwards.
        took: Duration,
        /// The growth of the VMs' disks.
        bytes: u64,
    },
}

impl ApplyOutcome {
    pub(crate) fn unchanged(plan: Arc<Plan>) -> ApplyOutcome {
        ApplyOutcome { plan, changed: 0, report: None, golden: None, as_recorded: true, replaced: None }
    }
}
