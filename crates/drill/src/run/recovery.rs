//! Waits until the application is back, and then observes it for a fixed time.
//!
//! The observation follows in any case, and is never repeated. So waiting longer cannot turn a failure into a success.

mod rules;
mod waiter;

use crate::run::state::RunState;
use crate::workload::application::ApplicationLoad;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_judge::history::application::{ApplicationHistory, Wait};
use ktcw_judge::history::attempts::STEADY;
use ktcw_judge::history::record::Record;
use ktcw_model::cluster_time::{describe, sleep};
use ktcw_model::plural::examples;
use rules::{FinalRecovery, WritingPause, has_enough_attempts, has_its_pods, passes_since};
use std::time::Duration;
use waiter::Waiter;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Between rounds, the run polls more often, because each delay counts many times.
const ROUND_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A slow or noisy probe extends the observation, up to this multiple of its length.
const MAX_OBSERVATION_FACTOR: u32 = 6;

fn has_recovered(wait: Wait) -> bool {
    match wait {
        Wait::Recovered | Wait::RecoveredLate => true,
        Wait::Skipped | Wait::TimedOut | Wait::Starved => false,
    }
}

impl RunState<'_> {
    pub(super) async fn recover_and_observe(&self, load: &ApplicationLoad) {
        if load.history().is_left_without_data() {
            return;
        }
        // A round may have waited in vain already.
        if !self.record.is_control && load.history().probes_wait == Wait::Skipped {
            self.await_recovery(load).await;
        }
        self.observe(load).await;
    }

    /// Lets the probes and the client go on for `recovery.observe`, or longer if they have made too few attempts to be judged.
    async fn observe(&self, load: &ApplicationLoad) {
        let length = self.drill.recovery.observe.of(&self.record.environment.timing);
        self.report_progress(&format!("observing the application for {}", self.in_real_time(length)));
        let start = self.clock.now();
        load.history().observation = Some(Gap::since(start));
        sleep(length).await;

        let series = self.drill.series();
        // A control run compares all its attempts.
        let judged = Gap::since(if self.record.is_control { At::ZERO } else { start });
        let longest = length * MAX_OBSERVATION_FACTOR;
        while !has_enough_attempts(&load.history(), &series, judged) && self.clock.now().since(start) < longest {
            sleep(POLL_INTERVAL).await;
        }
        load.history().observation = Some(Gap { from: start, to: self.clock.now() });
    }

    /// Waits after the last fault, first for the probes and the client, and then for the pods. Records in the history how these
    /// two waits have ended. The pods are not awaited if a probe or the client has had no recent success at all.
    async fn await_recovery(&self, load: &ApplicationLoad) {
        let timing = &self.record.environment.timing;
        let waiter = Waiter { state: self, load, record: &self.record, poll_interval: POLL_INTERVAL };
        let rules = FinalRecovery::new(&self.record, &load.history(), self.drill.series().len());

        let recovery_limit = self.drill.recovery_limit(timing);
        self.report_progress(&format!("waiting up to {} for the application", describe(recovery_limit)));
        // An application that recovers at its limit still needs `STEADY` to show it.
        let probes_limit = recovery_limit + STEADY;
        let probes_wait =
            waiter.until(rules.faults_ended, probes_limit, |history, now| rules.probes_are_steady(history, now)).await;
        load.history().probes_wait = probes_wait;
        if rules.has_dead_series(&load.history(), self.clock.now()) {
            return;
        }

        let pods_limit = self.drill.recovery.pods.of(timing);
        self.report_pod_problems(load, pods_limit);
        let pods_wait = waiter.until(self.clock.now(), pods_limit + STEADY, |history, _| rules.pods_are_steady(history)).await;
        load.history().pods_wait = pods_wait;

        if has_recovered(probes_wait) && has_recovered(pods_wait) {
            // An old pod may drop its connections long after its rollout is complete.
            waiter.until(self.clock.now(), pods_limit, |history, _| rules.old_pods_have_left(history)).await;
            // A replica that joins may disturb the others, so the probes get the rest of their time to become steady again.
            let time_left = rules.faults_ended.plus(probes_limit).since(self.clock.now()).max(STEADY * 2);
            waiter.until(self.clock.now(), time_left, |history, now| rules.probes_are_steady(history, now)).await;
        }
    }

    /// Tells the user which pods the run is about to wait for, if any.
    fn report_pod_problems(&self, load: &ApplicationLoad, limit: Duration) {
        let now = Gap { from: self.clock.now(), to: self.clock.now() };
        let problems = self.record.pod_history(&load.history().frames).problems(now);
        if !problems.is_empty() {
            self.report_progress(&format!("waiting up to {}: {}", describe(limit), examples(&problems)));
        }
    }

    /// Waits until the application works after a round, lets the client write for the time `writing`, and checks that the
    /// application has kept working. `record` must have the steps so far.
    ///
    /// Returns false if no further round may follow. The history then says how the waits have ended.
    pub(super) async fn await_next_round(&self, load: &ApplicationLoad, record: &Record, writing: Duration) -> bool {
        let waiter = Waiter { state: self, load, record, poll_interval: ROUND_POLL_INTERVAL };
        let faults_ended = record.faults_ended();
        let recovery = self.await_series_and_pods(
            &waiter,
            faults_ended,
            |history, series, _| passes_since(history, series, faults_ended),
            |history, now| has_its_pods(history, record, now),
        );
        if !recovery.await {
            return false;
        }

        let began = self.clock.now();
        sleep(writing).await;
        let pause = WritingPause { record, began, ended: self.clock.now() };
        let confirmation = self.await_series_and_pods(
            &waiter,
            pause.ended,
            |history, series, now| pause.keeps_working(history, series, now),
            |history, now| pause.keeps_its_pods(history, now),
        );
        confirmation.await && load.history().writes.failure.is_none()
    }

    /// Waits after the loss of all volumes until a restore can reach the servers: their pods are steady, and the `tcp` probes pass.
    /// Other probes may need the data. `record` must have the steps so far. The error has the time of a wait that was in vain.
    pub(super) async fn await_empty_servers(&self, load: &ApplicationLoad, record: &Record) -> Result<(), Gap> {
        let waiter = Waiter { state: self, load, record, poll_interval: ROUND_POLL_INTERVAL };
        let rules = FinalRecovery::new(record, &load.history(), self.drill.series().len());
        let limit = self.drill.recovery.pods.of(&record.environment.timing);
        self.report_progress(&format!("waiting up to {} for the empty servers", describe(limit)));
        let wait = waiter.until(rules.faults_ended, limit + STEADY, |history, _| {
            let mut tcp_probes = self.drill.probes.iter().enumerate().filter(|(_, probe)| probe.tcp.is_some());
            rules.pods_are_steady(history) && tcp_probes.all(|(series, _)| passes_since(history, series, rules.faults_ended))
        });
        if has_recovered(wait.await) { Ok(()) } else { Err(Gap { from: rules.faults_ended, to: self.clock.now() }) }
    }

    /// Waits until `series_rule` holds for each series of attempts, and then until `pods_rule` holds. The limit of the first wait
    /// counts from `start`. Returns whether the pods have recovered in time. If not, records in the history how the waits have
    /// ended.
    async fn await_series_and_pods(
        &self,
        waiter: &Waiter<'_>,
        start: At,
        series_rule: impl Fn(&ApplicationHistory, usize, At) -> bool,
        pods_rule: impl Fn(&ApplicationHistory, At) -> bool,
    ) -> bool {
        let timing = &waiter.record.environment.timing;
        let probes_limit = self.drill.recovery_limit(timing) + STEADY;
        let probes_wait = waiter.until(start, probes_limit, |history, now| {
            // A client that has exited makes no more attempts.
            history.writes.failure.is_some() || (0..history.attempts.len()).all(|series| series_rule(history, series, now))
        });
        let probes_wait = probes_wait.await;
        let pods_wait = if has_recovered(probes_wait) {
            waiter.until(self.clock.now(), self.drill.recovery.pods.of(timing), pods_rule).await
        } else {
            Wait::Skipped
        };
        // Pods that recover late end the rounds too, even though a slow boot may explain the delay.
        if pods_wait == Wait::Recovered {
            return true;
        }
        let mut history = waiter.load.history();
        history.probes_wait = probes_wait;
        history.pods_wait = pods_wait;
        false
    }
}
