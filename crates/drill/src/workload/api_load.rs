//! Probes the Kubernetes API during a drill, and samples its leases, nodes and pods.

use ktcw_fault::kube::{ApiEndpoint, ApiProbeRequest, Kube, KubeSample, ObservedPod, ProbeConnection};
use ktcw_fault::model::clock::{At, Clock, micros};
use ktcw_judge::history::kube::{ApiProbe, KubeRecord};
use ktcw_model::mutex::lock;
use ktcw_model::{cluster_time, wait};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Interval between two probes of one kind through the virtual address, if the API is fast enough.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval between two probes of one kind, in median response times. More probes would slow down the API servers,
/// because each readiness check causes several requests to etcd.
const MIN_RESPONSE_TIMES: u32 = 4;
/// Number of reads through the virtual address for each write, and for each probe of a single server.
const READS_PER_RARE_PROBE: u32 = 4;
/// Interval between attempts to list the pods.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of probes of one kind in flight. At this number, new probes are skipped.
const MAX_IN_FLIGHT: usize = 64;

/// Whether a drill probes the API, or only lists the pods before and after its fault.
#[derive(Clone, Copy)]
pub(crate) enum ApiProbing {
    On,
    Off,
}

/// What a probe asks of the API, and on which connection.
#[derive(Clone, Copy)]
enum ProbeKind {
    ReadOnNewConnection,
    Read,
    Write,
}

impl ProbeKind {
    const ALL: [ProbeKind; 3] = [ProbeKind::ReadOnNewConnection, ProbeKind::Read, ProbeKind::Write];

    fn is_fresh(self) -> bool {
        matches!(self, ProbeKind::ReadOnNewConnection)
    }

    fn is_write(self) -> bool {
        matches!(self, ProbeKind::Write)
    }

    fn connection(self) -> ProbeConnection {
        if self.is_fresh() { ProbeConnection::Fresh } else { ProbeConnection::Kept }
    }

    fn request(self) -> ApiProbeRequest {
        if self.is_write() { ApiProbeRequest::Write } else { ApiProbeRequest::Read }
    }

    fn describes(self, probe: &ApiProbe) -> bool {
        probe.fresh == self.is_fresh() && probe.write == self.is_write()
    }
}

/// Returns the probe interval: as planned on a fast cluster, longer if responses are slow.
pub(crate) fn probe_interval(planned: Duration, median: Duration) -> Duration {
    planned.max(median * MIN_RESPONSE_TIMES)
}

