//! The phase before the schedule: it prepares the cluster, starts the workloads, and measures the baseline.

use crate::run::options::Stage;
use crate::run::settle::kube_timeout;
use crate::run::state::{ClusterLoad, RunState};
use crate::workload::api_load::{ApiProbing, KubeLoad};
use crate::workload::application::ApplicationLoad;
use crate::workload::client::trial_writes::trial_writes_limit;
use crate::workload::etcd_keys::read_prefix;
use crate::workload::etcd_load::{self, EtcdLoad, LoadPlan};
use crate::workload::final_state;
use crate::workload::telemetry::{self, Telemetry};
use futures::future::{join_all, try_join_all};
use ktcw_application::working::await_working;
use ktcw_fault::inject::perform;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::time_bounds::Timing;
use ktcw_judge::file::application::Client;
use ktcw_judge::history::application::ApplicationHistory;
use ktcw_judge::history::attempts::{Attempt, STEADY};
use ktcw_judge::history::failure::{Blame, Failure};
use ktcw_model::cluster_time::sleep;
use ktcw_model::wait::{Readiness, retry};
use std::sync::Arc;
use std::time::Duration;

/// A probe gets the time of this many attempts to pass for the first time.
const FIRST_PROBE_ATTEMPTS: u32 = 5;
/// The API probes start when each client of etcd has had the time for this many writes.
const WRITES_BEFORE_API_PROBES: u32 = 8;
/// Before the baseline, the client writes for this much longer than the RPO.
const BEYOND_RPO: Duration = Duration::from_secs(1);

