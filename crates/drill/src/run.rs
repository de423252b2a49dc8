//! Runs one drill: check the cluster, measure a baseline, inject the fault, confirm it, hold, repair, and record the final state.
//!
//! Once the fault is in the journal, every outcome (error, panic, Ctrl-C) ends with a repair.

pub mod admin;
mod baseline;
pub mod etcd;
#[cfg(test)]
pub mod fake;
pub mod final_state;
pub mod load;
mod load_backoff;
pub mod options;
mod phases;
pub mod precheck;
#[cfg(test)]
mod precheck_tests;
pub mod repair;
mod retarget;
#[cfg(test)]
mod run_tests;
mod settle;
pub mod telemetry;
pub mod upgrade;

use crate::model::clock::{At, Clock, human};
use crate::model::drill::{Drill, Fault};
use crate::model::history::Restored;
use crate::model::injector::{FaultLog, InjectError, Injector, Proof};
use crate::model::kube::KubeLoad;
use crate::model::record::{ClaimCheck, LogSource, Record};
use crate::model::script::Script;
use crate::model::script_actions::{Act, Claim};
use crate::model::time_bounds::Timing;
use crate::run::admin::perform;
use crate::run::etcd::{EtcdCluster, read_prefix};
use crate::run::load::Load;
use crate::run::options::{HOLDING, Options, RunError, Stage};
use crate::run::phases::{Phases, Running, names};
use crate::run::repair::{disarm_if_repaired, leftovers, perform_each, undo};
use crate::run::settle::kube_timeout;
use crate::run::telemetry::Telemetry;
use futures::FutureExt;
use futures::future::join_all;
use ktcw_clients::etcd::link::EtcdError;
use ktcw_model::cluster_time::sleep;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

/// How long to retry a check that a fault took effect.
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after the planned repair the timers inside the targets fire: the longer of this and `DEAD_MAN_ELECTIONS` election
/// timeouts.
pub(crate) const DEAD_MAN_MARGIN: Duration = Duration::from_secs(30);
const DEAD_MAN_ELECTIONS: u32 = 30;

/// Runs one drill. Also returns a record when the run was aborted after the journal entry; see `RunError` for when there is none.
pub async fn run(
    drill: &Drill,
    etcd_cluster: &EtcdCluster,
    injector: &dyn Injector,
    log: &dyn FaultLog,
    options: &Options,
) -> Result<Record, RunError> {
    if let Some(pending) = log.pending()?.first() {
        return Err(RunError::Active { drill: pending.drill.clone(), run: pending.run.clone() });
    }
    // The caller has disabled the default Ctrl-C handling, so react to it from the start.
    let found = tokio::select! {
        found = precheck::precheck(drill, etcd_cluster, injector, options) => found?,
        () = options.cancel.cancelled() => return Err(RunError::NotStarted),
    };
    let mut phases = Phases::new(drill, etcd_cluster, injector, log, options, found);
    let chosen = &phases.record.chosen;
    (options.progress)(Stage::TargetsChosen, &format!("{} targets {} ({})", drill.name, names(chosen), chosen.why));
    // Write the repair script to the journal before changing anything.
    log.record(&phases.pending())?;
    let ended = {
        let work = AssertUnwindSafe(phases.inject_and_hold()).catch_unwind();
        tokio::select! {
            ended = work => Some(ended),
            () = options.cancel.cancelled() => None,
        }
    };
    let interrupted = ended.is_none();
    phases.record.aborted = match ended {
        Some(Ok(Ok(()))) => None,
        Some(Ok(Err(why))) => Some(why),
        Some(Err(_)) => Some("internal error (panic)".to_owned()),
        None => Some("interrupted".to_owned()),
    };
    // From here on ignore Ctrl-C: the repair must finish.
    let repaired = phases.repair().await;
    phases.settle(interrupted || repaired.is_err()).await;
    let unwanted = interrupted && repaired.is_ok();
    let (mut record, tidied) = phases.finish(unwanted).await;
    // A preparation that could not be undone counts as a fault that is still active.
    if let Err(why) = repaired.and(tidied) {
        // The leftovers were listed before the cleanup that failed.
        if record.after.leftovers.as_ref().is_ok_and(Vec::is_empty) {
            record.after.leftovers = Err(why.clone());
        }
        return Err(RunError::NotRepaired { why, record: Some(Box::new(record)) });
    }
    match log.clear(&options.run) {
        Err(why) => Err(RunError::NotCleared { why, record: (!unwanted).then(|| Box::new(record)) }),
        Ok(()) if interrupted => Err(RunError::Interrupted),
        Ok(()) => Ok(record),
    }
}

