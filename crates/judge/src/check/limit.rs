//! A time limit of a drill as it applies to one run. The host can excuse an excess, but only by the time that it has really taken.

use crate::check::excuse::{Excuse, OVERLOADED, SLOW_BOOT};
use crate::check::result::{Check, Question};
use crate::history::host::overlap;
use crate::history::record::Record;
use ktcw_fault::model::clock::{Gap, human};
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use ktcw_model::event::Verdict;
use std::time::Duration;

/// A drill's time limit, evaluated with the timers and the latency of one run.
pub(crate) struct Limit<'a> {
    record: &'a Record,
    bound: DurationExpr,
    /// The limit. Its latency is capped at a tenth of the election timeout, so that a slow cluster does not relax its own limits.
    pub limit: Duration,
    /// The limit with the latency that writes really had before the fault.
    uncapped: Duration,
    /// The periods in which the measurement itself was interrupted.
    disconnected: &'a [Gap],
    /// The periods in which an emulated node was still booting, although it would have been up with KVM.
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

    /// Checks that none of the periods is too long. If there is no period, the event that would end it never happened.
    pub(crate) fn check(&self, question: &Question, periods: &[Gap]) -> Check {
        let Some(longest) = periods.iter().max_by_key(|period| period.length()) else {
            return question.fail("it never happened").expecting(self.expected());
        };
        let too_long = periods.iter().filter(|period| period.length() > self.limit);
        let unexplained = too_long.map(|period| self.unexplained(*period)).max();
        self.compare(question, &[*longest], unexplained.unwrap_or_default())
    }

    /// Checks that the periods together are not too long.
    pub(crate) fn check_sum(&self, question: &Question, periods: &[Gap]) -> Check {
        self.compare(question, periods, total(periods, |period| self.unexplained(period)))
    }

    /// The length of a period without the time that the host, a slow boot or our connection can have taken.
    fn unexplained(&self, period: Gap) -> Duration {
        let delay = self.record.host.delay(period).max(overlap(period, &self.slow_boots));
        period.length().saturating_sub(delay + overlap(period, self.disconnected))
    }

    /// Compares the total length of the periods with the limit. `unexplained` is the time for which there is no excuse.
    fn compare(&self, question: &Question, periods: &[Gap], unexplained: Duration) -> Check {
        let length = total(periods, Gap::length);
        let midpoint = periods.first().map(|period| period.from.plus(period.length() / 2));
        let round = midpoint.map(|moment| self.record.in_round(moment)).unwrap_or_default();
        let check = question.pass_if(length <= self.limit, human(length) + &round).expecting(self.expected());
        Check { too_slow: check.verdict == Verdict::Fail, ..check }.unless_explained(self.excuse(periods, unexplained))
    }

    /// Names the main reason why the periods are too long. Returns `None` if they would be too long even without all such reasons.
    fn excuse(&self, periods: &[Gap], unexplained: Duration) -> Option<Excuse> {
        if total(periods, Gap::length) <= self.uncapped {
            let p99 = human(self.record.baseline.p99);
            let uncapped = human(self.uncapped);
            return Some(Excuse::slow_host(format!("writes took {p99} even before the fault, which explains up to {uncapped}")));
        }
        if unexplained > self.uncapped {
            return None;
        }
        let host = &self.record.host;
        let booting = total(periods, |period| overlap(period, &self.slow_boots));
        let disconnected = total(periods, |period| overlap(period, self.disconnected));
        let stalled = total(periods, |period| overlap(period, &host.stalls));
        let delay = total(periods, |period| host.delay(period));
        Some(if booting > delay.max(disconnected) {
            Excuse::slow_host(format!("{SLOW_BOOT}, which explains up to {} of it", human(booting)))
        } else if disconnected > delay {
            Excuse::disconnected_for(format!("{} of it", human(disconnected)))
        } else if stalled * 2 > delay {
            Excuse::stalled(format!("for {} of it", human(stalled)))
        } else {
            Excuse::slow_host(format!("{OVERLOADED}, which explains up to {} of it", human(delay)))
        })
    }

    /// The limit as text, for example `≤ 3.10 s (3 election + 10 latency)`.
    pub(crate) fn expected(&self) -> String {
        let limit = human(self.limit);
        // Do not repeat a limit that does not depend on timers.
        if self.bound.is_fixed() { format!("≤ {limit}") } else { format!("≤ {limit} ({})", self.bound) }
    }
}

/// Adds up a part of each period.
fn total(periods: &[Gap], part: impl Fn(Gap) -> Duration) -> Duration {
    periods.iter().copied().map(part).sum()
}
