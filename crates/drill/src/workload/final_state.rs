//! Reads the state of the cluster after the load has ended (log, hashes, member lists, alarms).

use crate::workload::etcd_keys::{Replay, read_prefix, replay};
use crate::workload::telemetry::Telemetry;
use futures::future::join_all;
use ktcw_adapters::etcd::link::{EtcdError, Link};
use ktcw_fault::etcd::{EtcdCluster, list_alarms, statuses};
use ktcw_fault::model::injector::Injector;
use ktcw_judge::check::id::CheckId;
use ktcw_judge::file::drill::Keys;
use ktcw_judge::history::etcd::{FinalState, Hashed, LogSource, WatchLog};
use ktcw_judge::history::ops::{Change, Member};
use ktcw_judge::history::record::Record;
use ktcw_model::cluster_time::sleep;
use ktcw_model::wait;
use ktcw_model::wait::Readiness;
use std::sync::Arc;
use std::time::Duration;

/// How often to compare the hashes, a second apart, before reporting a difference.
const HASH_ROUNDS: u32 = 7;

/// The changes found at the end of a run. With `LogSource::Watches` these are only the keys still in the store.
pub(crate) struct FinalLog {
    pub log: Vec<Change>,
    pub source: LogSource,
    /// Revision of the store at the time of the read.
    pub revision: i64,
}

/// Reads the final log: finds the last revision with a linearizable read, then replays the history up to it.
pub(crate) async fn read_log(etcd_cluster: &EtcdCluster, prefix: &str, record: &Record, telemetry: &Telemetry) -> FinalLog {
    match try_read_log(etcd_cluster, prefix, record, telemetry).await {
        Ok(reading) => reading,
        Err(why) => FinalLog { log: vec![], source: LogSource::Missing(why), revision: 0 },
    }
}

/// Reads the log from the best source that there is: the keys themselves if each was written once, or else a replay of etcd's
/// history, or else, if that was compacted, the watches of the run. The error says why there is none.
/// In the last case, it returns only the keys that are still stored, and the caller builds the log from the watches.
async fn try_read_log(
    etcd_cluster: &EtcdCluster,
    prefix: &str,
    record: &Record,
    telemetry: &Telemetry,
) -> Result<FinalLog, String> {
    let deadline = etcd_cluster.ask_timeout() * 5;
    let (revision, stored) = first_answer(etcd_cluster, |link| async move { read_prefix(&link, prefix, deadline).await }).await?;
    let last_change = stored.iter().map(|change| change.revision).max().unwrap_or(0);
    // I10 is the invariant that watches deliver every change.
    if !record.drill.expect.waive.iter().any(|id| id == CheckId::I10.as_str()) {
        await_watches(telemetry, last_change, etcd_cluster.ask_timeout() * 2).await;
    }
    if record.drill.load.keys == Keys::Append {
        return Ok(FinalLog { log: stored, source: LogSource::Keys, revision });
    }

    let lowest_answered = record.ops.iter().filter_map(|op| op.answer).map(|answer| answer.revision).min();
    let Some(from) = replay_start(lowest_answered, last_change) else {
        return Ok(FinalLog { log: vec![], source: LogSource::Replay, revision });
    };
    match first_answer(etcd_cluster, |link| async move { replay(&link, prefix, from, last_change, deadline).await }).await? {
        Replay::Complete(mut log) => {
            log.retain(|change| change.revision <= last_change);
            Ok(FinalLog { log, source: LogSource::Replay, revision })
        }
        // A watch that delivered the last change has seen the complete history.
        Replay::Compacted if telemetry.watched_revisions().into_iter().any(|delivered| delivered >= last_change) => {
            Ok(FinalLog { log: stored, source: LogSource::Watches, revision })
        }
        Replay::Compacted => Err("history was compacted, and no watch delivered the last change".to_owned()),
    }
}

/// Gives the watches time to catch up with a revision. Changes that they miss after this count as failures.
async fn await_watches(telemetry: &Telemetry, revision: i64, timeout: Duration) {
    let caught_up = wait::until(
        "the watches",
        timeout,
        Duration::from_millis(50),
        |_| (),
        || async {
            let behind = telemetry.watched_revisions().into_iter().filter(|delivered| *delivered < revision).count();
            if behind == 0 { Readiness::Ready(()) } else { Readiness::NotYet(format!("{behind} watches are behind")) }
        },
    );
    let _ = caught_up.await;
}

/// Returns the revision at which to start the replay: the lowest one in any response, but at most `last`, in case the store was
/// reset to an older state. Returns `None` if the store has no keys of the run, as the replay would wait forever.
fn replay_start(lowest_answered: Option<i64>, last: i64) -> Option<i64> {
    (last > 0).then(|| lowest_answered.unwrap_or(1).clamp(1, last))
}

/// Asks the members one after the other and returns the first successful response. The error lists all failures.
async fn first_answer<T, Asked>(etcd_cluster: &EtcdCluster, ask: impl Fn(Arc<Link>) -> Asked) -> Result<T, String>
where
    Asked: Future<Output = Result<T, EtcdError>>,
{
    let mut refused = Vec::new();
    for (i, member) in etcd_cluster.members.iter().enumerate() {
        let Some(link) = etcd_cluster.link(i) else { continue };
        match ask(link).await {
            Ok(answer) => return Ok(answer),
            Err(error) => refused.push(format!("{}: {error}", member.node)),
        }
    }
    Err(if refused.is_empty() { "there is no member".to_owned() } else { refused.join("; ") })
}

