//! What `up` and the other operations that change a cluster return.

use crate::apply;
use ktcw_model::plan::Plan;
use std::sync::Arc;
use std::time::Duration;

pub struct Outcome {
    pub plan: Arc<Plan>,
    pub changed: usize,
    pub report: Option<ktcw_health::Report>,
    /// `None`: the golden snapshot was neither used nor saved.
    pub golden: Option<Golden>,
    /// `false` if the cluster was restored from its golden snapshot and its members or clocks differ from the record.
    pub as_recorded: bool,
    /// The cluster of the same name that was deleted first.
    pub replaced: Option<apply::Removed>,
}

/// What `up` did with the golden snapshot.
#[derive(Debug, Clone)]
pub enum Golden {
    Used,
    Kept { took: Duration, bytes: u64 },
}

impl Outcome {
    pub fn unchanged(plan: Arc<Plan>) -> Outcome {
        Outcome { plan, changed: 0, report: None, golden: None, as_recorded: true, replaced: None }
    }
}
