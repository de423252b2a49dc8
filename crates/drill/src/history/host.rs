//! How much time the host has taken from a run. That time can excuse a limit, but only as far as it explains the excess.

use schemars::JsonSchema;
use serde::Deserialize;
use serde::Serialize;
use ktcw_fault::model::clock::Gap;
use std::time::Duration;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostHistory {
    /// When ktcw-vm itself was paused, because the host was busy or suspended.
    pub stalls: Vec<Gap>,
    /// When more threads wanted to run than the host has processors. In order, and outside of `stalls`.
    pub overload: Vec<Overload>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Overload {
    pub time: Gap,
    /// The share of that time in which a thread that wanted to run had to wait, 1 to 100.
    pub waiting_percent: u8,
}

impl HostHistory {
    /// By how much the host can have delayed work that was going on throughout `period`.
    pub fn delay(&self, period: Gap) -> Duration {
        let first = self.overload.partition_point(|overload| overload.time.to <= period.from);
        let within = self.overload[first..].iter().take_while(|overload| overload.time.from < period.to);
        let waiting = within.map(|overload| overlap(period, &[overload.time]) * u32::from(overload.waiting_percent) / 100);
        overlap(period, &self.stalls) + waiting.sum::<Duration>()
    }

    /// Whether the host took more than half of `period`. That explains a timeout, even a generous one.
    pub fn was_starved(&self, period: Gap) -> bool {
        self.delay(period) * 2 > period.length()
    }
}

/// How much of `gap` is covered by `others`, which must not overlap each other.
pub fn overlap(gap: Gap, others: &[Gap]) -> Duration {
    others.iter().map(|other| other.to.min(gap.to).since(other.from.max(gap.from))).sum()
}
