//! The client load on etcd during a drill. Records every request and its result.
//!
//! Clients never wait for their previous request and never retry, and every written value is unique.

use etcd_client::GetOptions;
use ktcw_adapters::etcd::link::{EtcdError, Link};
use ktcw_fault::etcd::EtcdCluster;
use ktcw_fault::model::clock::{At, Clock, micros};
use ktcw_judge::file::drill::Keys;
use ktcw_judge::history::ops::{Answer, Code, Member, Op, OpKind, Outcome, Session, classify};
use ktcw_model::cluster_time;
use ktcw_model::mutex::lock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Settings of the load.
#[derive(Debug, Clone)]
pub(crate) struct LoadPlan {
    /// Prefix of all keys, ending with '/'.
    pub prefix: String,
    /// Time between two writes of one client. `EtcdLoad::set_interval` changes it.
    pub interval: Duration,
    pub keys: Keys,
    /// Request timeout. It must be longer than etcd's own (5 s and two election timeouts), to receive etcd's final response.
    pub timeout: Duration,
    /// Without a response after this time, the failover client turns to the next member. `EtcdLoad::set_failover_baseline` can
    /// raise it.
    pub failover_after: Duration,
    /// The first member that the failover client uses.
    pub first: Member,
}

/// A client that has this many open requests skips further ones.
const MAX_OPEN: usize = 512;
/// A reader sends one request per this many writes of a writer.
const READ_EVERY: u32 = 4;

/// The end time of a request that is still open.
const STILL_OPEN: At = At::NEVER;

/// All requests so far. A request is added as unknown when it begins, and updated when it ends.
#[derive(Default)]
pub(crate) struct Recorder {
    ops: Mutex<Vec<Op>>,
}

impl Recorder {
    /// Adds an open request, and returns its index for `end`.
    fn begin(&self, op: Op) -> usize {
        let mut ops = lock(&self.ops);
        ops.push(op);
        ops.len() - 1
    }

    /// Records the result of a request. A response has the value that was read, if any.
    fn end(&self, index: usize, ended: At, result: Result<(Answer, Option<u64>), EtcdError>) {
        let mut ops = lock(&self.ops);
        let Some(op) = ops.get_mut(index) else { return };
        op.ret = ended;
        match result {
            Ok((answer, value)) => {
                op.outcome = Outcome::Ok;
                op.answer = Some(answer);
                if op.kind != OpKind::Write {
                    op.value = value;
                }
            }
            Err(error) => {
                op.outcome = classify(error.code().map(Code));
                op.error = Some(error.to_string());
            }
        }
    }

    /// Returns the members through which no write has succeeded that began after `after`.
    pub(crate) fn silent(&self, after: At, member_count: usize) -> Vec<Member> {
        let ops = lock(&self.ops);
        let recent = ops.iter().rev().take_while(|op| op.inv >= after);
        let acked_sessions: Vec<Session> = recent.filter(|op| op.acked()).map(|op| op.session).collect();
        (0..member_count).filter(|member| !acked_sessions.contains(&Session::Pinned(*member))).collect()
    }

    /// Returns a copy of all requests so far. Open ones get the result unknown, ending `now`.
    pub(crate) fn recorded(&self, now: At) -> Vec<Op> {
        let mut ops = lock(&self.ops).clone();
        for op in ops.iter_mut().filter(|op| op.ret == STILL_OPEN) {
            op.ret = now;
            op.error = Some("still open when the run ended".to_owned());
        }
        ops
    }
}

/// A running load.
pub(crate) struct EtcdLoad {
    pub recorder: Arc<Recorder>,
    shared: Arc<Shared>,
    stop: watch::Sender<bool>,
    interval: watch::Sender<Duration>,
    tasks: JoinSet<()>,
}

/// What all clients of the load share.
struct Shared {
    etcd_cluster: EtcdCluster,
    plan: LoadPlan,
    clock: Clock,
    recorder: Arc<Recorder>,
    /// The next value to write, from 1. Each is used once.
    next_value: AtomicU64,
    /// The member that the failover client uses.
    current: AtomicUsize,
    /// How long the failover client waits for a response, in µs.
    failover_after: AtomicU64,
    /// Whether the last request of any client to each member has failed. The balancer of etcd's own client tracks broken
    /// connections in the same way.
    failing: Vec<AtomicBool>,
    /// The last value written successfully. Readers of single keys read it.
    acked: AtomicU64,
}

