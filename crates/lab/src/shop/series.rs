//! A series of attempts that may go on for weeks. It keeps exact totals, but only as many of the attempts as a timeline can show.

use ktcw_fault::model::clock::{At, Clock};
use ktcw_judge::history::attempts::{Attempt, Tally};
use ktcw_judge::history::failure::Failure;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::Duration;

/// How far back every attempt is kept.
pub(crate) const RECENT: Duration = Duration::from_secs(60);
/// A timeline is narrower than this many pixels.
const MAX_TURNS: usize = 1000;

/// The cluster time of a lab. It stands still between two stopwatches, such as while the cluster is off.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stopwatch {
    start: At,
    clock: Clock,
}

impl Stopwatch {
    pub(crate) fn continuing(start: At) -> Stopwatch {
        Stopwatch { start, clock: Clock::start() }
    }

    pub(crate) fn now(&self) -> At {
        self.start.plus(self.clock.now().since(At::ZERO))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series {
    pub tally: Tally,
    /// The time from each failed attempt to the next attempt. So a minute in which half of them fail counts as 30 seconds.
    pub outage: Duration,
    /// The attempts that have ended otherwise than the one before.
    turns: Vec<Attempt>,
    recent: VecDeque<Attempt>,
}

impl Series {
    /// Adds an attempt that was sent after all others.
    pub(crate) fn record(&mut self, attempt: Attempt) {
        let last = self.recent.back();
        if let Some(failed) = last.filter(|last| !last.is_ok()) {
            self.outage += attempt.sent.since(failed.sent);
        }
        let is_turn = last.is_none_or(|last| last.is_ok() != attempt.is_ok());
        let alone = Tally::of(&[&attempt]);
        self.tally = self.tally.plus(if is_turn { alone } else { Tally { episodes: 0, ..alone } });
        if is_turn {
            self.turns.push(attempt.clone());
            self.forget_shortest_phase();
        }
        self.recent.retain(|earlier| attempt.sent.since(earlier.sent) < RECENT);
        self.recent.push_back(attempt);
    }

    /// Drops the two turns around the phase that a timeline would miss least.
    fn forget_shortest_phase(&mut self) {
        if self.turns.len() <= MAX_TURNS {
            return;
        }
        let length = |index: &usize| self.turns[index + 1].sent.since(self.turns[*index].sent);
        if let Some(shortest) = (1..self.turns.len() - 1).min_by_key(length) {
            self.turns.drain(shortest..shortest + 2);
        }
    }

    pub(crate) fn last(&self) -> Option<&Attempt> {
        self.recent.back()
    }

    /// The attempts of the last minute.
    pub(crate) fn recent(&self) -> Vec<&Attempt> {
        self.recent.iter().collect()
    }

    /// Whether all attempts have succeeded for at least this long.
    pub(crate) fn has_worked_for(&self, time: Duration) -> bool {
        let turn_and_last = self.turns.last().zip(self.last());
        turn_and_last.is_some_and(|(turn, last)| last.is_ok() && last.sent.since(turn.sent) >= time)
    }

    /// The failure with which the last outage began.
    pub(crate) fn last_failure(&self) -> Option<&Failure> {
        self.turns.iter().rev().find_map(|turn| turn.failure.as_ref())
    }

    /// The attempts from which a timeline draws the whole series.
    pub(crate) fn outline(&self) -> Vec<Attempt> {
        let mut outline = self.turns.clone();
        outline.extend(self.last().filter(|last| self.turns.last() != Some(last)).cloned());
        outline
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const INTERVAL: Duration = Duration::from_millis(500);

    fn attempt(index: usize, is_ok: bool) -> Attempt {
        let sent = At::after(INTERVAL * u32::try_from(index).expect("small"));
        Attempt { sent, ended: sent.plus(INTERVAL / 10), failure: (!is_ok).then(|| Failure::application("HTTP 503")) }
    }

    /// Two attempts per second with these results.
    pub(crate) fn series(results: impl IntoIterator<Item = bool>) -> Series {
        let mut series = Series::default();
        results.into_iter().enumerate().for_each(|(index, is_ok)| series.record(attempt(index, is_ok)));
        series
    }

    #[test]
    fn a_shop_has_recovered_only_after_a_time_without_any_failure() {
        let after_outage = |successes| series([vec![false; 9], vec![true; successes]].concat());
        assert!(after_outage(21).has_worked_for(Duration::from_secs(10)));
        assert!(!after_outage(20).has_worked_for(Duration::from_secs(10)));
        assert!(!series((0..200).map(|index| index % 10 != 0)).has_worked_for(Duration::from_secs(10)));
        assert!(!series([false; 99]).has_worked_for(Duration::from_secs(10)));
    }

    #[test]
    fn endless_flapping_needs_bounded_space_and_keeps_the_long_outage() {
        let long = series((0..8000).map(|index| !(100..400).contains(&index) && index % 2 == 0));
        assert!(long.turns.len() <= MAX_TURNS && long.recent.len() <= 120);
        let outline = long.outline();
        assert!(outline.windows(2).any(|pair| !pair[0].is_ok() && pair[1].sent.since(pair[0].sent) >= INTERVAL * 300));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_totals_are_those_that_the_judge_finds_in_the_whole_history(mut results in prop::collection::vec(any::<bool>(), 0..400)) {
            results.push(true);
            let all: Vec<Attempt> = results.iter().enumerate().map(|(index, is_ok)| attempt(index, *is_ok)).collect();
            let kept = series(results);
            prop_assert_eq!(kept.tally, Tally::of(&all.iter().collect::<Vec<_>>()));
            prop_assert_eq!(kept.outage, INTERVAL * u32::try_from(kept.tally.failures).expect("small"));
        }
    }
}
