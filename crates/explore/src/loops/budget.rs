//! Limits the real time of a sweep, a search or a shrinker.

use ktcw_model::host_time;
use std::time::Duration;

/// The real time that a series may take. The series ends after the run during which it is spent.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    end: std::time::Instant,
}

impl Budget {
    /// A budget that begins now.
    pub(super) fn start(duration: Duration) -> Budget {
        Budget { end: host_time::now() + duration }
    }

    /// The remaining time, which is zero once the budget is spent.
    pub(super) fn left(self) -> Duration {
        self.end.saturating_duration_since(host_time::now())
    }

    /// Whether no further run may begin.
    pub(super) fn is_spent(self) -> bool {
        self.left().is_zero()
    }
}
