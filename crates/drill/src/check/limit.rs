//! A time limit of a drill as it applies to one run. The host can excuse an excess, but only by the time that it has really taken.

use crate::check::id::CheckId;
use crate::check::result::Check;
use crate::history::host::overlap;
use crate::history::record::Record;
use ktcw_fault::model::clock::{Gap, human};
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_model::event::Verdict;
use std::time::Duration;

/// Ends the message of every check that is `unknown` because of a slow host.
pub(crate) const TOO_SLOW: &str = "this host is too slow to judge the cluster";

/// Is in the message of every check that is `unknown` because the host stalled.
pub const STALLED: &str = "ktcw-vm itself was paused";
/// Is in the message of every check that is `unknown` because the host had too few processors.
pub const OVERLOADED: &str = "the host was overloaded";
/// Is in the message of every check that is `unknown` because a node needed longer than with KVM.
pub(super) const SLOW_BOOT: &str = "an emulated node booted slowly";
/// Is in the message of every check that is `unknown` because probes and the client could not get into the cluster.
pub(crate) const DISCONNECTED: &str = "ktcw-vm's own connection to the cluster was down";

/// A drill's time limit, evaluated with the timers and the latency of one run.
pub(crate) struct Limit<'a> {
    record: &'a Record,
    bound: DurationExpr,
    /// The limit. Its latency is capped at a tenth of the election timeout, so that a slow cluster does not relax its own limits.
    pub limit: Duration,
    /// The limit with the latency that writes really had before the fault.
    uncapped: Duration,
    /// When the measurement itself was interrupted.
    disconnected: &'a [Gap],
    slow_boots: Vec<Gap>,
}

impl<'a> Limit<'a> {
    pub(crate) fn of(bound: &DurationExpr, record: &'a Record) -> Limit<'a> {
        let timing = &record.environment.timing;
        let latency_ms = timing.latency_ms.max(u64::try_from(record.baseline.p99.as_millis()).unwrap_or(u64::MAX));
        let uncapped = bound.of(&Timing { latency_ms, ..timing.clone() });
        let slow_boots = record.application.as_ref().map(|history| record.slow_boots(&history.frames)).unwrap_or_default();
        Limit { record, bound: bound.clone(), limit: bound.of(timing), uncapped, disconnected: &[], slow_boots }
    }

    pub(crate) fn disconnected_during(self, disconnected: &'a [Gap]) -> Limit<'a> {
        Limit { disconnected, ..self }
    }

    /// Checks that none of the periods is too long. Without any, what they measure never happened.
    pub(crate) fn check(&self, id: CheckId, title: &str, periods: &[Gap]) -> Check {
        let Some(longest) = periods.iter().max_by_key(|period| period.length()) else {
            return Check { expected: self.expected(), ..Check::new(id, title, Verdict::Fail, "it never happened") };
        };
        let unexplained =
            periods.iter().filter(|period| period.length() > self.limit).map(|period| self.unexplained(*period)).max();
        self.compare(id, title, &[*longest], unexplained.unwrap_or_default())
    }

    /// Checks that the periods together are not too long.
    pub(crate) fn check_sum(&self, id: CheckId, title: &str, periods: &[Gap]) -> Check {
        self.compare(id, title, periods, periods.iter().map(|period| self.unexplained(*period)).sum())
    }

    fn unexplained(&self, period: Gap) -> Duration {
        let delay = self.record.host.delay(period).max(overlap(period, &self.slow_boots));
        period.length().saturating_sub(delay + overlap(period, self.disconnected))
    }

    fn compare(&self, id: CheckId, title: &str, periods: &[Gap], unexplained: Duration) -> Check {
        let total = |part: &dyn Fn(Gap) -> Duration| periods.iter().map(|period| part(*period)).sum::<Duration>();
        let (seen, host) = (total(&Gap::length), &self.record.host);
        let (disconnected, stalled) =
            (total(&|time| overlap(time, self.disconnected)), total(&|time| overlap(time, &host.stalls)));
        let (delay, booting) = (total(&|time| host.delay(time)), total(&|time| overlap(time, &self.slow_boots)));
        let explanation = if seen <= self.uncapped {
            let (p99, uncapped) = (human(self.record.baseline.p99), human(self.uncapped));
            Some(format!("writes took {p99} even before the fault, which explains up to {uncapped}: {TOO_SLOW}"))
        } else if unexplained > self.uncapped {
            None
        } else if booting > delay.max(disconnected) {
            Some(format!("{SLOW_BOOT}, which explains up to {} of it: {TOO_SLOW}", human(booting)))
        } else if disconnected > delay {
            Some(format!("{DISCONNECTED} for {} of it", human(disconnected)))
        } else if stalled * 2 > delay {
            Some(format!("{STALLED} for {} of it: this host is too busy or was suspended", human(stalled)))
        } else {
            Some(format!("{OVERLOADED}, which explains up to {} of it: {TOO_SLOW}", human(delay)))
        };
        let verdict = if seen <= self.limit { Verdict::Pass } else { Verdict::Fail };
        let round = periods.first().map(|period| self.record.in_round(period.from.plus(period.length() / 2))).unwrap_or_default();
        let check = Check::new(id, title, verdict, human(seen) + &round);
        Check { expected: self.expected(), too_slow: verdict == Verdict::Fail, ..check }.unless_explained(explanation)
    }

    /// The limit as text, for example `≤ 3.10 s (3 election + 10 latency)`.
    pub(crate) fn expected(&self) -> Option<String> {
        let limit = human(self.limit);
        // Do not repeat a limit that does not depend on timers.

        Some(if self.bound.is_fixed() { format!("≤ {limit}") } else { format!("≤ {limit} ({})", self.bound) })
    }
}
