//! Every write to etcd, once and in the order of the revisions. If its member fails, the watch continues on another.

use super::{Member, message_of};
use etcd_client::{Event, WatchOptions};
use ktcw_adapters::etcd::Id;
use ktcw_adapters::etcd::link::EtcdError;
use ktcw_engine::OpError;
use ktcw_engine::observe::observer::Observer;
use ktcw_model::cluster_time::{self, Instant};
use std::time::Duration;
use tokio::sync::mpsc::Sender;

/// How often the watched member is asked whether it still has a leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A member that is silent for so long counts as lost.
const MAX_SILENCE: Duration = Duration::from_secs(2);

pub(crate) enum Item {
    /// The writes of one revision, and when they arrived.
    Writes(Vec<Event>, Instant),
    /// The watch was interrupted, or continues. The text is for the user.
    Note(String),
}

/// Why a watch on one member has ended.
enum Break {
    Lost(EtcdError),
    /// etcd no longer has the revisions up to this one.
    Compacted(i64),
    NobodyListens,
}

/// Sends all writes after the revision `seen`, until the receiver is dropped.
///
/// # Errors
/// `Kind::Failed` if writes were missed, because etcd has compacted them meanwhile.
pub(crate) async fn run<'a>(
    observer: &'a Observer,
    mut member: Member<'a>,
    mut seen: i64,
    to: Sender<Item>,
) -> Result<(), OpError> {
    loop {
        let ended = tokio::select! {
            ended = forward(member, &mut seen, &to) => ended,
            error = loss_of(member) => Break::Lost(error),
        };
        let why = match ended {
            Break::Lost(why) => why,
            Break::NobodyListens => return Ok(()),
            Break::Compacted(until) => {
                return Err(OpError::failed(format!(
                    "etcd has compacted the revisions from {seen} to {until} before they were read"
                )));
            }
        };
        let _ = to.send(Item::Note(format!("lost the watch on {} after revision {seen}: {why}", member.node))).await;
        let revision;
        (member, revision) = await_quorum(observer).await;
        let note = if revision < seen {
            seen = revision;
            format!("etcd has gone back to revision {revision}, as after a restore; watching {}", member.node)
        } else {
            format!("watching {} from revision {}", member.node, seen + 1)
        };
        let _ = to.send(Item::Note(note)).await;
    }
}

async fn forward(member: Member<'_>, seen: &mut i64, to: &Sender<Item>) -> Break {
    let mut stream = match member.watch("", WatchOptions::new().with_all_keys().with_start_revision(*seen + 1)).await {
        Ok(stream) => stream,
        Err(error) => return Break::Lost(error),
    };
    loop {
        let message = match message_of(stream.message().await) {
            Ok(message) if message.compact_revision() > 0 => return Break::Compacted(message.compact_revision()),
            Ok(message) => message,
            Err(error) => return Break::Lost(error),
        };
        let arrived = Instant::now();
        // A transaction writes several keys in one revision. They go together, so that a break neither splits nor repeats them.
        for events in message.events().chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            let Ok(slot) = to.reserve().await else { return Break::NobodyListens };
            *seen = events.first().map_or(*seen, revision_of);
            slot.send(Item::Writes(events.to_vec(), arrived));
        }
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv().map_or(0, |entry| entry.mod_revision())
}

/// Returns when a member is silent or has no leader. Its watch would then stay open, and report nothing.
async fn loss_of(member: Member<'_>) -> EtcdError {
    loop {
        cluster_time::sleep(CHECK_INTERVAL).await;
        match member.link.status(MAX_SILENCE).await {
            Ok(status) if status.leader == Id::NONE => return EtcdError::Other("it has no leader".to_owned()),
            Ok(_) => {}
            Err(error) => return error,
        }
    }
}

/// Waits for a member with a quorum, and returns it with its revision.
async fn await_quorum(observer: &Observer) -> (Member<'_>, i64) {
    loop {
        cluster_time::sleep(CHECK_INTERVAL).await;
        if let Ok(member) = Member::best(observer).await
            && !member.may_be_stale
            && let Ok(revision) = member.revision().await
        {
            return (member, revision);
        }
    }
}
