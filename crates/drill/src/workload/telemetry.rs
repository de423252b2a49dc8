//! Observes etcd during a drill: polls every member's status, and watches the probe keys on every member.
//!
//! Uses its own connections, separate from the load.

use crate::workload::etcd_keys::puts;
use etcd_client::{WatchOptions, WatchResponse, WatchStream};
use ktcw_adapters::etcd::link::{EtcdError, Link};
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::model::clock::Clock;
use ktcw_judge::history::etcd::{Sample, WatchLog};
use ktcw_judge::history::ops::Member;
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::sleep;
use ktcw_model::mutex::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Shortest time between two status requests to one member.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
/// The longest time between two status requests. Upgrades always use it: they do not time elections, and need the CPU for
/// starting servers.
pub(crate) const SLOWEST_PACE: Duration = Duration::from_secs(1);
/// A watch that is silent for this long, even after a progress request, is reopened, as its connection may be dead.
const WATCH_SILENCE: Duration = Duration::from_secs(2);

/// Returns the time between two status requests to one member. It is longer on slow clusters, because every request costs an
/// emulated member CPU time.
pub(crate) fn pace(median: Duration, election: Duration) -> Duration {
    SAMPLE_EVERY.max(median / 4).max(election / 20).min(SLOWEST_PACE)
}

/// The background tasks that sample and watch each etcd member.
pub(crate) struct Telemetry {
    samples: Arc<Mutex<Vec<Sample>>>,
    logs: Vec<Arc<Mutex<WatchLog>>>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Telemetry {
    /// Starts to ask each member for its status at the interval `every`, and to watch the keys below `prefix` from the revision
    /// `from` on.
    pub(crate) fn start(etcd_cluster: &EtcdCluster, prefix: &str, from: i64, every: Duration, clock: Clock) -> Telemetry {
        let samples = Arc::new(Mutex::new(Vec::new()));
        let (stop, stopped) = watch::channel(false);
        let mut tasks = JoinSet::new();
        let mut logs = Vec::new();
        for member in 0..etcd_cluster.members.len() {
            let Some(status_link) = etcd_cluster.link(member) else { continue };
            let Some(watch_link) = etcd_cluster.link(member) else { continue };
            let sampler =
                Sampler { link: status_link, member, timeout: etcd_cluster.ask_timeout(), clock, samples: samples.clone() };
            tasks.spawn(sampler.keep_sampling(every, stopped.clone()));
            let log = Arc::new(Mutex::new(WatchLog { member, from, ..WatchLog::default() }));
            tasks.spawn(watch_loop(watch_link, prefix.to_owned(), from, log.clone(), stopped.clone()));
            logs.push(log);
        }
        Telemetry { samples, logs, stop, tasks }
    }

    /// A copy of the samples so far, ordered by response time.
    pub(crate) fn recorded(&self) -> Vec<Sample> {
        lock(&self.samples).clone()
    }

    /// Highest revision that each watch has delivered.
    pub(crate) fn watched_revisions(&self) -> Vec<i64> {
        self.logs.iter().map(|log| lock(log).changes.last().map_or(0, |change| change.revision)).collect()
    }

    pub(crate) async fn finish(mut self) -> (Vec<Sample>, Vec<WatchLog>) {
        let _ = self.stop.send(true);
        self.tasks.abort_all();
        while self.tasks.join_next().await.is_some() {}
        let mut samples = std::mem::take(&mut *lock(&self.samples));
        samples.sort_by_key(|sample| sample.at);
        (samples, self.logs.iter().map(|log| lock(log).clone()).collect())
    }
}

/// Asks one member for its status.
#[derive(Clone)]
struct Sampler {
    link: Arc<Link>,
    member: Member,
    timeout: Duration,
    clock: Clock,
    samples: Arc<Mutex<Vec<Sample>>>,
}

impl Sampler {
    /// Starts a request at each tick, without waiting for earlier ones to end.
    async fn keep_sampling(self, interval: Duration, stopped: watch::Receiver<bool>) {
        let mut ticker = cluster_time::interval(interval);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut requests = JoinSet::new();
        while !*stopped.borrow() {
            ticker.tick().await;
            while requests.try_join_next().is_some() {}
            requests.spawn(self.clone().take_sample());
        }
    }

