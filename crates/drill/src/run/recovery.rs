//! Waits until the application is back, and then observes it for a fixed time.
//!
//! The observation follows in any case, and is never repeated. So waiting longer cannot turn a failure into a success.

use crate::history::application::{ApplicationHistory, Wait};
use crate::history::attempts::{STEADY, Tally, is_conclusive, is_steady, is_worse};
use crate::history::host::overlap;
use crate::history::record::Record;
use crate::run::state::RunState;
use crate::workload::application::ApplicationLoad;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::cluster_time::{describe, sleep};
use ktcw_model::plural::examples;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(500);
/// Between rounds, where each delay counts many times.
const ROUND_POLL: Duration = Duration::from_millis(100);
/// A wait is extended by the time that the host or our connection takes, up to this multiple of its limit.
const MAX_WAIT_FACTOR: u32 = 3;
/// A slow or noisy probe extends the observation, up to this multiple of its length.
const MAX_OBSERVATION_FACTOR: u32 = 6;

impl RunState<'_> {
    pub(super) async fn recover_and_observe(&self, load: &ApplicationLoad) {
        // A round may have waited in vain already.
        if !self.record.is_control && load.history().probes_wait == Wait::Skipped {
            self.await_recovery(load).await;
        }
        let length = self.drill.recovery.observe.of(&self.record.environment.timing);
        self.report_progress(&format!("observing the application for {}", self.in_real_time(length)));
        let observation = Gap { from: self.clock.now(), to: At(u64::MAX) };
        load.history().observation = Some(observation);
        sleep(length).await;
        let series = self.drill.series();
        let has_enough = |history: &ApplicationHistory| {
            // A control run compares all its attempts.
            let period = if self.record.is_control { Gap { from: At::ZERO, ..observation } } else { observation };
            series.iter().enumerate().all(|(index, limits)| is_conclusive(&history.usable(index, period), limits.min_attempts))
        };
        while !has_enough(&load.history()) && self.clock.now().since(observation.from) < length * MAX_OBSERVATION_FACTOR {
            sleep(POLL).await;
        }
        load.history().observation = Some(Gap { to: self.clock.now(), ..observation });
    }

    async fn await_recovery(&self, load: &ApplicationLoad) {
        let (timing, ended) = (&self.record.environment.timing, self.record.faults_ended());
        let usual: Vec<Tally> =
            (0..self.drill.series().len()).map(|index| load.history().usual(index, self.record.first_fault())).collect();
        // Long enough for a few attempts that time out.
        let recently = || Gap { from: ended.max(self.clock.now().minus(STEADY * 5)), to: At(u64::MAX) };
        let probes_are_steady = |history: &ApplicationHistory| {
            usual.iter().enumerate().all(|(index, usual)| is_steady(&history.usable(index, recently()), *usual))
        };
        let pods_are_steady = |history: &ApplicationHistory| {
            let Some(last_frame_at) = history.last_frame_at else { return false };
            let last = Gap { from: last_frame_at.minus(STEADY), to: At(u64::MAX) };
            let pods = self.record.pod_history(&history.frames);
            last.from >= ended && pods.problems(last).is_empty() && pods.restarted(last).is_empty()
        };

        let limit = self.drill.recovery_limit(timing);
        self.report_progress(&format!("waiting up to {} for the application", describe(limit)));
        let limit = limit + STEADY;
        let probes_wait = self.wait(load, ended, limit, probes_are_steady).await;
        load.history().probes_wait = probes_wait;
        let is_dead = |index| !load.history().usable(index, recently()).iter().any(|attempt| attempt.is_ok());
        if (0..usual.len()).any(is_dead) {
            return;
        }
        let pods_limit = self.drill.recovery.pods.of(timing);
        let now = Gap { from: self.clock.now(), to: self.clock.now() };
        let problems = self.record.pod_history(&load.history().frames).problems(now);
        if !problems.is_empty() {
            self.report_progress(&format!("waiting up to {}: {}", describe(pods_limit), examples(&problems)));
        }
        let pods_wait = self.wait(load, self.clock.now(), pods_limit + STEADY, pods_are_steady).await;
        load.history().pods_wait = pods_wait;
        if [probes_wait, pods_wait].iter().all(|wait| matches!(wait, Wait::Recovered | Wait::RecoveredLate)) {
            // An old pod may drop its connections long after its rollout is complete.
            let have_left = |history: &ApplicationHistory| !self.record.pod_history(&history.frames).has_terminating_replica();
            self.wait(load, self.clock.now(), pods_limit, have_left).await;
            // A replica that joins may disturb the others.
            let rest = ended.plus(limit).since(self.clock.now());
            self.wait(load, self.clock.now(), rest.max(STEADY * 2), probes_are_steady).await;
        }
    }

    /// Waits until the application works after a round, and lets the client write. `record`: with the steps so far.
    /// Returns false if no further round may follow. The history then says how the waits have ended.
    pub(super) async fn await_next_round(&self, load: &ApplicationLoad, record: &Record, writing: Duration) -> bool {
        let (ended, repaired) = (record.faults_ended(), record.steps.last().and_then(|step| step.repaired));
        let since = |from: At| Gap { from, to: At(u64::MAX) };
        let has_passed = |history: &ApplicationHistory, series, from| {
            history.usable(series, since(from)).last().is_some_and(|attempt| attempt.is_ok())
        };
        let has_its_pods = |history: &ApplicationHistory| {
            history.last_frame_at >= repaired && record.pod_history(&history.frames).problems(since(self.clock.now())).is_empty()
        };
        if !self.await_round(load, record, ended, |history, series| has_passed(history, series, ended), has_its_pods).await {
            return false;
        }

        // It must work throughout the writing, or settle afterwards. The next cut would hide that it hangs, fails often or crashes.
        let began = self.clock.now();
        sleep(writing).await;
        let (written, recently) = (self.clock.now(), |length| since(began.max(self.clock.now().minus(length))));
        let keeps_working = |history: &ApplicationHistory, series| {
            let (attempts, usual) = (history.usable(series, since(began)), history.usual(series, record.first_fault()));
            // It takes some time to tell failures from chance.
            let is_chance = || self.clock.now().since(began) >= STEADY && !is_worse(&attempts, usual);
            let has_settled = || is_steady(&history.usable(series, recently(STEADY * 5)), usual);
            has_passed(history, series, written) && (attempts.iter().all(|one| one.is_ok()) || is_chance() || has_settled())
        };
        let keeps_its_pods = |history: &ApplicationHistory| {
            has_its_pods(history) && record.pod_history(&history.frames).restarted(recently(STEADY)).is_empty()
        };
        self.await_round(load, record, written, keeps_working, keeps_its_pods).await && load.history().writes.failure.is_none()
    }

    /// Waits until each series of attempts works, and then for the pods. If that fails, the history says how the waits have ended.
    async fn await_round(
        &self,
        load: &ApplicationLoad,
        record: &Record,
        from: At,
        works: impl Fn(&ApplicationHistory, usize) -> bool,
        has_its_pods: impl Fn(&ApplicationHistory) -> bool,
    ) -> bool {
        let timing = &record.environment.timing;
        let (limit, pods_limit) = (self.drill.recovery_limit(timing) + STEADY, self.drill.recovery.pods.of(timing));
        // A client that has exited makes no more attempts.
        let all_work = |history: &ApplicationHistory| {
            history.writes.failure.is_some() || (0..history.attempts.len()).all(|series| works(history, series))
        };
        let probes_wait = self.wait_in(record, ROUND_POLL, load, from, limit, all_work).await;
        let pods_wait = match probes_wait {
            Wait::Recovered | Wait::RecoveredLate => {
                self.wait_in(record, ROUND_POLL, load, self.clock.now(), pods_limit, has_its_pods).await
            }
            Wait::Skipped | Wait::TimedOut | Wait::Starved => Wait::Skipped,
        };
        if pods_wait != Wait::Recovered {
            let history = &mut *load.history();
            (history.probes_wait, history.pods_wait) = (probes_wait, pods_wait);
        }
        pods_wait == Wait::Recovered
    }

    async fn wait(&self, load: &ApplicationLoad, from: At, limit: Duration, holds: impl Fn(&ApplicationHistory) -> bool) -> Wait {
        self.wait_in(&self.record, POLL, load, from, limit, holds).await
    }

    async fn wait_in(
        &self,
        record: &Record,
        poll: Duration,
        load: &ApplicationLoad,
        from: At,
        limit: Duration,
        holds: impl Fn(&ApplicationHistory) -> bool,
    ) -> Wait {
        let mut is_late = false;
        loop {
            if holds(&load.history()) {
                return if is_late { Wait::RecoveredLate } else { Wait::Recovered };
            }
            let waited = Gap { from, to: self.clock.now() };
            if waited.length() >= limit {
                let booting = overlap(waited, &record.slow_boots(&load.history().frames));
                let (host, needed) = (self.host.history(), limit + overlap(waited, &load.history().disconnected));
                is_late = waited.length() >= needed + host.delay(waited);
                if is_late && waited.length() >= needed + booting {
                    return Wait::TimedOut;
                } else if waited.length() >= limit * MAX_WAIT_FACTOR + booting {
                    // The workers' own load has extended the wait, but must not excuse a livelock.
                    return if waited.length() >= needed + host.foreign_delay(waited) { Wait::TimedOut } else { Wait::Starved };
                }
            }
            sleep(poll).await;
        }
    }
}
