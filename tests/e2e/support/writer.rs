//! A client that writes to etcd or the API, as fast as the program can start, while a test acts on the cluster.
//! Every acknowledged write must be present afterwards. It writes through `ktcw-vm etcdctl` and `ktcw-vm kubectl`,
//! as a user would, and counts only commands that exit with 0.

use super::rig::{Rig, host_seconds, host_time, step};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// What has been acknowledged: key → value.
pub(crate) type Acknowledged = BTreeMap<String, String>;

/// The pause between API writes. Without it, the load on the host would slow the API down.
const WRITE_PAUSE: Duration = Duration::from_millis(200);

/// Writes keys made of `prefix` and a counter that starts at `first`, until `work` is done. Returns the result of `work` and the
/// acknowledged writes. A panic in `work` propagates once the writer has stopped.
pub(crate) fn written_while<T>(rig: &Rig, prefix: &str, first: usize, work: impl FnOnce() -> T) -> (T, Acknowledged) {
    written_every(rig, prefix, first, Duration::ZERO, work)
}

/// The same, with a pause after each write, in cluster time.
pub(crate) fn written_every<T>(
    rig: &Rig,
    prefix: &str,
    first: usize,
    rest: Duration,
    work: impl FnOnce() -> T,
) -> (T, Acknowledged) {
    let timeout = format!("--command-timeout={}s", host_seconds(2));
    let put = |key: &str, value: &str| rig.run(&["etcdctl", "put", key, value, &timeout]).code == 0;
    let (done, written) = writing(put, (prefix, first), rest, work);
    (done, written.acknowledged)
}

/// Writes to the API instead, through its virtual IP, until `work` is done. Each value gets its own key in a dedicated ConfigMap,
/// so that a later write cannot hide a lost one.
pub(crate) fn api_written_while<T>(rig: &Rig, config_map: &str, work: impl FnOnce() -> T) -> (T, Written) {
    rig.run(&["kubectl", "create", "configmap", config_map]).exits(0);
    let timeout = format!("--request-timeout={}s", host_seconds(5));
    let put = |key: &str, value: &str| {
        let patch = json!({ "data": { key: value } }).to_string();
        let words = ["kubectl", "patch", "configmap", config_map, "--type=merge", "--patch", &patch, &timeout];
        rig.run(&words).code == 0
    };
    writing(put, ("n", 0), WRITE_PAUSE, work)
}

/// What a writer wrote.
pub(crate) struct Written {
    pub acknowledged: Acknowledged,
    /// The longest period without an acknowledged write.
    pub silence: Duration,
}

fn writing<T>(
    put: impl Fn(&str, &str) -> bool + Sync,
    (prefix, first): (&str, usize),
    rest: Duration,
    work: impl FnOnce() -> T,
) -> (T, Written) {
    let pause = host_time(rest);
    let over = AtomicBool::new(false);
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut acknowledged = Acknowledged::new();
            let mut moments = Vec::new();
            for n in first..first + 1_000_000 {
                if over.load(Ordering::SeqCst) {
                    break;
                }
                let key = format!("{prefix}{n}");
                let value = n.to_string();
                if put(&key, &value) {
                    acknowledged.insert(key, value);
                    moments.push(begun.elapsed());
                }
                std::thread::sleep(pause);
            }
            Written { acknowledged, silence: silence(&moments, begun.elapsed()) }
        });
        let worked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        over.store(true, Ordering::SeqCst);
        let written = writer.join().expect("the writer ends");
        match worked {
            Ok(done) => (done, written),
            Err(why) => std::panic::resume_unwind(why),
        }
    })
}

/// The longest gap between these times, including the gaps at the start and the end.
fn silence(moments: &[Duration], end: Duration) -> Duration {
    let begins = std::iter::once(&Duration::ZERO).chain(moments);
    begins.zip(moments.iter().chain([&end])).map(|(begin, end)| end.saturating_sub(*begin)).max().unwrap_or_default()
}

/// Writes one key to etcd.
#[track_caller]
pub(crate) fn put(rig: &Rig, key: &str, value: &str) {
    rig.run(&["etcdctl", "put", key, value]).exits(0);
}

/// A key's value in etcd; empty if the key does not exist.
#[track_caller]
pub(crate) fn get(rig: &Rig, key: &str) -> String {
    rig.run(&["etcdctl", "get", key, "--print-value-only"]).exits(0).out.trim().to_owned()
}

