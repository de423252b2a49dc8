//! Probes the Kubernetes API during a drill, and samples its leases, nodes and pods.

use super::lock;
use crate::history::kube::{ApiProbe, KubeRecord};
use ktcw_fault::kube::{ApiEndpoint, Kube, KubeSample, ObservedPod};
use ktcw_fault::model::clock::{At, Clock, micros};
use ktcw_model::{cluster_time, wait};
use std::collections::BTreeSet;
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

/// The probe interval: as planned on a fast cluster, longer if responses are slow.
pub(crate) fn probe_interval(planned: Duration, median: Duration) -> Duration {
    planned.max(median * MIN_RESPONSE_TIMES)
}

/// Median response time of a few probes; 500 ms if they fail.
async fn median_response_time(kube: &dyn Kube, endpoint: &ApiEndpoint, write: bool) -> Duration {
    let mut times = Vec::new();
    for _ in 0..5 {
        let start = cluster_time::Instant::now();
        let answered = kube.probe(endpoint, true, write).await.is_ok();
        times.push(if answered { start.elapsed() } else { Duration::from_millis(500) });
    }
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Lists the pods. Retries until `timeout` has passed, because API servers need a while to reconnect to etcd after a fault.
async fn list_pods(kube: &dyn Kube, timeout: Duration) -> Result<Vec<ObservedPod>, String> {
    if timeout.is_zero() {
        return kube.pods().await.map_err(|error| error.message);
    }
    let attempt = || kube.pods();
    let listed = wait::until("the list of pods", timeout, RETRY_INTERVAL, |_| (), attempt).await;
    listed.map_err(|error| error.to_string())
}

/// Probes the API in the background while the load runs.
pub(crate) struct KubeLoad {
    record: Arc<Mutex<KubeRecord>>,
    stop: watch::Sender<bool>,
    /// Probes are sent only at every n-th tick of their interval.
    every: watch::Sender<u32>,
    tasks: JoinSet<()>,
    endpoints: Vec<ApiEndpoint>,
}

/// Kinds of probes: (new connection, write).
const KINDS: [(bool, bool); 3] = [(true, false), (false, false), (false, true)];

impl KubeLoad {
    /// Lists the pods, for at most `timeout`. With `probing`, also starts to probe every endpoint. Call it while the etcd load
    /// is running, because it measures the API's response time.
    pub(crate) async fn start(kube: Arc<dyn Kube>, clock: Clock, probing: bool, timeout: Duration) -> KubeLoad {
        let pods = list_pods(kube.as_ref(), timeout).await;
        let record = KubeRecord { pods_before: Some(pods), ..KubeRecord::default() };
        let record = Arc::new(Mutex::new(record));
        let (stop, stopped) = watch::channel(false);
        let (beats, of_beats) = watch::channel(1);
        let mut tasks = JoinSet::new();
        let endpoints = if probing { kube.endpoints() } else { vec![] };
        if let Some(first) = endpoints.first() {
            // Measure both at the same time, as they will run later.
            let (reads, writes) =
                tokio::join!(median_response_time(kube.as_ref(), first, false), median_response_time(kube.as_ref(), first, true));
            let (reads, writes) =
                (probe_interval(PROBE_INTERVAL, reads), probe_interval(PROBE_INTERVAL * READS_PER_RARE_PROBE, writes));
            lock(&record).every_us = micros(reads);
            for endpoint in &endpoints {
                // Clients use the virtual address. Fewer probes are enough to find out which server failed.
                let stride = if *endpoint == ApiEndpoint::Vip { 1 } else { READS_PER_RARE_PROBE };
                for (fresh, write) in KINDS {
                    let every = if write { writes } else { reads } * stride;
                    let (kube, endpoint, record) = (kube.clone(), endpoint.clone(), record.clone());
                    let channels = (of_beats.clone(), stopped.clone());
                    tasks.spawn(probes(kube, clock, every, endpoint, fresh, write, record, channels));
                }
            }
            tasks.spawn(samples(kube, clock, record.clone(), stopped));
        }
        KubeLoad { record, stop, every: beats, tasks, endpoints }
    }

    /// Halves the number of probes from now on.
    pub(crate) fn halve(&self) {
        self.every.send_modify(|every| *every = every.saturating_mul(2));
    }

    /// Endpoints that have not yet answered every kind of probe sent after a moment.
    pub(crate) fn silent(&self, after: At) -> Vec<ApiEndpoint> {
        let record = lock(&self.record);
        let answered_all = |endpoint: &ApiEndpoint| {
            let late = record.probes.iter().rev().take_while(|probe| probe.at >= after);
            let answered: BTreeSet<(bool, bool)> = late
                .filter(|probe| probe.endpoint == *endpoint && probe.sent >= after && probe.error.is_none())
                .map(|probe| (probe.fresh, probe.write))
                .collect();
            KINDS.iter().all(|kind| answered.contains(kind))
        };
        self.endpoints.iter().filter(|endpoint| !answered_all(endpoint)).cloned().collect()
    }

    /// Pods that were healthy before the fault.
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

#[expect(clippy::too_many_arguments, reason = "the parts of one probe, passed once")]
async fn probes(
    kube: Arc<dyn Kube>,
    clock: Clock,
    every: Duration,
    endpoint: ApiEndpoint,
    fresh: bool,
    write: bool,
    record: Arc<Mutex<KubeRecord>>,
    (beats, stopped): (watch::Receiver<u32>, watch::Receiver<bool>),
) {
    let mut tick = cluster_time::interval(every);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut requests = JoinSet::new();
    while !*stopped.borrow() {
        let mut beat = 0;
        while beat < *beats.borrow() {
            tick.tick().await;
            beat += 1;
        }
        while requests.try_join_next().is_some() {}
        if requests.len() >= MAX_IN_FLIGHT {
            continue;
        }
        let (kube, endpoint, record) = (kube.clone(), endpoint.clone(), record.clone());
        requests.spawn(async move {
            let sent = clock.now();
            let error = kube.probe(&endpoint, fresh, write).await.err().map(|error| error.message);
            let probe = ApiProbe { endpoint, fresh, write, sent, at: clock.now(), error };
            lock(&record).probes.push(probe);
        });
    }
}

async fn samples(kube: Arc<dyn Kube>, clock: Clock, record: Arc<Mutex<KubeRecord>>, stopped: watch::Receiver<bool>) {
    let mut tick = cluster_time::interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !*stopped.borrow() {
        tick.tick().await;
        let sample = match kube.sample().await {
            Ok(sample) => KubeSample { at: clock.now(), ..sample },
            Err(error) => KubeSample { at: clock.now(), error: Some(error.message), ..KubeSample::default() },
        };
        lock(&record).samples.push(sample);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Kubernetes;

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
        let load = KubeLoad::start(Arc::new(refusing(3)), Clock::start(), false, timeout).await;
        assert_eq!(load.pods_before(), vec![]);
        let record = load.finish(&refusing(8), timeout).await;
        assert_eq!((record.pods_before, record.pods_after), (Some(Ok(vec![])), Some(Ok(vec![]))));
        let load = KubeLoad::start(Arc::new(refusing(0)), Clock::start(), false, timeout).await;
        let record = load.finish(&refusing(u32::MAX), timeout).await;
        let why = record.pods_after.expect("asked").expect_err("a dead server");
        assert!(why.contains("connection timed out"), "{why}");
        insta::assert_snapshot!(why);
        let load = KubeLoad::start(Arc::new(refusing(0)), Clock::start(), false, timeout).await;
        let once = load.finish(&refusing(1), Duration::ZERO).await;
        assert_eq!(once.pods_after, Some(Err("connection timed out".to_owned())));
    }
}
