//! Reads what etcd has stored of a drill's keys.

use etcd_client::{EventType, GetOptions, WatchOptions};
use ktcw_adapters::etcd::link::{EtcdError, Link};
use ktcw_judge::history::ops::Change;
use ktcw_model::cluster_time;
use std::time::Duration;

/// Reads all keys below a prefix, linearizably. Returns the revision of the store and the last change of each key.
pub(crate) async fn read_prefix(link: &Link, prefix: &str, deadline: Duration) -> Result<(i64, Vec<Change>), EtcdError> {
    let answer =
        link.ask(deadline, |mut client| async move { client.get(prefix, Some(GetOptions::new().with_prefix())).await }).await?;
    let revision = answer.header().map_or(0, |header| header.revision());
    let changes = answer.kvs().iter().filter_map(|kv| change(prefix, kv.key(), kv.value(), kv.mod_revision()));
    Ok((revision, changes.collect()))
}

/// Parses a key and value as a change. Returns `None` for keys that the drill did not write.
pub(crate) fn change(prefix: &str, key: &[u8], value: &[u8], revision: i64) -> Option<Change> {
    let key = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?;
    let value = std::str::from_utf8(value).ok()?.parse().ok()?;
    Some(Change { revision, key: key.to_owned(), value })
}

/// Result of a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Replay {
    Complete(Vec<Change>),
    /// The history has been compacted.
    Compacted,
}

/// Replays all changes below a prefix from one member's history, from revision `from` until at least `to`.
pub(crate) async fn replay(link: &Link, prefix: &str, from: i64, to: i64, deadline: Duration) -> Result<Replay, EtcdError> {
    let work = async {
        let mut changes = Vec::new();
        let mut client = link.client().await?;
        let options = WatchOptions::new().with_prefix().with_start_revision(from);
        let mut stream = client.watch(prefix, Some(options)).await?;
        while changes.iter().all(|change: &Change| change.revision < to) {
            let Some(message) = stream.message().await? else {
                return Err(EtcdError::Other("the watch ended early".to_owned()));
            };
            if message.canceled() {
                if message.compact_revision() > 0 {
                    return Ok(Replay::Compacted);
                }
                return Err(EtcdError::Other(format!("the watch was cancelled: {}", message.cancel_reason())));
            }
            changes.extend(puts(prefix, message.events()));
        }
        Ok(Replay::Complete(changes))
    };
    cluster_time::timeout(deadline, work).await.unwrap_or(Err(EtcdError::Silent(deadline)))
}

/// Returns the changes that the puts among the events of a watch have made.
pub(crate) fn puts(prefix: &str, events: &[etcd_client::Event]) -> Vec<Change> {
    let written = events.iter().filter(|event| event.event_type() == EventType::Put).filter_map(|event| event.kv());
    written.filter_map(|kv| change(prefix, kv.key(), kv.value(), kv.mod_revision())).collect()
}
