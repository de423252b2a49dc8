//! Time dilation: the clocks of emulated VMs run N times slower, so the guests see a CPU that is N times faster.
//! See Gupta et al., "To Infinity and Beyond: Time-Warped Network Emulation", NSDI 2006, and docs/without-kvm.md.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// Seconds of host time for each second of cluster time, 1 to `Dilation::MAX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(try_from = "u64")]
pub struct Dilation(u8);

impl Dilation {
    /// Cluster time is host time, as with KVM.
    pub const NONE: Dilation = Dilation(1);
    /// The slowest clock that a cluster can have.
    pub const MAX: Dilation = Dilation(32);

    /// Seconds of host time for each second of cluster time.
    pub const fn factor(self) -> u32 {
        self.0 as u32
    }

    /// Whether the clocks of the VMs run at the speed of the host's.
    pub fn is_none(&self) -> bool {
        *self == Dilation::NONE
    }

    /// The real time that passes on the host while `cluster_time` passes in a VM.
    pub fn to_host(self, cluster_time: Duration) -> Duration {
        cluster_time.saturating_mul(self.factor())
    }

    pub(crate) fn to_cluster(self, host_time: Duration) -> Duration {
        host_time / self.factor()
    }

    /// Like `to_cluster`, for the seconds between two readings of a wall clock, which may be negative.
    pub fn to_cluster_s(self, host_s: f64) -> f64 {
        host_s / f64::from(self.0)
    }

    /// The smallest of a few round factors that is at least `needed`, or `MAX`. Few factors mean few memory images, but
    /// every drill waits for what is rounded up.
    pub fn at_least(needed: f64) -> Dilation {
        const FACTORS: [u8; 12] = [2, 3, 4, 5, 6, 8, 10, 12, 14, 16, 20, 24];
        FACTORS.into_iter().find(|factor| f64::from(*factor) >= needed).map_or(Dilation::MAX, Dilation)
    }

    /// A dilated guest's wall clock keeps up with the host's in steps of this many seconds (`images/clock`). 0 without dilation.
    pub fn wall_clock_step_s(self) -> f64 {
        if self.is_none() { 0.0 } else { 1.0 }
    }

    /// Seconds by which a correct wall clock may differ from the host's because of these steps: one step when the clock was set, and
    /// one when it is read.
    pub fn wall_clock_error_s(self) -> f64 {
        2.0 * self.wall_clock_step_s()
    }
}

impl Default for Dilation {
    fn default() -> Dilation {
        Dilation::NONE
    }
}

/// The error for a factor of 0 or above [`Dilation::MAX`].
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a time dilation of {0} is out of range; accepted: 1 to {max}", max = Dilation::MAX)]
pub struct InvalidFactor(u64);

impl TryFrom<u64> for Dilation {
    type Error = InvalidFactor;
    fn try_from(factor: u64) -> Result<Dilation, InvalidFactor> {
        let valid = u8::try_from(factor).ok().filter(|factor| (1..=Dilation::MAX.0).contains(factor));
        valid.map(Dilation).ok_or(InvalidFactor(factor))
    }
}

impl fmt::Display for Dilation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_factor_must_be_in_range() {
        let read = |text| serde_json::from_str::<Dilation>(text).ok();
        assert_eq!(["1", "32"].map(read), [Some(Dilation::NONE), Some(Dilation::MAX)]);
        assert_eq!(["0", "33", "257", "-1", "1.5"].map(read), [None; 5]);
    }

    #[test]
    fn factors_are_rounded_up() {
        let needed = [0.1, 4.0, 4.1, 16.5, 25.0, f64::INFINITY, f64::NAN];
        assert_eq!(needed.map(|needed| Dilation::at_least(needed).factor()), [2, 4, 5, 20, 32, 32, 32]);
    }
}
