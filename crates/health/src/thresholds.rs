//! When a measurement is a warning, and when it is a failure. All commands that judge a running cluster use these.

use ktcw_adapters::ssh::clock::ClockOffset;
use ktcw_model::dilation::Dilation;
use serde::Serialize;

/// The difference between a node's clock and the host's, in seconds. `up` corrects a clock that causes a warning.
pub(crate) const CLOCK_OFFSET_S: Threshold = Threshold { warn: 0.5, fail: 1.0 };
/// Available memory includes the cached code of running programs, so a node slows down long before all of it is used.
pub const NODE_MEMORY_PERCENT: Threshold = Threshold { warn: 80.0, fail: 95.0 };
/// The used share of a file system on a node.
pub const NODE_DISK_PERCENT: Threshold = Threshold { warn: 80.0, fail: 95.0 };
/// The size of etcd's database as a share of its quota. Above the quota, etcd raises an alarm and accepts only reads and deletions.
pub const ETCD_QUOTA_PERCENT: Threshold = Threshold { warn: 70.0, fail: 95.0 };
/// The share of the host's memory that is not available to new programs.
pub const HOST_MEMORY_PERCENT: Threshold = Threshold { warn: 90.0, fail: 97.0 };

/// How serious a measurement is. Ordered from best to worst, so `max` gives the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Nothing needs to be done.
    Pass,
    /// It needs attention, but does not count as a failure.
    Warn,
    /// It is broken, or about to break.
    Fail,
}

impl Severity {
    /// Returns `Warn` if the condition holds, and `Pass` otherwise.
    pub fn warn_if(condition: bool) -> Severity {
        if condition { Severity::Warn } else { Severity::Pass }
    }

    /// Returns `Fail` if the condition holds, and `Pass` otherwise.
    pub fn fail_if(condition: bool) -> Severity {
        if condition { Severity::Fail } else { Severity::Pass }
    }
}

/// The smallest values that are a warning and a failure.
pub struct Threshold {
    pub(crate) warn: f64,
    pub(crate) fail: f64,
}

impl Threshold {
    pub(crate) fn judge(&self, value: f64) -> Severity {
        Severity::warn_if(value >= self.warn).max(Severity::fail_if(value >= self.fail))
    }

    /// Judges `used` as a percentage of `total`. A total of 0 is full.
    pub fn judge_share(&self, used: u64, total: u64) -> Severity {
        self.judge(percent(used, total) as f64)
    }
}

/// Returns `used` as a percentage of `all`, rounded down. The result is 100 if `all` is 0.
pub fn percent(used: u64, all: u64) -> u64 {
    used.saturating_mul(100).checked_div(all).unwrap_or(100)
}

/// Judges only the part of the offset that no error of the measurement explains.
pub fn clock(offset: &ClockOffset, dilation: Dilation) -> Severity {
    CLOCK_OFFSET_S.judge(offset.ahead_s.abs() - offset.uncertain_s - dilation.wall_clock_error_s())
}
