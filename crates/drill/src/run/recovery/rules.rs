//! The rules by which a run decides that the application works again. Each is a function of the history so far.
//!
//! A series is the attempts of one probe, or the writes of one client. These rules only end waits; `check` decides the verdict.

use ktcw_fault::model::clock::{At, Gap};
use ktcw_judge::file::application::SeriesLimits;
use ktcw_judge::history::application::ApplicationHistory;
use ktcw_judge::history::attempts::{STEADY, Tally, is_conclusive, is_steady, is_worse};
use ktcw_judge::history::record::Record;
use std::time::Duration;

/// How far the rules look back at attempts. That is long enough for a few attempts that time out.
const RECENT_ATTEMPTS: Duration = STEADY.saturating_mul(5);

/// Returns the last `length` before `now`, without the time before `earliest`.
fn recently(length: Duration, earliest: At, now: At) -> Gap {
    Gap::since(earliest.max(now.minus(length)))
}

/// Whether every series has made enough attempts in `period` to be judged.
pub(super) fn has_enough_attempts(history: &ApplicationHistory, series: &[SeriesLimits], period: Gap) -> bool {
    series.iter().enumerate().all(|(index, limits)| is_conclusive(&history.usable(index, period), limits.min_attempts))
}

/// The rules for the recovery after the last fault of a run.
pub(super) struct FinalRecovery<'a> {
    record: &'a Record,
    /// When the last fault ended. Nothing before that counts.
    pub faults_ended: At,
    /// How often each series fails without a fault.
    usual: Vec<Tally>,
}

impl<'a> FinalRecovery<'a> {
    pub(super) fn new(record: &'a Record, history: &ApplicationHistory, series_count: usize) -> FinalRecovery<'a> {
        let usual = (0..series_count).map(|series| history.usual(series, record.first_fault())).collect();
        FinalRecovery { record, faults_ended: record.faults_ended(), usual }
    }

    /// Whether the recent attempts of every series have lasted for a while, and end as well as they usually do.
    pub(super) fn probes_are_steady(&self, history: &ApplicationHistory, now: At) -> bool {
        let period = recently(RECENT_ATTEMPTS, self.faults_ended, now);
        self.usual.iter().enumerate().all(|(series, usual)| is_steady(&history.usable(series, period), *usual))
    }

    /// Whether some series has no recent success at all.
    pub(super) fn has_dead_series(&self, history: &ApplicationHistory, now: At) -> bool {
        let period = recently(RECENT_ATTEMPTS, self.faults_ended, now);
        (0..self.usual.len()).any(|series| !history.usable(series, period).iter().any(|attempt| attempt.is_ok()))
    }

    /// Whether the pods have had no problem and no restart in the last `STEADY` that the API has shown, all of it after the
    /// faults.
    pub(super) fn pods_are_steady(&self, history: &ApplicationHistory) -> bool {
        let Some(last_frame_at) = history.last_frame_at else { return false };
        let period = Gap::since(last_frame_at.minus(STEADY));
        let pods = self.record.pod_history(&history.frames);
        period.from >= self.faults_ended && pods.problems(period).is_empty() && pods.restarted(period).is_empty()
    }

    /// Whether no replica is still terminating.
    pub(super) fn old_pods_have_left(&self, history: &ApplicationHistory) -> bool {
        !self.record.pod_history(&history.frames).has_terminating_replica()
    }
}

/// Whether a series has made an attempt since `start`, and the latest one has succeeded.
pub(super) fn passes_since(history: &ApplicationHistory, series: usize, start: At) -> bool {
    history.usable(series, Gap::since(start)).last().is_some_and(|attempt| attempt.is_ok())
}

/// Whether the API has shown the pods since the repair of the last step in `record`, and they have no problem now.
pub(super) fn has_its_pods(history: &ApplicationHistory, record: &Record, now: At) -> bool {
    let repaired = record.steps.last().and_then(|step| step.repaired);
    history.last_frame_at >= repaired && record.pod_history(&history.frames).problems(Gap::since(now)).is_empty()
}

/// The rules for the pause between two rounds, in which the client writes. The application must work throughout that pause, or
/// settle afterwards. Otherwise the next fault would hide that it hangs, fails often or crashes.
pub(super) struct WritingPause<'a> {
    /// The record with the steps so far.
    pub record: &'a Record,
    pub began: At,
    pub ended: At,
}

impl WritingPause<'_> {
    /// Whether a series has passed after the pause, and its failures since the start of the pause are none, mere chance, or over.
    pub(super) fn keeps_working(&self, history: &ApplicationHistory, series: usize, now: At) -> bool {
        if !passes_since(history, series, self.ended) {
            return false;
        }
        let attempts = history.usable(series, Gap::since(self.began));
        if attempts.iter().all(|attempt| attempt.is_ok()) {
            return true;
        }
        let usual = history.usual(series, self.record.first_fault());
        // It takes some time to tell failures from chance.
        let is_chance = now.since(self.began) >= STEADY && !is_worse(&attempts, usual);
        is_chance || is_steady(&history.usable(series, recently(RECENT_ATTEMPTS, self.began, now)), usual)
    }

    /// Whether the pods have no problem, and none has restarted recently.
    pub(super) fn keeps_its_pods(&self, history: &ApplicationHistory, now: At) -> bool {
        has_its_pods(history, self.record, now)
            && self.record.pod_history(&history.frames).restarted(recently(STEADY, self.began, now)).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_judge::history::attempts::Attempt;
    use ktcw_judge::history::failure::Failure;

    fn tenths(count: u64) -> At {
        At(count * 100_000)
    }

    /// Applies the rule at `now` to a series with one attempt in each tenth of a second, for a pause from 10 s to 11 s.
    fn keeps_working(now: u64, failing: std::ops::Range<u64>) -> bool {
        let attempts = (0..now).map(|time| Attempt {
            sent: tenths(time),
            ended: tenths(time),
            failure: failing.contains(&time).then(|| Failure::application("refused")),
        });
        let history = ApplicationHistory { attempts: vec![attempts.collect()], ..ApplicationHistory::default() };
        let mut record = ktcw_judge::history::samples::leader_kill();
        record.marks.inject = Some(tenths(90));
        WritingPause { record: &record, began: tenths(100), ended: tenths(110) }.keeps_working(&history, 0, tenths(now))
    }

    #[test]
    fn the_next_round_needs_a_success_after_the_pause() {
        assert!(!keeps_working(110, 0..0));
        assert!(keeps_working(111, 0..0));
    }

    #[test]
    fn a_failure_in_the_pause_delays_the_next_round_until_it_can_be_told_from_chance() {
        assert!(!keeps_working(111, 105..106));
        assert!(keeps_working(130, 105..106));
    }
}
