//! How much time the host has taken from a run. That time can excuse a limit, but only as far as it explains the excess.

use ktcw_fault::model::clock::Gap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The words after an outage that the host can explain.
pub const ON_A_BUSY_HOST: &str = "on a busy host";
/// A shorter delay is within what two runs differ by anyway.
const NOTABLE_DELAY: Duration = Duration::from_secs(1);

/// When the host was too busy to give a run its full speed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostHistory {
    /// When ktcw-vm itself was paused, because the host was busy or suspended.
    pub stalls: Vec<Gap>,
    /// When more threads wanted to run than the host has processors. In order, and outside of `stalls`.
    pub overload: Vec<Overload>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Overload {
    pub time: Gap,
    /// The share of that time in which a thread that wanted to run had to wait, 1 to 100.
    pub waiting_percent: u8,
    /// The part of `waiting_percent` that the cluster's own workers have caused. A livelock in the application looks like that.
    pub workers_percent: u8,
}

impl HostHistory {
    /// The longest time by which the host can have delayed work that was going on throughout `period`.
    pub fn delay(&self, period: Gap) -> Duration {
        self.sum(period, |overload| overload.waiting_percent)
    }

    /// The part of `delay` that the application cannot have caused. Only this part can excuse an application that never recovers.
    pub fn foreign_delay(&self, period: Gap) -> Duration {
        self.sum(period, |overload| overload.waiting_percent.saturating_sub(overload.workers_percent))
    }

    /// How much of an outage other work on the host can explain. Returns `None` unless that is at least a quarter. The workers do not
    /// count, because a boot keeps them busy on any host.
    pub(crate) fn explained_part(&self, outage: Gap) -> Option<Duration> {
        Some(self.foreign_delay(outage)).filter(|delay| *delay >= NOTABLE_DELAY.max(outage.length() / 4))
    }

    /// Adds up the stalls in `period`, and the given percentage of each overload in it.
    fn sum(&self, period: Gap, percent: fn(&Overload) -> u8) -> Duration {
        let first = self.overload.partition_point(|overload| overload.time.to <= period.from);
        let within = self.overload[first..].iter().take_while(|overload| overload.time.from < period.to);
        let waiting = within.map(|overload| overlap(period, &[overload.time]) * u32::from(percent(overload)) / 100);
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

/// Returns the same times in order, and without overlaps.
pub(crate) fn merged(mut periods: Vec<Gap>) -> Vec<Gap> {
    periods.sort_by_key(|period| period.from);
    periods.dedup_by(|next, period| {
        let is_part = next.from <= period.to;
        if is_part {
            period.to = period.to.max(next.to);
        }
        is_part
    });
    periods
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_fault::model::clock::At;

    #[test]
    fn only_the_parts_of_stalls_and_overload_inside_a_period_delay_it() {
        let ms = |from: u64, to: u64| Gap { from: At(from * 1000), to: At(to * 1000) };
        let overload = [(ms(0, 50), 90), (ms(500, 900), 50)].map(|(time, waiting_percent)| Overload {
            time,
            waiting_percent,
            workers_percent: 25,
        });
        let host = HostHistory { stalls: vec![ms(50, 250), ms(300, 400)], overload: overload.to_vec() };
        assert_eq!(host.delay(ms(100, 700)), Duration::from_millis(150 + 100 + 100));
        assert_eq!(host.foreign_delay(ms(100, 700)), Duration::from_millis(150 + 100 + 50));
        assert_eq!(host.delay(ms(250, 300)), Duration::ZERO);
        assert!(host.was_starved(ms(100, 700)) && !host.was_starved(ms(400, 1000)));
    }

    #[test]
    fn only_a_large_and_foreign_overload_during_an_outage_explains_it() {
        let seconds = |from: u64, to: u64| Gap { from: At(from * 1_000_000), to: At(to * 1_000_000) };
        let explained = |outage, waiting_percent, workers_percent| {
            let overload = vec![Overload { time: seconds(0, 100), waiting_percent, workers_percent }];
            HostHistory { stalls: Vec::new(), overload }.explained_part(outage).map(|delay| delay.as_secs())
        };
        assert_eq!(explained(seconds(0, 112), 70, 10), Some(60));
        assert_eq!(explained(seconds(0, 52), 60, 45), None, "the workers boot");
        assert_eq!(explained(seconds(95, 147), 70, 10), None, "the overload is over");
        assert_eq!(explained(seconds(0, 1), 70, 10), None, "a slow attempt");
    }
}