/// The etcd keys and values under a prefix.
#[track_caller]
pub(crate) fn there(rig: &Rig, prefix: &str) -> Acknowledged {
    let output = rig.run(&["etcdctl", "get", prefix, "--prefix"]).exits(0).out;
    let lines: Vec<&str> = output.lines().collect();
    lines.chunks(2).map(|pair| (pair[0].to_owned(), pair.get(1).copied().unwrap_or_default().to_owned())).collect()
}

/// A ConfigMap's data.
#[track_caller]
pub(crate) fn there_in(rig: &Rig, config_map: &str) -> Acknowledged {
    let map = rig.run(&["kubectl", "get", "configmap", config_map, "-o", "json"]).exits(0).json();
    serde_json::from_value(map["data"].clone()).expect("a map of text")
}

/// The acknowledged writes that are missing or changed; empty if nothing was lost.
pub(crate) fn lost(acknowledged: &Acknowledged, there: &Acknowledged) -> Vec<String> {
    acknowledged.iter().filter(|(key, value)| there.get(*key) != Some(value)).map(|(key, _)| key.clone()).collect()
}

/// Which of the writes acknowledged during a save are in the snapshot, given the data found after restoring it. Writes are
/// sequential, so it must hold all of them up to some point. Returns `Err` if a write is present although an earlier one is
/// missing.
pub(crate) fn up_to_a_moment(acknowledged: &Acknowledged, there: &Acknowledged) -> Result<Acknowledged, Vec<String>> {
    let mut in_order: Vec<(&String, &String)> = acknowledged.iter().collect();
    in_order.sort_by_key(|(_, number)| number.parse::<usize>().ok());
    let moment = in_order.iter().position(|(key, _)| !there.contains_key(*key)).unwrap_or(in_order.len());
    let (before, after) = in_order.split_at(moment);
    let unexpected: Vec<String> =
        after.iter().filter(|(key, _)| there.contains_key(*key)).map(|(key, _)| (*key).clone()).collect();
    let before = before.iter().map(|(key, number)| ((*key).clone(), (*number).clone())).collect();
    if unexpected.is_empty() { Ok(before) } else { Err(unexpected) }
}

/// Asserts that the writer wrote something and that all of it is present.
#[track_caller]
pub(crate) fn all_kept(rig: &Rig, prefix: &str, acknowledged: &Acknowledged) {
    all_there(acknowledged, &there(rig, prefix));
}

/// The same, for data that has already been read.
#[track_caller]
pub(crate) fn all_there(acknowledged: &Acknowledged, there: &Acknowledged) {
    assert!(acknowledged.len() > 5, "too few writes were acknowledged");
    assert_eq!(lost(acknowledged, there), Vec::<String>::new(), "acknowledged writes were lost");
    step(&format!("{} writes were acknowledged meanwhile, and none was lost", acknowledged.len()));
}

fn of(pairs: &[(&str, &str)]) -> Acknowledged {
    pairs.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect()
}

pub(crate) fn a_snapshot_contains_a_prefix_of_the_writes() {
    // In the order of their numbers, not of their names.
    let all = of(&[("a9", "9"), ("a10", "10"), ("a11", "11")]);
    assert_eq!(up_to_a_moment(&all, &of(&[("a9", "9"), ("a10", "10")])), Ok(of(&[("a9", "9"), ("a10", "10")])));
    assert_eq!(up_to_a_moment(&all, &all), Ok(all.clone()));
    assert_eq!(up_to_a_moment(&all, &of(&[("a9", "9"), ("a11", "11")])), Err(vec!["a11".to_owned()]));
}

pub(crate) fn silence_is_counted_before_the_first_write_and_after_the_last_too() {
    let longest = |moments: &[u64], end| {
        let moments: Vec<Duration> = moments.iter().copied().map(Duration::from_secs).collect();
        silence(&moments, Duration::from_secs(end)).as_secs()
    };
    assert_eq!([longest(&[1, 2, 9], 10), longest(&[5, 6], 7), longest(&[1, 2], 8), longest(&[], 4)], [7, 5, 6, 4]);
}

pub(crate) fn missing_or_changed_writes_count_as_lost() {
    let acknowledged = of(&[("a", "1"), ("b", "2"), ("c", "3")]);
    assert_eq!(lost(&acknowledged, &acknowledged), Vec::<String>::new());
    assert_eq!(lost(&acknowledged, &of(&[("a", "1"), ("b", "1"), ("d", "4")])), ["b", "c"]);
}
