//! What a run has seen of etcd besides the requests of its clients: status samples, watches, the baseline and the final state.

use crate::history::ops::{Change, Member};
use ktcw_adapters::etcd;
use ktcw_adapters::etcd::{Id, Status};
use ktcw_fault::model::clock::At;
use ktcw_fault::model::injector::{Leftover, ObservedProcess};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A status request to a member, with its response or error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Sample {
    pub member: Member,
    pub sent: At,
    pub at: At,
    pub status: Option<Status>,
    pub error: Option<String>,
}

/// The changes that a watch on one member delivered, in order of arrival. After a reconnect the watch continues where it stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct WatchLog {
    pub member: Member,
    /// First requested revision.
    pub from: i64,
    pub changes: Vec<Change>,
    pub connections: u32,
    /// Set if the watch could not continue, because its next revision was compacted.
    pub broken: Option<String>,
}

/// Minimum length of the baseline, in writes of each client.
pub const MIN_BASELINE_WRITES: u32 = 20;

/// How fast the cluster was before the fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Baseline {
    pub writes: usize,
    pub acked: usize,
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub p50: Duration,
    /// The 99th percentile of the write latency, in cluster time. Saved in microseconds.
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub p99: Duration,
    /// Interval between two writes of one client.
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub interval: Duration,
    /// Interval between two status requests to one member.
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub sampling: Duration,
}

/// Serializes durations as whole microseconds.
pub mod micros {
    use serde::{Deserialize, Deserializer, Serializer};
    use std::time::Duration;
    pub(crate) fn serialize<S: Serializer>(duration: &Duration, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_u64(ktcw_fault::model::clock::micros(*duration))
    }
    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Duration, D::Error> {
        u64::deserialize(d).map(Duration::from_micros)
    }
}

/// Source of the final log of changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LogSource {
    /// A watch that replayed the history after the run.
    Replay,
    /// A read of all keys, each of which was written once.
    Keys,
    /// The watches during the run, because the history was compacted.
    Watches,
    /// There is no log, for this reason.
    Missing(String),
}

/// One member's hash of its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Hashed {
    pub member: Member,
    pub hash: Result<(u32, i64), String>,
}

/// Readings after the load has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct FinalState {
    /// Revision of `hashes`.
    pub hash_revision: i64,
    pub hashes: Vec<Hashed>,
    /// Each member's list of members.
    pub lists: Vec<Result<Vec<etcd::Member>, String>>,
    pub alarms: Result<Vec<(Id, String)>, String>,
    pub alarming_logs: Result<Vec<String>, String>,
    /// Effects of the fault that were still present after the repair.
    pub leftovers: Result<Vec<Leftover>, String>,
    pub log: Vec<Change>,
    pub log_source: LogSource,
    /// Revision up to which the log is complete. 0: unknown, so the last change in the log counts.
    pub log_revision: i64,
    /// Member IDs and process identities after the run; empty if unknown.
    pub ids: Vec<Option<Id>>,
    pub incarnations: Vec<Option<String>>,
    pub processes: Result<Vec<ObservedProcess>, String>,
}

impl FinalState {
    /// Whether the final log of changes could be read. Without it, nothing proves that no write was lost.
    pub(crate) fn has_log(&self) -> bool {
        !matches!(self.log_source, LogSource::Missing(_))
    }

    /// Whether it is known that nothing is left of the faults.
    pub(crate) fn is_repaired(&self) -> bool {
        self.leftovers.as_ref().is_ok_and(Vec::is_empty)
    }
}

impl Default for FinalState {
    fn default() -> FinalState {
        const NOT_CHECKED: &str = "not checked";
        FinalState {
            hash_revision: 0,
            hashes: vec![],
            lists: vec![],
            alarms: Err(NOT_CHECKED.to_owned()),
            alarming_logs: Err(NOT_CHECKED.to_owned()),
            leftovers: Err(NOT_CHECKED.to_owned()),
            log: vec![],
            log_source: LogSource::Missing(NOT_CHECKED.to_owned()),
            log_revision: 0,
            ids: vec![],
            incarnations: vec![],
            processes: Err(NOT_CHECKED.to_owned()),
        }
    }
}