    async fn take_sample(self) {
        let sent = self.clock.now();
        let (status, error) = match self.link.status(self.timeout).await {
            Ok(status) => (Some(status), None),
            Err(error) => (None, Some(error.to_string())),
        };
        lock(&self.samples).push(Sample { member: self.member, sent, at: self.clock.now(), status, error });
    }
}

/// Watches one member, reconnecting as needed, until stopped or until the history it needs has been compacted.
async fn watch_loop(link: Arc<Link>, prefix: String, from: i64, log: Arc<Mutex<WatchLog>>, stopped: watch::Receiver<bool>) {
    let mut next = from;
    while !*stopped.borrow() {
        match follow(&link, &prefix, &mut next, &log).await {
            Ok(()) | Err(EtcdError::Silent(_)) => (),
            // A member that is down refuses connections immediately.
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
        if lock(&log).broken.is_some() {
            return;
        }
    }
}

/// Opens one watch at the revision `next`, and adds its changes to `log` until it ends or falls silent. Advances `next`, so that
/// the following watch continues without a gap. Marks the log as broken if that revision has been compacted.
async fn follow(link: &Link, prefix: &str, next: &mut i64, log: &Mutex<WatchLog>) -> Result<(), EtcdError> {
    let options = WatchOptions::new().with_prefix().with_start_revision(*next);
    let opening = async { Ok::<_, EtcdError>(link.client().await?.watch(prefix, Some(options)).await?) };
    let opened = cluster_time::timeout(WATCH_SILENCE, opening).await;
    let mut stream = opened.unwrap_or(Err(EtcdError::Silent(WATCH_SILENCE)))?;
    lock(log).connections += 1;
    loop {
        let message = cluster_time::timeout(WATCH_SILENCE, next_message(&mut stream)).await;
        let Ok(message) = message else { return Err(EtcdError::Silent(WATCH_SILENCE)) };
        let Some(message) = message? else { return Ok(()) };
        link.record_response();
        if message.canceled() {
            if message.compact_revision() > 0 {
                let broken = format!("history before revision {} was compacted", message.compact_revision());
                lock(log).broken = Some(broken);
            }
            return Ok(());
        }
        let changes = puts(prefix, message.events());
        if let Some(last) = changes.last() {
            *next = last.revision + 1;
        } else if let Some(revision) = progress(&message) {
            *next = (*next).max(revision + 1);
        }
        lock(log).changes.extend(changes);
    }
}

/// Waits for a message, and requests a progress notification if the watch is quiet. Otherwise a quiet watch would be reopened at
/// its last change, which a compaction may have removed in the meantime.
async fn next_message(stream: &mut WatchStream) -> Result<Option<WatchResponse>, etcd_client::Error> {
    if let Ok(message) = cluster_time::timeout(WATCH_SILENCE / 2, stream.message()).await {
        return message;
    }
    stream.request_progress().await?;
    stream.message().await
}

/// The revision of a progress notification: etcd has delivered all changes up to it. The confirmation of a new watch has no
/// events either, but older changes may still follow it.
fn progress(message: &WatchResponse) -> Option<i64> {
    let is_notification = message.events().is_empty() && !message.created();
    message.header().filter(|_| is_notification).map(|header| header.revision())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_clusters_are_polled_less_often() {
        let ms = Duration::from_millis;
        assert_eq!(pace(ms(5), ms(1000)), ms(100));
        assert_eq!(pace(ms(100), ms(10_000)), ms(500));
        assert_eq!(pace(ms(2400), ms(10_000)), ms(600));
        assert_eq!(pace(ms(9000), ms(10_000)), ms(1000));
    }
}
