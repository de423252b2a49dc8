//! Starts the workloads before the schedule, and ends them after it.

use crate::history::attempts::{Attempt, STEADY};
use crate::history::etcd::LogSource;
use crate::history::failure::{Blame, Failure};
use crate::history::record::Record;
use crate::run::options::Stage;
use crate::run::settle::kube_timeout;
use crate::run::state::{ClusterLoad, RunState};
use crate::workload::api_load::KubeLoad;
use crate::workload::application::{ApplicationLoad, await_working};
use crate::workload::client::trial_writes::trial_writes_limit;
use crate::workload::etcd_keys::read_prefix;
use crate::workload::etcd_load::EtcdLoad;
use crate::workload::telemetry::Telemetry;
use crate::workload::{etcd_load as load, final_state, telemetry};
use futures::future::{join_all, try_join_all};
use ktcw_adapters::etcd::link::EtcdError;
use ktcw_fault::etcd::delete_keys;
use ktcw_fault::inject::perform;
use ktcw_fault::inject::repair::perform_each;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::Fault;
use ktcw_model::cluster_time::sleep;
use ktcw_model::wait::{Readiness, retry};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

impl RunState<'_> {
    /// Prepares the cluster, starts the workloads and measures the baseline.
    pub(super) async fn prepare(&mut self) -> Result<(), Failure> {
        for act in &self.record.first_step().script.prepare {
            self.report_act(act);
            perform(&self.etcd_cluster, self.injector, act).await?;
        }
        self.shorten_back_off().await?;
        // This is the run's only flush: what `after_restore` writes must be as young as the client's writes.
        let delays: Vec<Act> = self.nodes_with_delayed_writeback().map(|node| Act::DelayWriteback { node }).collect();
        delays.iter().for_each(|act| self.report_act(act));
        try_join_all(delays.iter().map(|act| self.injector.perform(act))).await?;
        if let Some(command) = &self.drill.after_restore {
            self.run_command("after_restore", command, None).await.map_err(|failure| match failure.blame {
                // The application has just been found to work.
                Blame::Application => Failure::user(failure),
                _ => failure,
            })?;
        }
        self.record.marks.baseline = Some(self.clock.now());
        self.start_application().await?;
        if self.record.watches_etcd() {
            self.record.incarnations = final_state::incarnations(&self.etcd_cluster, self.injector).await;
            self.record.processes = self.injector.processes().await.map_err(|error| error.to_string());
            self.start_load().await.map_err(Failure::application)?;
            return self.confirm_target().await.map_err(Failure::application);
        }
        // Otherwise every run would meet a periodic flush at the same phase. The golden ratio spreads consecutive seeds evenly.
        let jitter = Duration::from_millis(self.options.seed.wrapping_mul(618) % 1000);
        sleep(self.drill.load.baseline.of(&self.record.environment.timing) + jitter).await;
        Ok(())
    }

    async fn shorten_back_off(&self) -> Result<(), Failure> {
        let acts: Vec<Act> = self.nodes_with_short_back_off().map(|node| Act::ShortenBackOff { node }).collect();
        let Some(application) = self.options.application.as_deref().filter(|_| !acts.is_empty()) else { return Ok(()) };
        acts.iter().for_each(|act| self.report_act(act));
        // All must end before an error is returned, so that the repair cannot overtake one.
        join_all(acts.iter().map(|act| self.injector.perform(act))).await.into_iter().collect::<Result<(), _>>()?;
        // A new kubelet may call its pods not ready until it has probed them.
        sleep(STEADY).await;
        let (drill, timing) = (self.drill, &self.record.environment.timing);
        await_working(application, drill, timing, &self.options.healthy, drill.recovery_limit(timing), |_| ()).await.map(drop)
    }

    /// Returns when each probe has passed, and each client has written its first value.
    async fn start_application(&mut self) -> Result<(), Failure> {
        let (Some(application), Some(history)) = (&self.options.application, &self.record.application) else { return Ok(()) };
        let (progress, timing) = (self.options.progress.clone(), &self.record.environment.timing);
        application.avoid(&self.record.first_step().disturbed_nodes(&self.record.before));
        let show = Arc::new(move |text: &str| progress(Stage::Other, text));
        let load = &*self.application.insert(ApplicationLoad::start(
            application.clone(),
            self.drill,
            timing,
            self.clock,
            show,
            history.clone(),
        ));
        for (index, probe) in self.drill.probes.iter().enumerate() {
            let has_passed =
                || async { load.history().attempts[index].iter().find(|attempt| attempt.is_ok()).map(drop).ok_or("it fails") };
            // The check of the baseline reports a probe that never passes.
            let _ = retry("a probe to pass", probe.timeout.of(timing) * 5, has_passed).await;
        }
        let Some(client) = &self.drill.client else { return Ok(()) };
        let has_written = || async {
            let history = load.history();
            let mut clients = history.attempts[self.drill.probes.len()..].iter();
            match (&history.writes.failure, clients.find(|writes| !writes.iter().any(Attempt::is_ok))) {
                (Some(failure), _) => Readiness::Ready(Err(failure.clone())),
                (None, None) => Readiness::Ready(Ok(())),
                (None, Some(writes)) => {
                    let last = writes.last().and_then(|write| write.failure.as_ref());
                    Readiness::NotYet(last.map_or("no answer".to_owned(), Failure::to_string))
                }
            }
        };
        let trials = trial_writes_limit(application.url_endpoints().len(), client, timing);
        let waited =
            retry("a first write", client.start_timeout(timing) * 2 + trials + client.timeout.of(timing), has_written).await;
        waited
            .unwrap_or_else(|late| Err(Failure::application(late)))
            .map_err(|failure| failure.during("the client, before any fault"))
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
        let plan = load::LoadPlan {
            prefix: self.prefix.clone(),
            interval,
            keys: drill.load.keys,
            timeout: Duration::from_secs(6) + election * 2,
            failover_after: Duration::from_millis(200).max(median * 5),
            // Start with a member that is not a target, so that this client only fails over when it has to.
            first: self.untargeted_member(),
        };
        let is_upgrade = matches!(drill.fault, Some(Fault::Upgrade {}));
        let sampling = if is_upgrade { telemetry::SLOWEST_PACE } else { telemetry::pace(median, election) };
        self.record.baseline.interval = interval;
        self.record.baseline.sampling = sampling;
        self.running = Some(ClusterLoad {
            telemetry: Telemetry::start(&self.etcd_cluster, &self.prefix, revision + 1, sampling, self.clock),
            load: EtcdLoad::start(&self.etcd_cluster, plan, self.clock),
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
    pub(super) fn untargeted_member(&self) -> usize {
        let hit = self.record.target_members();
        (0..self.etcd_cluster.members.len()).find(|member| !hit.contains(member)).unwrap_or(0)
    }

    /// Records the final state of the cluster, after the load has ended.
    async fn record_final_state(&mut self, telemetry: Telemetry, kube: Option<KubeLoad>) {
        let read = final_state::read_log(&self.etcd_cluster, &self.prefix, &self.record, &telemetry).await;
        let (samples, watches) = telemetry.finish().await;
        self.record.samples = samples;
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

    /// Ends the workloads, does the final reads unless `discard_record`, and cleans up. The second value is the error of the cleanup.
    pub(super) async fn finish(mut self, discard_record: bool) -> (Record, Result<(), String>) {
        let (mut application, cancel) = (self.application.take(), &self.options.cancel);
        if let Some(client) = self.drill.client.as_ref().filter(|_| !discard_record) {
            let settle = self.in_real_time(client.settle.of(&self.record.environment.timing));
            self.report_progress(&format!("reading the data; missing writes may take up to {settle} to appear (client.settle)"));
        }
        let concluding = async {
            if let Some(load) = application.as_mut().filter(|_| !discard_record) {
                cancel.run_until_cancelled(load.conclude()).await;
            }
        };
        tokio::join!(self.finish_etcd(discard_record), concluding);
        self.record.application = application.map(|load| load.history().clone());
        let tidy = &self.tidy();
        let tidied = perform_each(&self.etcd_cluster, self.injector, tidy, &|act| self.report_act(act)).await;
        self.record.host = self.host.history().clone();
        self.record.notes = self.notes.into_inner().unwrap_or_else(PoisonError::into_inner);
        (self.record, tidied.map_err(|failed| failed.to_string()))
    }

    async fn finish_etcd(&mut self, discard_record: bool) {
        if let Some(running) = self.running.take() {
            let grace_period = load::grace_period(self.etcd_cluster.environment.timing.election());
            self.record.ops = running.load.finish(self.clock, grace_period).await;
            if discard_record {
                // Stop the probes before deleting what they wrote.
                drop((running.telemetry, running.kube));
            } else {
                self.record_final_state(running.telemetry, running.kube).await;
            }
            // Before the run is cleared from the journal: if this process dies now, the next repair deletes them.
            if let Some(kube) = self.options.kube.as_ref().filter(|_| self.drill.load.api)
                && let Err(why) = kube.forget().await
            {
                self.report_progress(&format!("could not delete the ConfigMaps of the API probes: {why}"));
            }
        }
        // `load::measure` writes keys before the load starts, so delete them even if the run ended there.
        if self.record.watches_etcd() {
            delete_keys(&self.etcd_cluster, &[self.prefix.clone(), self.warm.clone()]).await;
        }
    }
}
