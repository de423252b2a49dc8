//! Reads the state of each etcd member: ID, leader, term, revision and data hash. Snapshots compare it before a save and after a restore.

use super::etcd::{read_answer, read_hash, read_status};
use super::https::{NodeHttp, Replies};
use super::requests;
use futures::future::join_all;
use ktcw_adapters::etcd::state::{Controller, EtcdState};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// In a request to etcd, revision 0 means the latest.
const LATEST_REVISION: i64 = 0;

/// The state of one member. IDs are hexadecimal, as in the output of etcdctl.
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

/// Asks the member of each controller whom it follows, and who votes.
pub async fn etcd_state(plan: &Plan, web: &dyn NodeHttp) -> EtcdState {
    let asked = Controller::nodes(plan).map(|node| async move {
        let replies = web.ask(&node.name, requests::member_state(plan, node)).await;
        (Controller::of(plan, node), replies.and_then(|replies| read_answer(&replies)))
    });
    join_all(asked).await.into_iter().collect()
}

/// Reads all members, with the hash of their data up to `revision`. The default is the latest revision that all responding members have.
pub async fn members(
    plan: &Plan,
    web: &dyn NodeHttp,
    revision: Option<i64>,
) -> BTreeMap<NodeName, Result<ObservedMember, String>> {
    let revision = match revision {
        Some(revision) => revision,
        None => {
            let members = ask_all(plan, web, LATEST_REVISION).await;
            members.values().flatten().map(|member| member.revision).min().unwrap_or(LATEST_REVISION)
        }
    };
    ask_all(plan, web, revision).await
}

async fn ask_all(plan: &Plan, web: &dyn NodeHttp, revision: i64) -> BTreeMap<NodeName, Result<ObservedMember, String>> {
    let asked = plan.controllers().map(|node| async move {
        let answer = web.ask(&node.name, requests::hash(plan, node, revision)).await;
        (node.name.clone(), answer.and_then(|replies| read_member(&replies, revision)))
    });
    join_all(asked).await.into_iter().collect()
}

fn read_member(replies: &Replies, revision: i64) -> Result<ObservedMember, String> {
    let status = read_status(replies)?;
    let hash = read_hash(replies)?;
    Ok(ObservedMember {
        id: format!("{:x}", status.id.0),
        leader: format!("{:x}", status.leader.0),
        term: status.term,
        revision: status.revision,
        hashed: revision,
        hash: hash.hash.into(),
        compacted: hash.compact_revision,
    })
}
