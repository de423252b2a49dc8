//! Reads the state of each etcd member: ID, leader, term, revision and data hash. Snapshots compare it before a save and after a restore.

use super::etcd::{read_hash, read_status};
use super::https::{NodeHttp, Replies};
use super::requests;
use futures::future::join_all;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// State of one member. IDs are hexadecimal, as in the output of etcdctl.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedMember {
    /// The member's own ID, without leading zeros.
    pub id: String,
    /// The ID of the leader that it follows; `0` if it has none.
    pub leader: String,
    /// The Raft term, which increases with every election.
    pub term: u64,
    /// The latest revision of its key-value store.
    pub revision: i64,
    /// The revision that `hash` covers.
    pub hashed: i64,
    /// etcd's 32-bit checksum of the key history between `compacted` and `hashed`.
    pub hash: u64,
    /// The compaction revision. Hashes can only be compared if it is the same.
    pub compacted: i64,
}

/// Reads all members. `at`: the revision to hash; `None`: the latest revision that all responding members have.
pub async fn members(plan: &Plan, web: &dyn NodeHttp, at: Option<i64>) -> BTreeMap<NodeName, Result<ObservedMember, String>> {
    let at = match at {
        Some(at) => at,
        // For etcd, revision 0 means the latest.
        None => {
            let all = round(plan, web, 0).await;
            all.values().filter_map(|seen| seen.as_ref().ok()).map(|seen| seen.revision).min().unwrap_or(0)
        }
    };
    round(plan, web, at).await
}

async fn round(plan: &Plan, web: &dyn NodeHttp, at: i64) -> BTreeMap<NodeName, Result<ObservedMember, String>> {
    let asked = plan.controllers().map(|node| async move {
        let answer = web.ask(&node.name, requests::hash(plan, node, at)).await;
        (node.name.clone(), answer.and_then(|replies| seen(&replies, at)))
    });
    join_all(asked).await.into_iter().collect()
}

fn seen(replies: &Replies, at: i64) -> Result<ObservedMember, String> {
    let (status, hash) = (read_status(replies)?, read_hash(replies)?);
    Ok(ObservedMember {
        id: format!("{:x}", status.id.0),
        leader: format!("{:x}", status.leader.0),
        term: status.term,
        revision: status.revision,
        hashed: at,
        hash: hash.hash.into(),
        compacted: hash.compact_revision,
    })
}
