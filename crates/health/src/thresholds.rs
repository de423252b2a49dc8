//! When a measurement is a warning, and when it is a failure. All commands that judge a running cluster use these.

use ktcw_clients::ssh::clock::ClockOffset;
use ktcw_model::dilation::Dilation;
use serde::Serialize;

/// The difference between a node's clock and the host's, in seconds. `up` corrects a clock that causes a warning.
pub const CLOCK_OFFSET_S: Threshold = Threshold { warn: 0.5, fail: 1.0 };
/// Available memory includes the cached code of running programs, so a node slows down long before all of it is used.
pub const NODE_MEMORY_PERCENT: Threshold = Threshold { warn: 80.0, fail: 95.0 };
pub const NODE_DISK_PERCENT: Threshold = Threshold { warn: 80.0, fail: 95.0 };
pub const ETCD_QUOTA_PERCENT: Threshold = Threshold { warn: 70.0, fail: 95.0 };
pub const HOST_MEMORY_PERCENT: Threshold = Threshold { warn: 90.0, fail: 97.0 };

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Pass,
    Warn,
    Fail,
}

impl Severity {
    pub fn of(warn: bool, fail: bool) -> Severity {
        match (warn, fail) {
            (_, true) => Severity::Fail,
            (true, _) => Severity::Warn,
            _ => Severity::Pass,
        }
    }
}

/// The smallest values that are a warning and a failure.
pub struct Threshold {
    pub warn: f64,
    pub fail: f64,
}

impl Threshold {
    pub fn judge(&self, value: f64) -> Severity {
        Severity::of(value >= self.warn, value >= self.fail)
    }

    /// Judges `used` as a percentage of `total`. A total of 0 is full.
    pub fn judge_share(&self, used: u64, total: u64) -> Severity {
        self.judge(percent(used, total) as f64)
    }
}

/// Percentage, rounded down; 100 if `all` is 0.
pub fn percent(used: u64, all: u64) -> u64 {
    used.saturating_mul(100).checked_div(all).unwrap_or(100)
}

/// Judges only the part of the offset that no error of the measurement explains.
pub fn clock(offset: &ClockOffset, dilation: Dilation) -> Severity {
    CLOCK_OFFSET_S.judge(offset.ahead_s.abs() - offset.uncertain_s - dilation.wall_clock_error_s())
}