/// Returns the median response time of a few reads or writes, each on a new connection.
async fn median_response_time(kube: &dyn Kube, endpoint: &ApiEndpoint, kind: ProbeKind) -> Duration {
    const PROBES: usize = 5;
    /// A probe that fails counts as this slow.
    const TIME_OF_FAILURE: Duration = Duration::from_millis(500);
    let mut times = Vec::new();
    for _ in 0..PROBES {
        let start = cluster_time::Instant::now();
        let answered = kube.probe(endpoint, ProbeConnection::Fresh, kind.request()).await.is_ok();
        times.push(if answered { start.elapsed() } else { TIME_OF_FAILURE });
    }
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Lists the pods. Retries until `timeout` has passed, because API servers need a while to reconnect to etcd after a fault.
async fn list_pods(kube: &dyn Kube, timeout: Duration) -> Result<Vec<ObservedPod>, String> {
    if timeout.is_zero() {
        return kube.pods().await.map_err(|error| error.message);
    }
    let listed = wait::until("the list of pods", timeout, RETRY_INTERVAL, |_| (), || kube.pods()).await;
    listed.map_err(|error| error.to_string())
}

/// Probes the API in the background while the load runs.
pub(crate) struct KubeLoad {
    record: Arc<Mutex<KubeRecord>>,
    stop: watch::Sender<bool>,
    /// Probes are sent only at every n-th tick of their interval.
    ticks_per_probe: watch::Sender<u32>,
    tasks: JoinSet<()>,
    endpoints: Vec<ApiEndpoint>,
}

impl KubeLoad {
    /// Lists the pods, for at most `timeout`, and starts to probe every endpoint if `probing` is on. Call it while the etcd load
    /// is running, because it measures the API's response time.
    pub(crate) async fn start(kube: Arc<dyn Kube>, clock: Clock, probing: ApiProbing, timeout: Duration) -> KubeLoad {
        let pods = list_pods(kube.as_ref(), timeout).await;
        let record = Arc::new(Mutex::new(KubeRecord { pods_before: Some(pods), ..KubeRecord::default() }));
        let (stop, stopped) = watch::channel(false);
        let (ticks_per_probe, pace) = watch::channel(1);
        let endpoints = match probing {
            ApiProbing::On => kube.endpoints(),
            ApiProbing::Off => Vec::new(),
        };
        let prober = Prober { kube, clock, record: record.clone(), ticks_per_probe: pace, stopped };
        let tasks = prober.spawn_all(&endpoints).await;
        KubeLoad { record, stop, ticks_per_probe, tasks, endpoints }
    }

    /// Halves the number of probes from now on.
    pub(crate) fn halve(&self) {
        self.ticks_per_probe.send_modify(|ticks| *ticks = ticks.saturating_mul(2));
    }

    /// Returns the endpoints that have not yet answered every kind of probe sent after a moment.
    pub(crate) fn silent(&self, after: At) -> Vec<ApiEndpoint> {
        let record = lock(&self.record);
        self.endpoints.iter().filter(|endpoint| !has_answered_every_kind(&record.probes, endpoint, after)).cloned().collect()
    }

    /// Returns the pods that were healthy before the fault.
    pub(crate) fn pods_before(&self) -> Vec<ObservedPod> {
        let mut all = lock(&self.record).pods_before.clone().and_then(Result::ok).unwrap_or_default();
        all.retain(|pod| !pod.ailing);
        all
    }

    /// Stops the probes, lists the pods again, for at most `timeout`, and returns everything recorded.
    pub(crate) async fn finish(mut self, kube: &dyn Kube, timeout: Duration) -> KubeRecord {
        let _ = self.stop.send(true);
        self.tasks.abort_all();
        while self.tasks.join_next().await.is_some() {}
        let mut record = std::mem::take(&mut *lock(&self.record));
        record.pods_after = Some(list_pods(kube, timeout).await);
        record
    }
}

/// Whether an endpoint has answered a probe of each kind that was sent after a moment. `probes` are in the order of their end.
fn has_answered_every_kind(probes: &[ApiProbe], endpoint: &ApiEndpoint, after: At) -> bool {
    let recent = probes.iter().rev().take_while(|probe| probe.at >= after);
    let answered: Vec<&ApiProbe> =
        recent.filter(|probe| probe.endpoint == *endpoint && probe.sent >= after && probe.error.is_none()).collect();
    ProbeKind::ALL.into_iter().all(|kind| answered.iter().any(|probe| kind.describes(probe)))
}

/// What each background task of a [`KubeLoad`] needs.
#[derive(Clone)]
struct Prober {
    kube: Arc<dyn Kube>,
    clock: Clock,
    record: Arc<Mutex<KubeRecord>>,
    ticks_per_probe: watch::Receiver<u32>,
    stopped: watch::Receiver<bool>,
}

impl Prober {
    /// Measures how fast the first endpoint responds, and then starts a task for each endpoint and kind of probe, and one that
    /// takes samples. Starts nothing if there is no endpoint.
    async fn spawn_all(self, endpoints: &[ApiEndpoint]) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let Some(first) = endpoints.first() else { return tasks };
        // Measure both at the same time, as they will run later.
        let (read_time, write_time) = tokio::join!(
            median_response_time(self.kube.as_ref(), first, ProbeKind::Read),
            median_response_time(self.kube.as_ref(), first, ProbeKind::Write),
        );
        let read_interval = probe_interval(PROBE_INTERVAL, read_time);
        let write_interval = probe_interval(PROBE_INTERVAL * READS_PER_RARE_PROBE, write_time);
        lock(&self.record).every_us = micros(read_interval);
        for endpoint in endpoints {
            // Clients use the virtual address. Fewer probes are enough to find out which server failed.
            let stride = if *endpoint == ApiEndpoint::Vip { 1 } else { READS_PER_RARE_PROBE };
            for kind in ProbeKind::ALL {
                let interval = if kind.is_write() { write_interval } else { read_interval };
                tasks.spawn(self.clone().keep_probing(endpoint.clone(), kind, interval * stride));
            }
        }
        tasks.spawn(self.keep_sampling());
        tasks
    }

    /// Sends probes of one kind at a steady pace, without waiting for earlier ones to end.
    async fn keep_probing(self, endpoint: ApiEndpoint, kind: ProbeKind, interval: Duration) {
        let mut ticker = cluster_time::interval(interval);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut requests = JoinSet::new();
        while !*self.stopped.borrow() {
            let mut ticks = 0;
            while ticks < *self.ticks_per_probe.borrow() {
                ticker.tick().await;
                ticks += 1;
            }
            while requests.try_join_next().is_some() {}
            if requests.len() < MAX_IN_FLIGHT {
                requests.spawn(self.clone().probe(endpoint.clone(), kind));
            }
        }
    }

    async fn probe(self, endpoint: ApiEndpoint, kind: ProbeKind) {
        let sent = self.clock.now();
        let error = self.kube.probe(&endpoint, kind.connection(), kind.request()).await.err().map(|error| error.message);
        let probe = ApiProbe { endpoint, fresh: kind.is_fresh(), write: kind.is_write(), sent, at: self.clock.now(), error };
        lock(&self.record).probes.push(probe);
    }

    /// Records the leases and the nodes every second.
    async fn keep_sampling(self) {
        let mut ticker = cluster_time::interval(Duration::from_secs(1));
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !*self.stopped.borrow() {
            ticker.tick().await;
            let sample = match self.kube.sample().await {
                Ok(sample) => KubeSample { at: self.clock.now(), ..sample },
                Err(error) => KubeSample { at: self.clock.now(), error: Some(error.message), ..KubeSample::default() },
            };
            lock(&self.record).samples.push(sample);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::Kubernetes;

    #[test]
    fn the_probe_interval_grows_with_the_response_time() {
        let ms = Duration::from_millis;
        assert_eq!(probe_interval(PROBE_INTERVAL, ms(5)), ms(50));
        assert_eq!(probe_interval(PROBE_INTERVAL, ms(40)), ms(160));
        assert_eq!(probe_interval(PROBE_INTERVAL * READS_PER_RARE_PROBE, ms(300)), ms(1200));
    }

    fn refusing(times: u32) -> Kubernetes {
        Kubernetes { refusals: Mutex::new(times), ..Kubernetes::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn listing_pods_is_retried_until_the_timeout() {
        let timeout = Duration::from_secs(10);
        let load = KubeLoad::start(Arc::new(refusing(3)), Clock::start(), ApiProbing::Off, timeout).await;
        assert_eq!(load.pods_before(), vec![]);
        let record = load.finish(&refusing(8), timeout).await;
        assert_eq!((record.pods_before, record.pods_after), (Some(Ok(vec![])), Some(Ok(vec![]))));
        let load = KubeLoad::start(Arc::new(refusing(0)), Clock::start(), ApiProbing::Off, timeout).await;
        let record = load.finish(&refusing(u32::MAX), timeout).await;
        let why = record.pods_after.expect("asked").expect_err("a dead server");
        assert!(why.contains("connection timed out"), "{why}");
        insta::assert_snapshot!(why);
        let load = KubeLoad::start(Arc::new(refusing(0)), Clock::start(), ApiProbing::Off, timeout).await;
        let once = load.finish(&refusing(1), Duration::ZERO).await;
        assert_eq!(once.pods_after, Some(Err("connection timed out".to_owned())));
    }
}