impl EtcdLoad {
    /// Starts one failover writer, and a pinned writer and two readers per member. Each has its own connections, so that a member
    /// that hangs does not block other clients.
    pub(crate) fn start(etcd_cluster: &EtcdCluster, plan: LoadPlan, clock: Clock) -> EtcdLoad {
        let recorder = Arc::new(Recorder::default());
        let (stop, stopped) = watch::channel(false);
        let (interval, pace) = watch::channel(plan.interval);
        let shared = Arc::new(Shared {
            etcd_cluster: etcd_cluster.clone(),
            current: AtomicUsize::new(plan.first),
            failover_after: AtomicU64::new(micros(plan.failover_after)),
            plan,
            clock,
            recorder: recorder.clone(),
            next_value: AtomicU64::new(1),
            failing: etcd_cluster.members.iter().map(|_| AtomicBool::new(false)).collect(),
            acked: AtomicU64::new(0),
        });
        let mut sessions = vec![Session::Failover];
        for member in 0..etcd_cluster.members.len() {
            sessions.extend([Session::Pinned(member), Session::Reader(member), Session::Serial(member)]);
        }
        let mut tasks = JoinSet::new();
        let count = sessions.len() as u32;
        for (i, session) in sessions.into_iter().enumerate() {
            // The clients are staggered, for a finer time resolution across all clients.
            let offset = shared.plan.interval * i as u32 / count;
            tasks.spawn(session_loop(shared.clone(), session, offset, pace.clone(), stopped.clone()));
        }
        EtcdLoad { recorder, shared, stop, interval, tasks }
    }

    /// Changes the time between two writes of one client.
    pub(crate) fn set_interval(&self, interval: Duration) {
        self.interval.send_replace(interval);
    }

    /// The current time between two writes of one client.
    pub(crate) fn interval(&self) -> Duration {
        *self.interval.borrow()
    }

    /// Makes the failover client use this member, until a request to it fails or times out.
    pub(crate) fn prefer_member(&self, member: Member) {
        self.shared.current.store(member, Ordering::Relaxed);
    }

    /// Like `prefer_member`, and raises the failover delay to twice the `slowest` latency seen without a fault.
    pub(crate) fn set_failover_baseline(&self, member: Member, slowest: Duration) {
        self.shared.failover_after.fetch_max(micros(slowest * 2), Ordering::Relaxed);
        self.prefer_member(member);
    }

    /// Stops sending requests, waits up to `grace` for open ones, and returns all.
    pub(crate) async fn finish(mut self, clock: Clock, grace: Duration) -> Vec<Op> {
        let _ = self.stop.send(true);
        let all = async { while self.tasks.join_next().await.is_some() {} };
        let _ = cluster_time::timeout(grace, all).await;
        self.tasks.abort_all();
        self.recorder.recorded(clock.now())
    }
}

/// Returns the timer for the requests of one client. It ticks first after `delay`, and less often for readers than for writers.
fn ticker(session: Session, write_interval: Duration, delay: Duration) -> tokio::time::Interval {
    let interval = match session {
        Session::Failover | Session::Pinned(_) => write_interval,
        Session::Reader(_) | Session::Serial(_) => write_interval * READ_EVERY,
    };
    let mut ticker = cluster_time::interval_at(cluster_time::Instant::now() + delay, interval);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    ticker
}

/// Runs one client: starts a request at each tick, from `offset` on, until the load is stopped. Then waits for its open requests.
/// `pace` has the current time between two writes.
async fn session_loop(
    shared: Arc<Shared>,
    session: Session,
    offset: Duration,
    mut pace: watch::Receiver<Duration>,
    mut stopped: watch::Receiver<bool>,
) {
    let links: Vec<Arc<Link>> = (0..shared.etcd_cluster.members.len()).filter_map(|i| shared.etcd_cluster.link(i)).collect();
    let mut tick = ticker(session, *pace.borrow_and_update(), offset);
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            _ = stopped.changed() => break,
            // The sender lives as long as the load.
            Ok(()) = pace.changed() => {
                let interval = *pace.borrow_and_update();
                // Keep the clients staggered.
                let first = offset.mul_f64(interval.as_secs_f64() / shared.plan.interval.as_secs_f64().max(0.001));
                tick = ticker(session, interval, first);
                continue;
            }
            _ = tick.tick() => (),
        }
        while requests.try_join_next().is_some() {}
        if requests.len() >= MAX_OPEN {
            continue;
        }
        let member = match session {
            Session::Failover => shared.current.load(Ordering::Relaxed) % links.len().max(1),
            Session::Pinned(member) | Session::Reader(member) | Session::Serial(member) => member,
        };
        if let Some(link) = links.get(member) {
            requests.spawn(request(shared.clone(), session, member, link.clone()));
        }
    }
    while requests.join_next().await.is_some() {}
}