impl RunState<'_> {
    /// Prepares the cluster, starts the workloads and measures the baseline. Returns when it is time for the first step.
    pub(super) async fn prepare(&mut self) -> Result<(), Failure> {
        for act in &self.record.first_step().script.prepare {
            self.report_act(act);
            perform(&self.etcd_cluster, self.injector, act).await?;
        }
        self.shorten_back_off().await?;
        // This is the run's only flush: what `after_restore` writes must be as young as the client's writes.
        self.delay_writeback().await?;
        self.run_after_restore().await?;

        self.record.marks.baseline = Some(self.clock.now());
        self.start_application().await?;
        self.write_beyond_rpo().await;
        if self.record.watches_etcd() {
            self.record.incarnations = final_state::incarnations(&self.etcd_cluster, self.injector).await;
            self.record.processes = self.injector.processes().await.map_err(|error| error.to_string());
            self.start_etcd_load().await?;
            self.start_api_load().await;
            self.confirm_target().await
        } else {
            sleep(self.drill.load.baseline.of(&self.record.environment.timing) + jitter(self.options.seed)).await;
            Ok(())
        }
    }

    /// Flushes the nodes' file systems, and has their kernels keep new data in memory for long, so that a cut can lose it.
    async fn delay_writeback(&self) -> Result<(), Failure> {
        let acts: Vec<Act> = self.nodes_with_delayed_writeback().map(|node| Act::DelayWriteback { node }).collect();
        acts.iter().for_each(|act| self.report_act(act));
        try_join_all(acts.iter().map(|act| self.injector.perform(act))).await?;
        Ok(())
    }

    async fn run_after_restore(&self) -> Result<(), Failure> {
        let Some(command) = &self.drill.after_restore else { return Ok(()) };
        self.run_command("after_restore", command, None).await.map_err(|failure| match failure.blame {
            // The application has just been found to work, so the command is to blame.
            Blame::Application => Failure::user(failure),
            _ => failure,
        })
    }

    /// Has the kubelets restart containers at once, if the run has rounds, and waits until the application works again.
    async fn shorten_back_off(&self) -> Result<(), Failure> {
        let acts: Vec<Act> = self.nodes_with_short_back_off().map(|node| Act::ShortenBackOff { node }).collect();
        let Some(application) = self.options.application.as_deref() else { return Ok(()) };
        if acts.is_empty() {
            return Ok(());
        }
        acts.iter().for_each(|act| self.report_act(act));
        // All must end before an error is returned, so that the repair cannot overtake one.
        join_all(acts.iter().map(|act| self.injector.perform(act))).await.into_iter().collect::<Result<(), _>>()?;
        // A new kubelet may call its pods not ready until it has probed them.
        sleep(STEADY).await;
        let timing = &self.record.environment.timing;
        await_working(application, self.drill, timing, &self.options.healthy, self.drill.recovery_limit(timing), |_| ()).await?;
        Ok(())
    }

    /// Starts the probes and the client. Returns when each probe has passed, and each copy of the client has written its first
    /// value.
    async fn start_application(&mut self) -> Result<(), Failure> {
        let (Some(application), Some(history)) = (&self.options.application, &self.record.application) else { return Ok(()) };
        application.avoid(&self.record.first_step().disturbed_nodes(&self.record.before));
        let progress = self.options.progress.clone();
        let show = Arc::new(move |text: &str| progress(Stage::Other, text));
        let timing = &self.record.environment.timing;
        let load = ApplicationLoad::start(application.clone(), self.drill, timing, self.clock, show, history.clone());
        let load = &*self.application.insert(load);

        for (index, probe) in self.drill.probes.iter().enumerate() {
            let first_pass = retry("a probe to pass", probe.timeout.of(timing) * FIRST_PROBE_ATTEMPTS, || async {
                if load.history().attempts[index].iter().any(Attempt::is_ok) { Ok(()) } else { Err("it fails") }
            });
            // The check of the baseline reports a probe that never passes.
            let _ = first_pass.await;
        }

        let Some(client) = &self.drill.client else { return Ok(()) };
        let timeout = first_write_timeout(client, application.url_endpoints().len(), timing);
        let waited = retry("a first write", timeout, || async { first_writes(&load.history(), self.drill.probes.len()) }).await;
        let written = waited.unwrap_or_else(|timed_out| Err(Failure::application(timed_out)));
        written.map_err(|failure| failure.during("the client, before any fault"))
    }

    /// Lets the client write for longer than the drill's RPO, so that a loss of everything cannot pass. A control run does the same,
    /// or it would miss what goes wrong with time.
    async fn write_beyond_rpo(&self) {
        let Some(rpo) = self.drill.rpo() else { return };
        let length = rpo + BEYOND_RPO;
        self.report_progress(&format!("writing for {}, which is longer than client.rpo", self.in_real_time(length)));
        sleep(length).await;
    }

    /// Measures how fast etcd is, and starts a load and a sampling whose pace it can bear.
    async fn start_etcd_load(&mut self) -> Result<(), Failure> {
        let median = etcd_load::measure(&self.etcd_cluster, &self.warm_up_key).await.map_err(Failure::application)?;
        self.median_latency = median;
        let link = self.etcd_cluster.link(0).ok_or_else(|| Failure::application("there is no member"))?;
        let existing = read_prefix(&link, &self.key_prefix, self.etcd_cluster.ask_timeout()).await;
        let (revision, _) = existing.map_err(Failure::application)?;

        let plan = self.plan_etcd_load(median);
        let is_upgrade = matches!(self.record.drill.fault, Some(Fault::Upgrade {}));
        let election = self.etcd_cluster.environment.timing.election();
        let sampling = if is_upgrade { telemetry::SLOWEST_PACE } else { telemetry::pace(median, election) };
        self.record.baseline.interval = plan.interval;
        self.record.baseline.sampling = sampling;
        self.cluster_load = Some(ClusterLoad {
            telemetry: Telemetry::start(&self.etcd_cluster, &self.key_prefix, revision + 1, sampling, self.clock),
            etcd: EtcdLoad::start(&self.etcd_cluster, plan, self.clock),
            api: None,
        });
        Ok(())
    }

    /// Returns the settings of the load for a cluster in which a single write takes `median`.
    fn plan_etcd_load(&self, median: Duration) -> LoadPlan {
        let wanted = &self.record.drill.load;
        LoadPlan {
            prefix: self.key_prefix.clone(),
            interval: etcd_load::pace(Duration::from_millis(u64::from(wanted.interval_ms)), median),
            keys: wanted.keys,
            // This is a second longer than etcd's own timeout, so that its final response arrives.
            timeout: Duration::from_secs(6) + self.etcd_cluster.environment.timing.election() * 2,
            failover_after: Duration::from_millis(200).max(median * 5),
            // Start with a member that is not a target, so that this client only fails over when it has to.
            first: self.untargeted_member(),
        }
    }

    /// Starts to observe Kubernetes, if the cluster has it. This measures how fast the API can be probed, so the load on etcd
    /// must already be running.
    async fn start_api_load(&mut self) {
        let (Some(kube), Some(cluster_load)) = (&self.options.kube, &mut self.cluster_load) else { return };
        sleep(self.record.baseline.interval * WRITES_BEFORE_API_PROBES).await;
        let probing = if self.record.drill.load.api { ApiProbing::On } else { ApiProbing::Off };
        cluster_load.api = Some(KubeLoad::start(kube.clone(), self.clock, probing, kube_timeout(&self.etcd_cluster)).await);
    }

    /// Returns the first member that is not a target, or 0 if all are.
    pub(super) fn untargeted_member(&self) -> usize {
        let hit = self.record.target_members();
        (0..self.etcd_cluster.members.len()).find(|member| !hit.contains(member)).unwrap_or(0)
    }
}

/// Returns a delay of less than a second for the first fault. Without it, every run would meet a periodic flush at the same
/// phase.
fn jitter(seed: u64) -> Duration {
    /// The golden ratio spreads consecutive seeds evenly.
    const GOLDEN_RATIO_MS: u64 = 618;
    Duration::from_millis(seed.wrapping_mul(GOLDEN_RATIO_MS) % 1000)
}

/// Returns how long the client may need for its first read, its trial writes to the `endpoints` of its URL, and its first real
/// write.
fn first_write_timeout(client: &Client, endpoints: usize, timing: &Timing) -> Duration {
    client.start_timeout(timing) * 2 + trial_writes_limit(endpoints, client, timing) + client.timeout.of(timing)
}

/// Is ready when each copy of the client has written a value, or when the client has given up.
fn first_writes(history: &ApplicationHistory, probe_count: usize) -> Readiness<Result<(), Failure>> {
    if let Some(failure) = &history.writes.failure {
        return Readiness::Ready(Err(failure.clone()));
    }
    // The series of the clients follow those of the probes.
    let mut clients = history.attempts[probe_count..].iter();
    let Some(writes) = clients.find(|writes| !writes.iter().any(Attempt::is_ok)) else { return Readiness::Ready(Ok(())) };
    let last_failure = writes.last().and_then(|write| write.failure.as_ref());
    Readiness::NotYet(last_failure.map_or("no answer".to_owned(), Failure::to_string))
}
