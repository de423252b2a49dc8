//! The drilled cluster's etcd members: their addresses, whether they agree on a leader, and what they stored of the drill's keys.

use crate::model::history::Change;
use crate::model::injector::Environment;
use crate::model::record::Endpoint;
use crate::model::target::MemberView;
use etcd_client::{EventType, GetOptions, WatchOptions};
use futures::future::join_all;
use ktcw_clients::etcd::link::{EtcdError, Link};
use ktcw_clients::etcd::{Id, Status};
use ktcw_clients::tls::Tls;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use std::sync::Arc;
use std::time::Duration;

/// The cluster being drilled, as reached from the host.
#[derive(Clone)]
pub struct EtcdCluster {
    pub members: Vec<Endpoint>,
    pub tls: Option<Tls>,
    /// The members' configured quota. Their disks are sized for it.
    pub quota_mib: u32,
    pub environment: Environment,
}

impl EtcdCluster {
    pub fn nodes(&self) -> Vec<NodeName> {
        self.members.iter().map(|member| member.node.clone()).collect()
    }
    /// Timeout for connecting to a member.
    pub fn connect_timeout(&self) -> Duration {
        (self.environment.timing.election() / 2).max(Duration::from_millis(300))
    }
    /// Timeout for a quick request to one member.
    pub fn ask_timeout(&self) -> Duration {
        self.environment.timing.election().max(Duration::from_secs(1)) * 2
    }
    pub fn link(&self, member: usize) -> Option<Arc<Link>> {
        let endpoint = self.members.get(member)?;
        let max_silence = self.environment.timing.election();
        Some(Arc::new(Link::new(&endpoint.client_url, self.tls.as_ref(), self.connect_timeout(), max_silence)))
    }
}

/// Status of all members, requested in parallel.
pub async fn statuses(etcd_cluster: &EtcdCluster) -> Vec<Result<Status, EtcdError>> {
    join_all((0..etcd_cluster.members.len()).map(|i| async move {
        let link = etcd_cluster.link(i).ok_or_else(|| EtcdError::Other("no such member".to_owned()))?;
        link.status(etcd_cluster.ask_timeout()).await
    }))
    .await
}

/// Converts statuses to the form that `target` expects.
pub fn views(etcd_cluster: &EtcdCluster, statuses: &[Result<Status, EtcdError>]) -> Vec<MemberView> {
    let view = |(endpoint, status): (&Endpoint, &Result<Status, EtcdError>)| match status {
        Ok(status) => MemberView {
            node: endpoint.node.clone(),
            id: status.id,
            leader: status.is_leader(),
            term: status.term,
            reachable: true,
            db_bytes: status.db_bytes,
        },
        Err(_) => MemberView { node: endpoint.node.clone(), id: Id::NONE, leader: false, term: 0, reachable: false, db_bytes: 0 },
    };
    etcd_cluster.members.iter().zip(statuses).map(view).collect()
}

/// Why the members do not all follow one leader, or `None` if they do.
pub fn disagreement(etcd_cluster: &EtcdCluster, statuses: &[Result<Status, EtcdError>]) -> Option<String> {
    let mut leaders = Vec::new();
    for (endpoint, status) in etcd_cluster.members.iter().zip(statuses) {
        match status {
            Err(error) => return Some(format!("{}: {error}", endpoint.node)),
            Ok(status) if status.learner => return Some(format!("{} is a learner", endpoint.node)),
            Ok(status) if status.leader == Id::NONE => return Some(format!("{} has no leader", endpoint.node)),
            Ok(status) => leaders.push(status.leader),
        }
    }
    leaders.dedup();
    // An empty list of members is in agreement.
    (leaders.len() > 1 || (leaders.is_empty() && !etcd_cluster.members.is_empty()))
        .then(|| format!("members follow {} different leaders", leaders.len()))
}

/// Reads all keys below a prefix, linearizably. Returns the revision of the store and the last change of each key.
pub async fn read_prefix(link: &Link, prefix: &str, deadline: Duration) -> Result<(i64, Vec<Change>), EtcdError> {
    let answer =
        link.ask(deadline, |mut client| async move { client.get(prefix, Some(GetOptions::new().with_prefix())).await }).await?;
    let revision = answer.header().map_or(0, |header| header.revision());
    let changes = answer.kvs().iter().filter_map(|kv| change(prefix, kv.key(), kv.value(), kv.mod_revision()));
    Ok((revision, changes.collect()))
}

/// Parses a key and value as a change. Returns `None` for keys that the drill did not write.
pub fn change(prefix: &str, key: &[u8], value: &[u8], revision: i64) -> Option<Change> {
    let key = std::str::from_utf8(key).ok()?.strip_prefix(prefix)?;
    let value = std::str::from_utf8(value).ok()?.parse().ok()?;
    Some(Change { revision, key: key.to_owned(), value })
}

/// Result of a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Replay {
    Complete(Vec<Change>),
    /// The history has been compacted.
    Compacted,
}

/// Replays all changes below a prefix from one member's history, from revision `from` until at least `to`.
pub async fn replay(link: &Link, prefix: &str, from: i64, to: i64, deadline: Duration) -> Result<Replay, EtcdError> {
    let mut changes = Vec::new();
    let work = async {
        let mut client = link.client().await?;
        let options = WatchOptions::new().with_prefix().with_start_revision(from);
        let mut stream = client.watch(prefix, Some(options)).await?;
        while changes.iter().all(|change: &Change| change.revision < to) {
            let Some(message) = stream.message().await? else {
                return Err(EtcdError::Other("the watch ended early".to_owned()));
            };
            if message.canceled() {
                if message.compact_revision() > 0 {
                    return Ok(false);
                }
                return Err(EtcdError::Other(format!("the watch was cancelled: {}", message.cancel_reason())));
            }
            changes.extend(puts(prefix, message.events()));
        }
        Ok(true)
    };
    let complete = cluster_time::timeout(deadline, work).await.unwrap_or(Err(EtcdError::Silent(deadline)))?;
    Ok(if complete { Replay::Complete(changes) } else { Replay::Compacted })
}

/// The puts in a watch response.
pub fn puts(prefix: &str, events: &[etcd_client::Event]) -> Vec<Change> {
    let put = |event: &&etcd_client::Event| event.event_type() == EventType::Put;
    let read = |event: &etcd_client::Event| event.kv().and_then(|kv| change(prefix, kv.key(), kv.value(), kv.mod_revision()));
    events.iter().filter(put).filter_map(read).collect()
}