/// Asks the injector for proof of a claim, with retries.
pub(crate) async fn check_claim(injector: &dyn Injector, claim: &Claim, still: bool, clock: Clock) -> ClaimCheck {
    let end = clock.now().plus(if still { Duration::from_millis(300) } else { PROOF_TIMEOUT });
    loop {
        let proof = injector.prove(claim).await.unwrap_or_else(|error| Proof { held: false, evidence: error.to_string() });
        if proof.held || clock.now() >= end {
            return ClaimCheck { at: clock.now(), claim: claim.clone(), still, proof };
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Time from arming until the timers inside the targets repair the fault by themselves. They only fire if this program has died.
pub fn dead_man_timeout(drill: &Drill, script: &Script, timing: &Timing) -> Duration {
    let margin = DEAD_MAN_MARGIN.max(timing.election() * DEAD_MAN_ELECTIONS);
    drill.hold.of(timing) + margin + PROOF_TIMEOUT * 2 + script.allowance(timing)
}

impl Phases<'_> {
    /// Prepares the cluster, starts the load and measures the baseline.
    async fn prepare(&mut self) -> Result<(), String> {
        let text = |error: InjectError| error.to_string();
        self.prepared = true;
        for act in &self.record.script.prepare.clone() {
            self.report_act(act);
            perform(&self.etcd_cluster, self.injector, act).await.map_err(text)?;
        }
        self.record.incarnations = final_state::incarnations(&self.etcd_cluster, self.injector).await;
        self.record.processes = self.injector.processes().await.map_err(text);
        self.start_load().await?;
        self.confirm_target().await
    }

    /// Runs the drill up to the planned repair.
    async fn inject_and_hold(&mut self) -> Result<(), String> {
        let text = |error: InjectError| error.to_string();
        self.prepare().await?;
        let script = self.record.script.clone();
        // Computed with the latency just measured, like the limits of the checks: a shorter fault would end before those limits.
        let timing = &self.record.environment.timing;
        let hold = self.record.drill.hold.of(timing);
        let after = dead_man_timeout(&self.record.drill, &script, timing);
        self.injector.arm(&script.repair, after).await.map_err(text)?;
        self.record.marks.inject = self.clock.now();
        let fault = if self.injector.skips_injection() { &[][..] } else { &script.inject };
        for act in fault {
            self.report_act(act);
            if matches!(act, Act::RestoreData { .. } | Act::SaveSnapshot { .. }) {
                self.record_snapshot_revision().await?;
            }
            match perform(&self.etcd_cluster, self.injector, act).await {
                Ok(()) => (),
                // Continue: a cluster that does not recover is a result of the drill.
                Err(unmet @ InjectError::Cluster { .. }) => {
                    self.report_progress(&unmet.to_string());
                    self.record.unmet = Some(unmet.to_string());
                    self.record.marks.injected = self.clock.now();
                    return Ok(());
                }
                Err(error) => return Err(text(error)),
            }
        }
        self.record.marks.injected = self.clock.now();
        self.check_claims(&script, false).await;
        self.record.marks.proven = self.clock.now();
        let real = self.etcd_cluster.environment.time_dilation.to_host(hold);
        let in_cluster = if real == hold { String::new() } else { format!(" ({} of cluster time)", human(hold)) };
        self.report_stage(Stage::Hold(real), &format!("{HOLDING} {}{in_cluster}", human(real)));
        sleep(hold).await;
        self.check_claims(&script, true).await;
        Ok(())
    }

    /// Records the current revision. Every snapshot taken after this call contains it.
    async fn record_snapshot_revision(&mut self) -> Result<(), String> {
        let link = self.etcd_cluster.link(0).ok_or("there is no member")?;
        let (revision, _) =
            read_prefix(&link, &self.prefix, self.etcd_cluster.ask_timeout()).await.map_err(|error| error.to_string())?;
        // `at` is set when the repair begins; until then no change counts as later than the restore.
        self.record.restored = Some(Restored { at: At(u64::MAX), snapshot_revision: revision });
        Ok(())
    }

    async fn start_load(&mut self) -> Result<(), String> {
        let ask = |error: EtcdError| error.to_string();
        let median = load::measure(&self.etcd_cluster, &self.warm).await.map_err(ask)?;
        self.median = median;
        let link = self.etcd_cluster.link(0).ok_or("there is no member")?;
        let (revision, _) = read_prefix(&link, &self.prefix, self.etcd_cluster.ask_timeout()).await.map_err(ask)?;
        let drill = &self.record.drill;
        let interval = load::pace(Duration::from_millis(u64::from(drill.load.interval_ms)), median);
        let election = self.etcd_cluster.environment.timing.election();
        let plan = load::Plan {
            prefix: self.prefix.clone(),
            interval,
            keys: drill.load.keys,
            timeout: Duration::from_secs(6) + election * 2,
            failover_after: Duration::from_millis(200).max(median * 5),
            // Start with a member that is not a target, so that this client only fails over when it has to.
            first: self.untargeted_member(),
        };
        let is_upgrade = matches!(drill.fault, Fault::Upgrade {});
        let sampling = if is_upgrade { telemetry::SLOWEST_PACE } else { telemetry::pace(median, election) };
        self.record.baseline.interval = interval;
        self.record.baseline.sampling = sampling;
        self.running = Some(Running {
            telemetry: Telemetry::start(&self.etcd_cluster, &self.prefix, revision + 1, sampling, self.clock),
            load: Load::start(&self.etcd_cluster, plan, self.clock),
            kube: None,
        });
        // `KubeLoad` measures how fast it can probe, so start it when the etcd load is already running.
        let api = self.record.drill.load.api;
        if let (Some(kube), Some(running)) = (&self.options.kube, &mut self.running) {
            sleep(interval * 8).await;
            running.kube = Some(KubeLoad::start(kube.clone(), self.clock, api, kube_timeout(&self.etcd_cluster)).await);
        }
        Ok(())
    }

    /// The first member that is not a target, or 0 if all are.
    fn untargeted_member(&self) -> usize {
        let hit = self.record.target_members();
        (0..self.etcd_cluster.members.len()).find(|member| !hit.contains(member)).unwrap_or(0)
    }

    /// Asks the injector for proof of every claim, with retries. `still`: this is the second check, at the end of the hold time.
    async fn check_claims(&mut self, script: &Script, still: bool) {
        let claims: Vec<_> = script.claims.iter().filter(|claim| !claim.observed()).collect();
        let looks = claims.iter().map(|claim| check_claim(self.injector, claim, still, self.clock));
        let looked = join_all(looks).await;
        self.record.looked.extend(looked);
    }

    /// Undoes the fault and lists what is left of it.
    async fn repair(&mut self) -> Result<(), String> {
        if !self.prepared {
            return Ok(());
        }
        let text = |error: InjectError| error.to_string();
        let script = self.record.script.clone();
        if self.record.marks.inject != At::ZERO {
            self.record.marks.repair = self.clock.now();
            self.report_progress("repairing the fault");
            if let Some(restored) = &mut self.record.restored {
                restored.at = self.record.marks.repair;
            }
        }
        let report_progress = |act: &Act| self.report_act(act);
        let mut done = vec![];
        let work = undo(&self.etcd_cluster, self.injector, &script.repair, &script.tidy, &mut done, &report_progress);
        let undone = self.with_load_backoff(work).await;
        if self.record.marks.repair != At::ZERO {
            self.record.marks.repaired = self.clock.now();
        }
        let repaired = disarm_if_repaired(self.injector, undone).await;
        self.record.after.leftovers = leftovers(self.injector, &script.tidy).await.map_err(text);
        repaired
    }

    /// Records the final state of the cluster, after the load has ended.
    async fn record_final_state(&mut self, telemetry: Telemetry, kube: Option<KubeLoad>) {
        let read = final_state::read_log(&self.etcd_cluster, &self.prefix, &self.record, &telemetry).await;
        let (samples, watches, stalls) = telemetry.finish().await;
        self.record.samples = samples;
        self.record.stalls = stalls;
        self.record.watches = watches;
        self.record.after.log = match read.source {
            LogSource::Watches => {
                final_state::surviving_changes(final_state::merge_watches(&self.record.watches), &read.log, read.revision)
            }
            _ => read.log,
        };
        self.record.after.log_source = read.source;
        self.record.after.log_revision = read.revision;
        if let (Some(load), Some(kube)) = (kube, &self.options.kube) {
            self.record.kube = Some(load.finish(kube.as_ref(), self.final_kube_timeout()).await);
        }
        final_state::read_members(&self.etcd_cluster, self.injector, &mut self.record.after).await;
    }

    /// Ends the load, records the final state unless `unwanted`, and cleans up. The second value is the error of the cleanup.
    async fn finish(mut self, unwanted: bool) -> (Record, Result<(), String>) {
        if let Some(running) = self.running.take() {
            let grace_period = load::grace_period(self.etcd_cluster.environment.timing.election());
            self.record.ops = running.load.finish(self.clock, grace_period).await;
            if unwanted {
                // Stop the probes before deleting what they wrote.
                drop((running.telemetry, running.kube));
            } else {
                self.record_final_state(running.telemetry, running.kube).await;
            }
            // Before the run is cleared from the journal: if this process dies now, the next repair deletes them.
            if let Some(kube) = self.options.kube.as_ref().filter(|_| self.record.drill.load.api)
                && let Err(why) = kube.forget().await
            {
                self.report_progress(&format!("could not delete the ConfigMaps of the API probes: {why}"));
            }
        }
        // `load::measure` writes keys before the load starts, so delete them even if the run ended there.
        if self.prepared {
            final_state::delete_keys(&self.etcd_cluster, &[self.prefix.clone(), self.warm.clone()]).await;
        }
        let tidy = self.record.script.tidy.clone();
        let tidied = if self.prepared {
            perform_each(&self.etcd_cluster, self.injector, &tidy, &|act| self.report_act(act))
                .await
                .map_err(|(_, error)| error.to_string())
        } else {
            Ok(())
        };
        self.record.notes = std::mem::take(&mut *self.notes.lock().unwrap_or_else(|poisoned| poisoned.into_inner()));
        (self.record, tidied)
    }
}

#[cfg(test)]
mod tests;