/// Sends one request of a client to a member, and records it. It is recorded before it is sent, so that a write that never gets
/// an answer is still known to the judge.
async fn request(shared: Arc<Shared>, session: Session, member: Member, link: Arc<Link>) {
    let kind = match session {
        Session::Failover | Session::Pinned(_) => OpKind::Write,
        Session::Reader(_) => OpKind::Read,
        Session::Serial(_) => OpKind::SerialRead,
    };
    let value = (kind == OpKind::Write).then(|| shared.next_value.fetch_add(1, Ordering::Relaxed));
    let key = key(&shared, session, value);
    let index = shared.recorder.begin(Op {
        session,
        kind,
        key: key.clone(),
        value,
        member,
        inv: shared.clock.now(),
        ret: STILL_OPEN,
        outcome: Outcome::Unknown,
        answer: None,
        error: None,
    });
    let path = format!("{}{key}", shared.plan.prefix);
    let asked = async {
        match value {
            Some(value) => put(&link, &path, value, shared.plan.timeout).await,
            None => get(&link, &path, kind, shared.plan.timeout).await,
        }
    };
    let result = if session == Session::Failover { with_failover(&shared, member, asked).await } else { asked.await };
    if let Some(failing) = shared.failing.get(member) {
        failing.store(result.is_err(), Ordering::Relaxed);
    }
    if let (Ok(_), Some(value)) = (&result, value) {
        shared.acked.fetch_max(value, Ordering::Relaxed);
    }
    shared.recorder.end(index, shared.clock.now(), result);
}

/// Awaits a request of the failover client. If it fails or is slow, the client's next requests go to another member.
async fn with_failover<T>(
    shared: &Shared,
    member: Member,
    request: impl Future<Output = Result<T, EtcdError>>,
) -> Result<T, EtcdError> {
    tokio::pin!(request);
    let failover_after = Duration::from_micros(shared.failover_after.load(Ordering::Relaxed));
    let Ok(result) = cluster_time::timeout(failover_after, &mut request).await else {
        fail_over(shared, member);
        return request.await;
    };
    if result.is_err() {
        fail_over(shared, member);
    }
    result
}