/// All changes delivered by any watch, without duplicates.
pub(crate) fn merge_watches(watches: &[WatchLog]) -> Vec<Change> {
    let mut all: Vec<Change> = watches.iter().flat_map(|watch| watch.changes.iter().cloned()).collect();
    all.sort();
    all.dedup();
    all
}

/// Removes delivered changes that the store has lost: those newer than the current value of their key. `held` are the current
/// keys, read at `revision`; changes after that are kept.
pub(crate) fn surviving_changes(delivered: Vec<Change>, held: &[Change], revision: i64) -> Vec<Change> {
    let newest = |key: &str| held.iter().find(|change| change.key == key).map_or(0, |change| change.revision);
    delivered.into_iter().filter(|change| change.revision > revision || change.revision <= newest(&change.key)).collect()
}

/// Reads hashes, IDs, member lists, alarms, logs and process identities of all members.
pub(crate) async fn read_members(etcd_cluster: &EtcdCluster, injector: &dyn Injector, after: &mut FinalState) {
    read_hashes(etcd_cluster, after).await;
    let lists = (0..etcd_cluster.members.len()).map(|member| async move {
        let link = etcd_cluster.link(member).ok_or("no such member")?;
        link.members(etcd_cluster.ask_timeout()).await.map_err(|error| error.to_string())
    });
    after.lists = join_all(lists).await;
    after.alarms = list_alarms(etcd_cluster).await.map_err(|error| error.message);
    after.alarming_logs = injector.alarming_logs().await.map_err(|error| error.to_string());
    after.incarnations = incarnations(etcd_cluster, injector).await;
    after.processes = injector.processes().await.map_err(|error| error.to_string());
}

/// Reads the ID of each member, and its hash of the history up to a revision that all of them have. Tries again for a few seconds
/// if the hashes differ or one is missing, and keeps the last result.
async fn read_hashes(etcd_cluster: &EtcdCluster, after: &mut FinalState) {
    for round in 0..HASH_ROUNDS {
        if round > 0 {
            sleep(Duration::from_secs(1)).await;
        }
        let statuses = statuses(etcd_cluster).await;
        let revision = statuses.iter().flatten().map(|status| status.revision).min().unwrap_or(0);
        after.hashes = join_all((0..etcd_cluster.members.len()).map(|member| read_hash(etcd_cluster, member, revision))).await;
        after.hash_revision = revision;
        after.ids = statuses.iter().map(|status| status.as_ref().ok().map(|status| status.id)).collect();
        if after.hashes.iter().all(|hashed| hashed.hash.is_ok() && hashed.hash == after.hashes[0].hash) {
            break;
        }
    }
}

async fn read_hash(etcd_cluster: &EtcdCluster, member: Member, revision: i64) -> Hashed {
    let hash = match etcd_cluster.link(member) {
        Some(link) => {
            let answer = link.hash(revision, etcd_cluster.ask_timeout() * 2).await;
            answer.map(|answer| (answer.hash, answer.compact_revision)).map_err(|error| error.to_string())
        }
        None => Err("no such member".to_owned()),
    };
    Hashed { member, hash }
}

/// Returns the identity of each member's etcd process, which changes with a restart. It is `None` where it cannot be read.
pub(crate) async fn incarnations(etcd_cluster: &EtcdCluster, injector: &dyn Injector) -> Vec<Option<String>> {
    join_all(etcd_cluster.members.iter().map(|member| async { injector.incarnation(&member.node).await.ok() })).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_judge::history::samples::leader_kill;
    use std::cell::Cell;

    /// The result when the first `silent` members do not respond, and how many members were asked.
    async fn asked(silent: usize) -> (Result<usize, String>, usize) {
        let record = leader_kill();
        let etcd_cluster = EtcdCluster { members: record.members, tls: None, quota_mib: 0, environment: record.environment };
        let asked = Cell::new(0);
        let answer = first_answer(&etcd_cluster, |_| {
            let turn = asked.replace(asked.get() + 1);
            async move { if turn < silent { Err(EtcdError::Silent(Duration::from_secs(2))) } else { Ok(turn) } }
        });
        (answer.await, asked.get())
    }

    #[tokio::test]
    async fn members_that_do_not_respond_are_skipped() {
        assert_eq!(asked(0).await, (Ok(0), 1), "the first response is enough");
        assert_eq!(asked(1).await, (Ok(1), 2));
        let (none, asked) = asked(3).await;
        let why = none.expect_err("no response");
        assert_eq!(asked, 3);
        insta::assert_snapshot!(why);
    }

    /// An empty store is a valid result. Waiting for a change would hide the data loss.
    #[test]
    fn an_empty_store_is_not_replayed() {
        assert_eq!(replay_start(Some(11), 0), None);
        assert_eq!(replay_start(Some(11), 90), Some(11));
        assert_eq!(replay_start(None, 90), Some(1));
        assert_eq!(replay_start(Some(0), 90), Some(1));
        assert_eq!(replay_start(Some(11), 7), Some(7), "reset to a state before the run");
    }

    #[test]
    fn delivered_changes_that_the_store_has_lost_are_removed() {
        let change = |revision, key: &str, value| Change { revision, key: key.to_owned(), value };
        let delivered = vec![change(10, "a", 1), change(11, "b", 2), change(12, "a", 3), change(13, "c", 4), change(21, "a", 5)];
        let held = [change(12, "a", 3), change(11, "b", 2), change(13, "c", 4)];
        assert_eq!(surviving_changes(delivered.clone(), &held, 20), delivered);
        // One key has an older value again, and one key is missing.
        let back = [change(10, "a", 1), change(11, "b", 2)];
        assert_eq!(surviving_changes(delivered.clone(), &back, 20), [change(10, "a", 1), change(11, "b", 2), change(21, "a", 5)]);
    }
}
