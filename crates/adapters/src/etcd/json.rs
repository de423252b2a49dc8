//! etcd's answers as JSON. `etcdctl -w json` and the gateway below `/v3/` use the same names, but the gateway writes 64-bit numbers as
//! strings. Both omit zeros.

use super::{Hash, Id, Member, Status};
use serde::{Deserialize, Deserializer};

/// Reads a JSON number, or a string that contains one.
///
/// # Errors
/// The value is neither, or does not fit into `T`.
pub fn number<'de, D, T>(from: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + std::str::FromStr<Err: std::fmt::Display>,
{
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either<T> {
        Number(T),
        Text(String),
    }
    match Either::deserialize(from)? {
        Either::Number(number) => Ok(number),
        Either::Text(text) => text.parse().map_err(serde::de::Error::custom),
    }
}

/// The start of every answer. It names the member that answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct Header {
    /// The cluster's ID, which is the same on all members.
    #[serde(deserialize_with = "number")]
    pub cluster_id: u64,
    /// The member that answered.
    #[serde(deserialize_with = "number")]
    pub member_id: u64,
    /// The revision of that member's key-value store, or 0 if the answer has none.
    #[serde(default, deserialize_with = "number")]
    pub revision: i64,
}

/// The answer of `/v3/maintenance/status`.
#[derive(Deserialize)]
pub struct StatusAnswer {
    header: Header,
    version: String,
    #[serde(default, deserialize_with = "number")]
    leader: u64,
    #[serde(default, rename = "raftTerm", deserialize_with = "number")]
    term: u64,
    #[serde(default, rename = "raftIndex", deserialize_with = "number")]
    index: u64,
    #[serde(default, rename = "dbSize", deserialize_with = "number")]
    db_bytes: i64,
    #[serde(default)]
    errors: Vec<String>,
    #[serde(default, rename = "isLearner")]
    learner: bool,
}

impl From<StatusAnswer> for Status {
    fn from(answer: StatusAnswer) -> Status {
        Status {
            id: Id(answer.header.member_id),
            cluster: Id(answer.header.cluster_id),
            leader: Id(answer.leader),
            term: answer.term,
            index: answer.index,
            revision: answer.header.revision,
            learner: answer.learner,
            db_bytes: answer.db_bytes,
            version: answer.version,
            errors: answer.errors,
        }
    }
}

/// The answer of `/v3/cluster/member/list`.
#[derive(Deserialize)]
pub struct MembersAnswer {
    /// The header names the member whose view this list is.
    pub header: Header,
    #[serde(default)]
    members: Vec<MemberAnswer>,
}

#[derive(Deserialize)]
struct MemberAnswer {
    #[serde(rename = "ID", deserialize_with = "number")]
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(default, rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    learner: bool,
}

impl From<MembersAnswer> for Vec<Member> {
    fn from(answer: MembersAnswer) -> Vec<Member> {
        answer.members.into_iter().map(Member::from).collect()
    }
}

impl From<MemberAnswer> for Member {
    fn from(answer: MemberAnswer) -> Member {
        let MemberAnswer { id, name, peer_urls, client_urls, learner } = answer;
        Member { id: Id(id), name, peer_urls, client_urls, learner }
    }
}

/// The answer of `/v3/maintenance/hashkv`.
#[derive(Deserialize)]
pub struct HashAnswer {
    #[serde(deserialize_with = "number")]
    hash: u32,
    #[serde(default, deserialize_with = "number")]
    compact_revision: i64,
}

impl From<HashAnswer> for Hash {
    fn from(answer: HashAnswer) -> Hash {
        Hash { hash: answer.hash, compact_revision: answer.compact_revision }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gateway_and_etcdctl_write_numbers_differently() {
        let etcdctl = r#"{"header":{"cluster_id":14841639068965178418,"member_id":7,"revision":42},"version":"3.6.16","dbSize":4096,
            "leader":7,"raftIndex":9,"raftTerm":3}"#;
        let gateway = r#"{"header":{"cluster_id":"14841639068965178418","member_id":"7","revision":"42"},"version":"3.6.16",
            "dbSize":"4096","leader":"7","raftIndex":"9","raftTerm":"3"}"#;
        let [one, other] =
            [etcdctl, gateway].map(|text| Status::from(serde_json::from_str::<StatusAnswer>(text).expect("a status")));
        assert_eq!(one, other);
        assert_eq!((one.cluster, one.db_bytes, one.is_leader()), (Id(14_841_639_068_965_178_418), 4096, true));
    }

    #[test]
    fn an_empty_object_is_not_a_valid_response() {
        assert!(serde_json::from_str::<StatusAnswer>("{}").is_err() && serde_json::from_str::<MembersAnswer>("{}").is_err());
    }
}
