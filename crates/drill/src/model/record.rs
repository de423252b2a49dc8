//! The record of a run: everything that was measured and done, without any verdict. A saved record can be judged again.

use crate::model::clock::{At, Gap};
use crate::model::drill::Drill;
use crate::model::history::{Change, Member, Op, Restored};
use crate::model::injector::{Environment, Leftover, ObservedProcess, Proof};
use crate::model::kube::KubeRecord;
use crate::model::script::Script;
use crate::model::script_actions::Claim;
use crate::model::target::{Chosen, ClusterView};
use crate::model::upgrade::UpgradeRecord;
use ktcw_clients::etcd::{self, Id, Status};
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// A status request to a member, with its response or error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    pub member: Member,
    pub sent: At,
    pub at: At,
    pub status: Option<Status>,
    pub error: Option<String>,
}

/// The changes that a watch on one member delivered, in order of arrival. After a reconnect the watch continues where it stopped.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WatchLog {
    pub member: Member,
    /// First requested revision.
    pub from: i64,
    pub changes: Vec<Change>,
    pub connections: u32,
    /// Why the watch could not continue, for example because its next revision was compacted.
    pub broken: Option<String>,
}

/// When the phases of a run began. If the run ended early, the later ones are zero.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Marks {
    /// The load started.
    pub baseline: At,
    /// The injection of the fault started.
    pub inject: At,
    /// The injection was complete.
    pub injected: At,
    /// The effects of the fault were confirmed.
    pub proven: At,
    /// The repair started.
    pub repair: At,
    /// The repair was complete.
    pub repaired: At,
    /// Every member follows one leader again.
    pub settled: At,
    /// The load stopped.
    pub end: At,
}

/// An action or event, for the list in the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Note {
    pub at: At,
    pub text: String,
}

/// One check of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClaimCheck {
    pub at: At,
    pub claim: Claim,
    /// `false`: just after the injection. `true`: just before the repair.
    pub still: bool,
    pub proof: Proof,
}

/// Minimum length of the baseline, in writes of each client.
pub const MIN_BASELINE_WRITES: u32 = 20;

/// How fast the cluster was before the fault.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Baseline {
    pub writes: usize,
    pub acked: usize,
    #[schemars(with = "u64")]
    #[serde(with = "micros")]
    pub p50: Duration,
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
    pub fn serialize<S: Serializer>(duration: &Duration, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_u64(crate::model::clock::micros(*duration))
    }
    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Duration, D::Error> {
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
pub struct Hashed {
    pub member: Member,
    pub hash: Result<(u32, i64), String>,
}

/// Readings after the load has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// Revision up to which the log is complete. 0 in reports of old versions; then use the last change in the log.
    #[serde(default)]
    pub log_revision: i64,
    /// Member IDs and process identities after the run; empty if unknown.
    pub ids: Vec<Option<Id>>,
    pub incarnations: Vec<Option<String>>,
    pub processes: Result<Vec<ObservedProcess>, String>,
}

impl Default for FinalState {
    fn default() -> FinalState {
        let not = || "not checked".to_owned();
        FinalState {
            hash_revision: 0,
            hashes: vec![],
            lists: vec![],
            alarms: Err(not()),
            alarming_logs: Err(not()),
            leftovers: Err(not()),
            log: vec![],
            log_source: LogSource::Missing(not()),
            log_revision: 0,
            ids: vec![],
            incarnations: vec![],
            processes: Err(not()),
        }
    }
}

/// One run of one drill.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    pub run: String,
    /// Version of ktcw-vm.
    #[serde(default)]
    pub ktcw_vm: String,
    /// Wall-clock time of the start, for display only.
    pub started: String,
    pub drill: Drill,
    pub seed: u64,
    pub chosen: Chosen,
    pub script: Script,
    pub environment: Environment,
    pub members: Vec<Endpoint>,
    pub before: ClusterView,
    pub incarnations: Vec<Option<String>>,
    /// Processes other than etcd; `Err` if listing them failed.
    pub processes: Result<Vec<ObservedProcess>, String>,
    pub baseline: Baseline,
    pub marks: Marks,
    pub notes: Vec<Note>,
    pub looked: Vec<ClaimCheck>,
    pub ops: Vec<Op>,
    pub samples: Vec<Sample>,
    pub watches: Vec<WatchLog>,
    pub restored: Option<Restored>,
    pub kube: Option<KubeRecord>,
    /// Whether Kubernetes recovered in time after the repair. `None`: not checked.
    #[serde(default)]
    pub kube_back: Option<Result<(), String>>,
    /// Only in runs of `ktcw-vm upgrade`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeRecord>,
    pub after: FinalState,
    /// When ktcw-vm itself was paused because the host was busy or suspended. Gaps at these times are not caused by the cluster.
    pub stalls: Vec<Gap>,
    /// What the cluster did not do in time between two steps of the fault. The repair then started immediately.
    #[serde(default)]
    pub unmet: Option<String>,
    /// Why the run ended before its last phase.
    pub aborted: Option<String>,
}

impl Record {
    /// Indices of the targets in `members`.
    pub fn target_members(&self) -> Vec<Member> {
        let of = |node: &NodeName| self.members.iter().position(|member| member.node == *node);
        self.chosen.nodes.iter().filter_map(of).collect()
    }
    /// Nodes that the fault or its repair may have affected.
    pub fn touched(&self) -> BTreeSet<NodeName> {
        let mut all = self.script.touches();
        all.extend(self.chosen.nodes.iter().cloned());
        all
    }
    /// Boot IDs of a VM before the fault and at the end of the run.
    pub fn boots(&self, node: &NodeName) -> [Option<&str>; 2] {
        let member = self.members.iter().position(|member| member.node == *node);
        let before = boot(node, member, &self.incarnations, &self.processes);
        [before, boot(node, member, &self.after.incarnations, &self.after.processes)]
    }
    pub fn member_name(&self, member: Member) -> String {
        self.members.get(member).map_or_else(|| format!("member {member}"), |m| m.node.to_string())
    }
    /// Acknowledged writes, sorted by the time of the acknowledgement.
    pub fn acked_writes(&self) -> Vec<&Op> {
        let mut acked: Vec<&Op> = self.ops.iter().filter(|op| op.is_write() && op.acked()).collect();
        acked.sort_by_key(|op| op.ret);
        acked
    }
}

fn boot<'a>(
    node: &NodeName,
    member: Option<Member>,
    members: &'a [Option<String>],
    processes: &'a Result<Vec<ObservedProcess>, String>,
) -> Option<&'a str> {
    let seen = match member {
        Some(member) => members.get(member)?.as_ref()?,
        None => &processes.as_ref().ok()?.iter().find(|process| process.node == *node)?.incarnation,
    };
    seen.split_whitespace().next()
}

/// Addresses of an etcd member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    pub node: NodeName,
    /// `https://192.168.122.10:2379`
    pub client_url: String,
    /// `https://192.168.122.10:2380`
    pub peer_url: String,
}

/// Whether a member's status reports an alarm.
pub fn has_alarm(errors: &[String], alarm: &str) -> bool {
    errors.iter().any(|error| error.contains(alarm))
}
