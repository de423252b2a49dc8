//! Real time, for the progress display and for work that does not depend on the speed of the VMs, such as calls to libvirt.
//! Everything that waits for a VM uses `cluster_time`.

#![expect(clippy::disallowed_methods, reason = "callers choose host time by calling this module")]

use std::time::{Duration, Instant};
use tokio::time::{Interval, Timeout};

/// Reads the host's monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// Cancels `future` and yields an error if it takes longer than `duration` in real time.
pub fn timeout<F: IntoFuture>(duration: Duration, future: F) -> Timeout<F::IntoFuture> {
    tokio::time::timeout(duration, future)
}

/// Ticks at once, and then after each `period`.
pub fn interval(period: Duration) -> Interval {
    tokio::time::interval(period)
}
