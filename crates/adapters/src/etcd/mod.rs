//! etcd's members and their state: the same types, whichever interface they were read through.
//!
//! - `etcdctl` on a node, for commands that also change the membership;
//! - `json`, etcd's gateway for JSON, for health checks, which send HTTPS requests from the nodes;
//! - `link`, gRPC from the host to one member, for measurements.
//!
//! `state` puts the answers of all members together. `version` reads the versions of a member, for upgrades.

pub mod etcdctl;
pub mod json;
pub mod link;
pub mod state;
pub mod version;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// An etcd cluster or member ID. Serialized like in etcd's logs, as 16 hexadecimal digits, because JSON numbers lose precision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub struct Id(pub u64);

impl Id {
    /// This ID stands for "no member", for example if there is no leader.
    pub const NONE: Id = Id(0);
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl From<Id> for String {
    fn from(id: Id) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for Id {
    type Error = std::num::ParseIntError;
    fn try_from(text: String) -> Result<Id, Self::Error> {
        u64::from_str_radix(&text, 16).map(Id)
    }
}

/// Status of a member, as reported by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The member that answered.
    pub id: Id,
    /// The same on all members of one cluster.
    pub cluster: Id,
    /// The leader that the member follows; `Id::NONE` if it has none.
    pub leader: Id,
    /// Term of the last applied entry. It may be behind the current term.
    pub term: u64,
    /// Index of the last Raft log entry that the member knows to be committed.
    pub index: u64,
    /// Revision of the member's key-value store. Every transaction that changes a key increases it by 1.
    pub revision: i64,
    /// The member receives the log, but does not vote.
    pub learner: bool,
    /// Size of the database file in bytes, free pages included.
    pub db_bytes: i64,
    /// Version of the etcd program, such as `3.6.4`.
    pub version: String,
    /// Errors reported by etcd, including alarms.
    pub errors: Vec<String>,
}

impl Status {
    /// Whether the member considers itself the leader. That may be outdated: see [`current_leader`].
    pub fn is_leader(&self) -> bool {
        self.leader == self.id
    }
}

/// Returns the member with the highest term. `claims` has the members that report being the leader, with their terms. There can be
/// several, because an isolated or paused leader does not know yet that it was replaced.
pub fn current_leader<T>(claims: impl IntoIterator<Item = (T, u64)>) -> Option<T> {
    claims.into_iter().max_by_key(|(_, term)| *term).map(|(member, _)| member)
}

/// An entry of the member list.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// Assigned when the member is added. A member that is removed and added again gets a new one.
    pub id: Id,
    /// Empty until the member has started for the first time.
    pub name: String,
    /// Where the other members send Raft messages.
    pub peer_urls: Vec<String>,
    /// Where it serves clients. Empty until the member has started for the first time.
    pub client_urls: Vec<String>,
    /// The member receives the log, but does not vote.
    pub learner: bool,
}

/// The hash of a member's key history. Two hashes of the same revision can only be compared if the compaction revision is the same, too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hash {
    /// A CRC-32C checksum, computed by the member.
    pub hash: u32,
    /// The revision of the last compaction, or -1 if the history was never compacted.
    pub compact_revision: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_leader_that_still_claims_to_lead_is_ignored() {
        assert_eq!(current_leader([("former", 4), ("new", 5)]), Some("new"));
        assert_eq!(current_leader([("new", 5), ("former", 4)]), Some("new"));
        assert_eq!(current_leader::<&str>([]), None);
    }
}
