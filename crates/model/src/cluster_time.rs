//! The cluster clock. Every duration in this module is cluster time: the time that passes inside the VMs.
//!
//! A process works on one cluster at a time, so it has one such clock, and opening a cluster sets its dilation. `clippy.toml` rejects the
//! timers of `std` and `tokio`, so every deadline, poll and measurement must choose between this module and `host_time`.

#![expect(clippy::disallowed_methods, reason = "the only place that converts cluster time for the host's timers")]

use crate::dilation::Dilation;
use std::ops::Add;
use std::sync::{PoisonError, RwLock};
use std::time::Duration;
use tokio::time::{Interval, Sleep, Timeout};

static DILATION: RwLock<Dilation> = RwLock::new(Dilation::NONE);

/// Sets the clock's speed. Deadlines that were computed earlier do not change.
pub fn set_dilation(dilation: Dilation) {
    *DILATION.write().unwrap_or_else(PoisonError::into_inner) = dilation;
}

/// How much slower this clock runs than the host's. It is [`Dilation::NONE`] until [`set_dilation`] is called.
pub fn dilation() -> Dilation {
    *DILATION.read().unwrap_or_else(PoisonError::into_inner)
}

/// Converts a duration for a library or a program that has its own timers.
pub fn to_host(duration: Duration) -> Duration {
    dilation().to_host(duration)
}

/// Converts a duration that does not depend on the VMs, for a function that expects cluster time.
pub fn from_host(host_time: Duration) -> Duration {
    dilation().to_cluster(host_time)
}

/// Whole seconds for a message: `30 s`, or under dilation `30 s of cluster time`.
pub fn describe(duration: Duration) -> String {
    format!("{} s{}", duration.as_secs(), if dilation().is_none() { "" } else { " of cluster time" })
}

/// A moment. The distance between two moments is cluster time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(tokio::time::Instant);

impl Instant {
    /// Reads tokio's monotonic clock, which tests can pause.
    pub fn now() -> Instant {
        Instant(tokio::time::Instant::now())
    }

    /// The cluster time that has passed since this moment.
    pub fn elapsed(&self) -> Duration {
        from_host(self.0.elapsed())
    }

    /// The cluster time from `earlier` to this moment, or zero if `earlier` is later.
    pub fn saturating_duration_since(&self, earlier: Instant) -> Duration {
        from_host(self.0.saturating_duration_since(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;
    fn add(self, duration: Duration) -> Instant {
        Instant(self.0 + to_host(duration))
    }
}

/// Sleeps for a fixed time, such as the duration of a fault. To wait for a condition, use `wait::until`.
pub fn sleep(duration: Duration) -> Sleep {
    tokio::time::sleep(to_host(duration))
}

/// Like [`sleep`], but ends at a fixed moment.
pub fn sleep_until(deadline: Instant) -> Sleep {
    tokio::time::sleep_until(deadline.0)
}

/// Cancels `future` and yields an error if it takes longer than `duration` in cluster time.
pub fn timeout<F: IntoFuture>(duration: Duration, future: F) -> Timeout<F::IntoFuture> {
    tokio::time::timeout(to_host(duration), future)
}

/// Like [`timeout`], but with a deadline that several calls can share.
pub fn timeout_at<F: IntoFuture>(deadline: Instant, future: F) -> Timeout<F::IntoFuture> {
    tokio::time::timeout_at(deadline.0, future)
}

/// Ticks at once, and then after each `period`.
pub fn interval(period: Duration) -> Interval {
    interval_at(Instant::now(), period)
}

/// Ticks at `start`, and then after each `period`.
pub fn interval_at(start: Instant, period: Duration) -> Interval {
    tokio::time::interval_at(start.0, to_host(period))
}
