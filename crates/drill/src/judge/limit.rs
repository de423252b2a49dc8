//! A time limit of a drill as it applies to one run.

use crate::model::clock::human;
use crate::model::record::Record;
use crate::model::time_bounds::{Bound, Timing};
use ktcw_model::event::Verdict;
use std::time::Duration;

/// A drill's time limit, evaluated with the timers and the latency of one run.
pub struct Limit {
    bound: Bound,
    /// The limit. Its latency is capped at a tenth of the election timeout, so that a slow cluster does not relax its own limits.
    pub limit: Duration,
    /// The limit with the latency that writes really had before the fault.
    uncapped: Duration,
    p99: Duration,
}

impl Limit {
    pub fn of(bound: &Bound, record: &Record) -> Limit {
        let timing = &record.environment.timing;
        let p99 = record.baseline.p99;
        let latency_ms = timing.latency_ms.max(u64::try_from(p99.as_millis()).unwrap_or(u64::MAX));
        Limit { bound: bound.clone(), limit: bound.of(timing), uncapped: bound.of(&Timing { latency_ms, ..timing.clone() }), p99 }
    }

    /// Compares a measured time with the limit. Between the capped and the uncapped limit the verdict is `Unknown`: the delay may
    /// be caused by the host or by the cluster.
    pub fn judge(&self, seen: Duration) -> (Verdict, String) {
        if seen <= self.limit {
            (Verdict::Pass, human(seen))
        } else if seen > self.uncapped {
            (Verdict::Fail, human(seen))
        } else {
            let (uncapped, p99) = (human(self.uncapped), human(self.p99));
            (
                Verdict::Unknown,
                format!(
                    "{}, but writes took {p99} even before the fault, which explains up to {uncapped}: {TOO_SLOW}",
                    human(seen)
                ),
            )
        }
    }

    /// The limit as text, for example `≤ 3.10 s (3 election + 10 latency)`.
    pub fn expected(&self) -> Option<String> {
        let limit = human(self.limit);
        // Do not repeat a limit that does not depend on timers.

        Some(if self.bound.is_fixed() { format!("≤ {limit}") } else { format!("≤ {limit} ({})", self.bound) })
    }
}

/// Ends the message of every check that is `unknown` because of a slow host.
pub const TOO_SLOW: &str = "this host is too slow to judge the cluster";

/// Is in the message of every check that is `unknown` because the host stalled.
pub const STALLED: &str = "ktcw-vm itself was paused";