/// Moves the failover client from `member` to the next working one, like etcd's own client, unless another request has already
/// done so.
fn fail_over(shared: &Shared, member: Member) {
    let failing: Vec<bool> = shared.failing.iter().map(|failing| failing.load(Ordering::Relaxed)).collect();
    let current = shared.current.load(Ordering::Relaxed);
    if current % failing.len().max(1) == member {
        let next = next_member(&failing, current);
        let _ = shared.current.compare_exchange(current, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Returns the next member after `current` that is not failing, or simply the next if all others are failing. Both numbers are
/// counted without wrapping around, so they name a member only modulo the number of members.
fn next_member(failing: &[bool], current: usize) -> usize {
    let count = failing.len().max(1);
    let working = (current + 1..current + count).find(|turn| failing.get(turn % count) == Some(&false));
    working.unwrap_or(current + 1)
}

/// Returns the key of a request, without the prefix. `value` is what it writes, or `None` for a read.
fn key(shared: &Shared, session: Session, value: Option<u64>) -> String {
    match (shared.plan.keys, session, value) {
        (Keys::Append, _, Some(value)) => format!("log/{value}"),
        (Keys::Append, _, None) => format!("log/{}", shared.acked.load(Ordering::Relaxed)),
        (Keys::Registers, Session::Failover, _) => "failover".to_owned(),
        // Readers read the key that most clients write.
        (Keys::Registers, ..) => "shared".to_owned(),
    }
}

async fn put(link: &Link, key: &str, value: u64, timeout: Duration) -> Result<(Answer, Option<u64>), EtcdError> {
    let response = link.ask(timeout, |mut client| async move { client.put(key, value.to_string(), None).await }).await?;
    let (revision, term) = response.header().map_or((0, 0), |header| (header.revision(), header.raft_term()));
    Ok((Answer { revision, mod_revision: revision, term }, Some(value)))
}

async fn get(link: &Link, key: &str, kind: OpKind, timeout: Duration) -> Result<(Answer, Option<u64>), EtcdError> {
    let options = (kind == OpKind::SerialRead).then(|| GetOptions::new().with_serializable());
    let response = link.ask(timeout, |mut client| async move { client.get(key, options).await }).await?;
    let (revision, term) = response.header().map_or((0, 0), |header| (header.revision(), header.raft_term()));
    let found = response.kvs().first();
    let value = found.and_then(|kv| std::str::from_utf8(kv.value()).ok()?.parse().ok());
    let mod_revision = found.map_or(0, |kv| kv.mod_revision());
    Ok((Answer { revision, mod_revision, term }, value))
}

/// How long to wait for open requests when the load ends. With long election timeouts, normal writes may take half of one, and a
/// request that is aborted counts as failed.
pub(crate) fn grace_period(election: Duration) -> Duration {
    Duration::from_secs(2).max(election)
}

/// Returns the median latency of a few consecutive writes.
pub(crate) async fn measure(etcd_cluster: &EtcdCluster, key: &str) -> Result<Duration, EtcdError> {
    let link = etcd_cluster.link(0).ok_or_else(|| EtcdError::Other("there is no member".to_owned()))?;
    let mut taken = Vec::new();
    for i in 0..6u8 {
        let start = cluster_time::Instant::now();
        link.ask(etcd_cluster.ask_timeout() * 5, |mut client| async move { client.put(key, [b'0' + i], None).await }).await?;
        taken.push(start.elapsed());
    }
    // The first write included the connection setup.
    taken.remove(0);
    taken.sort_unstable();
    Ok(taken.get(taken.len() / 2).copied().unwrap_or_default())
}

/// The write interval for a cluster: the wanted one, but long enough that the four clients of three members take turns. A higher
/// load keeps etcd busy all the time, and etcd has priority over an API server that restarts on the same node.
pub(crate) fn pace(wanted: Duration, median: Duration) -> Duration {
    wanted.max(median * 4).min(Duration::from_secs(2)).max(wanted)
}

/// The writes that began in a period.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WriteStats {
    pub writes: usize,
    /// How many of them have succeeded.
    pub acked: usize,
    /// Open writes count with their duration so far, because leaving them out would hide the slowest. Failed writes have no
    /// latency.
    pub latencies: Vec<Duration>,
}

pub(crate) fn write_stats(ops: &[Op], from: At, until: At) -> WriteStats {
    let writes: Vec<&Op> = ops.iter().filter(|op| op.is_write() && op.inv >= from && op.inv < until).collect();
    WriteStats {
        writes: writes.len(),
        acked: writes.iter().filter(|op| op.acked()).count(),
        latencies: writes.iter().filter(|op| op.outcome != Outcome::Failed).map(|op| op.latency()).collect(),
    }
}

/// Highest p99 latency of a cluster that is not overloaded, as a fraction of the election timeout.
const MAX_P99: f64 = 0.25;
/// Longest useful write interval, as a fraction of the election timeout. With a longer one, gaps between writes would look like
/// outages.
const MAX_INTERVAL: f64 = 0.2;

/// Returns a longer interval for an overloaded cluster, or `None` if it is not overloaded, or if a longer interval could not
/// detect outages.
///
/// The latency of single writes is no guide: with three VMs on two slow cores, one write takes 20 ms, but at a hundred per
/// second each takes 200 ms, and elections happen without a fault.
pub(crate) fn slower_if_overloaded(interval: Duration, p99: Duration, election: Duration) -> Option<Duration> {
    if p99 > election.mul_f64(MAX_P99) { slower(interval, election) } else { None }
}

/// Returns twice the interval, unless that is too long to detect outages.
pub(crate) fn slower(interval: Duration, election: Duration) -> Option<Duration> {
    Some(interval * 2).filter(|slower| *slower <= election.mul_f64(MAX_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_write_interval_grows_with_latency_but_never_shrinks() {
        let ms = Duration::from_millis;
        assert_eq!(pace(ms(25), ms(2)), ms(25));
        assert_eq!(pace(ms(25), ms(40)), ms(160));
        assert_eq!(pace(ms(25), ms(1700)), ms(2000));
    }

    #[test]
    fn an_overloaded_cluster_gets_a_longer_interval_up_to_the_limit() {
        let ms = Duration::from_millis;
        assert_eq!(slower_if_overloaded(ms(25), ms(250), ms(1000)), None, "not overloaded");
        assert_eq!(slower_if_overloaded(ms(25), ms(251), ms(1000)), Some(ms(50)));
        assert_eq!(slower_if_overloaded(ms(41), ms(600), ms(1000)), Some(ms(82)));
        assert_eq!(slower_if_overloaded(ms(100), ms(600), ms(1000)), Some(ms(200)));
        assert_eq!(slower_if_overloaded(ms(101), ms(600), ms(1000)), None, "too long to detect outages");
        assert_eq!(slower_if_overloaded(ms(2000), ms(1700), ms(5000)), None, "already at the limit");
        assert_eq!((slower(ms(100), ms(1000)), slower(ms(101), ms(1000))), (Some(ms(200)), None));
    }

    #[test]
    fn failover_picks_the_next_working_member() {
        assert_eq!(next_member(&[false, false, false], 0), 1);
        assert_eq!(next_member(&[false, false, true], 1), 3, "skips the failing member and wraps around");
        assert_eq!(next_member(&[true, true, true], 4), 5);
        assert_eq!(next_member(&[true, false, true], 1), 2, "never the current member");
        assert_eq!(next_member(&[false], 0), 1);
    }

    /// A write without a response.
    fn open(inv: u64) -> Op {
        Op {
            session: Session::Failover,
            kind: OpKind::Write,
            key: "k".to_owned(),
            value: Some(1),
            member: 0,
            inv: At(inv),
            ret: STILL_OPEN,
            outcome: Outcome::Unknown,
            answer: None,
            error: None,
        }
    }

    /// Seen under emulation: 33 of 48 writes had succeeded quickly, and the cluster was not considered overloaded.
    #[test]
    fn an_open_write_counts_with_its_duration_so_far() {
        let recorder = Recorder::default();
        for at in [5, 10, 15, 20, 90] {
            recorder.begin(open(at));
        }
        recorder.end(0, At(7), Ok((Answer { revision: 3, mod_revision: 3, term: 1 }, Some(1))));
        recorder.end(1, At(11), Err(EtcdError::Other("refused".to_owned())));
        let mut ops = recorder.recorded(At(100));
        let us = Duration::from_micros;
        assert_eq!(
            write_stats(&ops, At(5), At(90)),
            WriteStats { writes: 4, acked: 1, latencies: vec![us(2), us(1), us(85), us(80)] }
        );
        ops[1].outcome = Outcome::Failed;
        assert_eq!(write_stats(&ops, At(5), At(90)), WriteStats { writes: 4, acked: 1, latencies: vec![us(2), us(85), us(80)] });
        assert_eq!(write_stats(&ops, At(10), At(20)), WriteStats { writes: 2, acked: 0, latencies: vec![us(85)] });
    }

    /// A baseline with writes of half an election timeout is accepted, and 2 % of the writes may take longer.
    #[test]
    fn writes_as_slow_as_the_baseline_can_finish_in_the_grace_period() {
        for election in [Duration::from_secs(1), Duration::from_secs(5)] {
            assert!(grace_period(election) >= election.mul_f64(ktcw_judge::check::etcd::SLOWEST_WRITE) * 2);
        }
    }

    #[test]
    fn a_request_still_open_at_the_end_is_unknown() {
        let recorder = Recorder::default();
        let op = open(5);
        let first = recorder.begin(op.clone());
        let _ = recorder.begin(op);
        recorder.end(first, At(7), Ok((Answer { revision: 3, mod_revision: 3, term: 1 }, Some(1))));
        let ops = recorder.recorded(At(9));
        assert_eq!((ops[0].outcome, ops[0].ret), (Outcome::Ok, At(7)));
        assert_eq!((ops[1].outcome, ops[1].ret), (Outcome::Unknown, At(9)));
        assert!(ops[1].error.is_some());
    }
}
