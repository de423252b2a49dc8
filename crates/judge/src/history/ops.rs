//! The requests of the drill's clients with their responses, and the changes that watches delivered.

use ktcw_fault::model::clock::At;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Index of a member in the run's list of members.
pub type Member = usize;

/// A client. Its requests may overlap, because clients do not wait for the previous response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Session {
    /// Writes, and switches to another member when one fails.
    Failover,
    /// Writes to one member only.
    Pinned(Member),
    /// Linearizable reads on one member.
    Reader(Member),
    /// Serializable reads on one member. They may return old data, but never older than before.
    Serial(Member),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub enum OpKind {
    Write,
    /// Linearizable read.
    Read,
    /// Serializable read: a member answers from its own data, which may be old.
    SerialRead,
}

/// Outcome of a request, classified as in Jepsen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// Acknowledged: it has been applied.
    Ok,
    /// Definitely rejected: it has not been applied and never will be.
    Failed,
    /// No clear response: it may have been applied, or may still be.
    Unknown,
}

/// The response to an acknowledged request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Answer {
    /// Revision in the response header. For a write, the revision that it created.
    pub revision: i64,
    /// Reads: revision of the last change of the key, 0 if the key does not exist.
    pub mod_revision: i64,
    /// Raft term in the response header.
    pub term: u64,
}

/// One request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Op {
    pub session: Session,
    pub kind: OpKind,
    /// Key below the run's prefix.
    pub key: String,
    /// Writes: the unique value. Reads: the returned value, `None` if the key does not exist.
    pub value: Option<u64>,
    /// The member that it was sent to.
    pub member: Member,
    /// When it was sent.
    pub inv: At,
    /// When the response came or the client gave up.
    pub ret: At,
    pub outcome: Outcome,
    /// Only for `Outcome::Ok`.
    pub answer: Option<Answer>,
    /// The error message, if there was no success.
    pub error: Option<String>,
}

impl Op {
    /// Whether etcd has acknowledged it.
    pub fn acked(&self) -> bool {
        self.outcome == Outcome::Ok
    }

    /// Whether it is a write, and not a read.
    pub fn is_write(&self) -> bool {
        self.kind == OpKind::Write
    }

    /// The time from the request to the response.
    pub fn latency(&self) -> std::time::Duration {
        self.ret.since(self.inv)
    }
}

/// One change in etcd, from a watch or from the final log.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Change {
    pub revision: i64,
    pub key: String,
    pub value: u64,
}

/// gRPC status codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Code(pub i32);

impl Code {
    pub(crate) const INVALID_ARGUMENT: Code = Code(3);
    pub(crate) const NOT_FOUND: Code = Code(5);
    pub(crate) const ALREADY_EXISTS: Code = Code(6);
    pub(crate) const PERMISSION_DENIED: Code = Code(7);
    pub(crate) const FAILED_PRECONDITION: Code = Code(9);
    pub(crate) const OUT_OF_RANGE: Code = Code(11);
    pub(crate) const UNIMPLEMENTED: Code = Code(12);
    pub(crate) const UNAUTHENTICATED: Code = Code(16);
}

/// Only errors that etcd returns before it proposes a write to the cluster are definite failures.
/// Timeouts, broken connections and "no space" are not: according to etcd's documentation the write may still be applied.
pub fn classify(code: Option<Code>) -> Outcome {
    match code {
        Some(
            Code::INVALID_ARGUMENT
            | Code::NOT_FOUND
            | Code::ALREADY_EXISTS
            | Code::PERMISSION_DENIED
            | Code::FAILED_PRECONDITION
            | Code::OUT_OF_RANGE
            | Code::UNIMPLEMENTED
            | Code::UNAUTHENTICATED,
        ) => Outcome::Failed,
        _ => Outcome::Unknown,
    }
}

/// A restore during the run. Requests before and after it are checked separately, those before it only up to the snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    /// Requests sent before this moment went to the old cluster.
    pub at: At,
    /// Last revision in the snapshot.
    pub snapshot_revision: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_definite_rejections_are_failures() {
        // 14 Unavailable, 4 DeadlineExceeded, 1 Cancelled, 2 Unknown, 13 Internal, 8 ResourceExhausted, and no code at all.
        for code in [Some(14), Some(4), Some(1), Some(2), Some(13), Some(8), None] {
            assert_eq!(classify(code.map(Code)), Outcome::Unknown, "{code:?}");
        }
        for code in [3, 5, 7, 9, 11, 16] {
            assert_eq!(classify(Some(Code(code))), Outcome::Failed, "{code}");
        }
    }
}
