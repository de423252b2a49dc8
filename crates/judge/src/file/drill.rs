//! The definition of a drill, as in `catalogue.toml` and in users' drill files: the fault, its target, the load, how long the
//! fault lasts, and the expected result. The doc comments are part of the published JSON schema.

use super::application::{Client, FinalCheck, Probe, Recovery, Setup, Then, one, yes};
use super::backup::Backup;
use super::search::SearchSettings;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_model::spec::{MAX_ETCD, MAX_WORKERS};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// One drill.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// Name for the command line: lower-case letters, digits and '-', up to 63 characters.
    #[schemars(length(min = 1, max = MAX_NAME_LEN), regex(pattern = "^[a-z0-9-]+$"))]
    pub name: String,
    /// Id of a built-in drill, such as `D01`. Leave it empty in your own drills.
    #[serde(default)]
    pub id: String,
    /// What fails, in a few words.
    #[serde(default)]
    pub title: String,
    /// What happens and what you can learn from it.
    #[serde(default)]
    pub story: String,
    /// The first fault, with its `target` and `hold`. A drill for an application may have only `then`, and a file for a search neither.
    pub fault: Option<Fault>,
    /// Which nodes or pods the first fault hits.
    pub target: Option<FaultTarget>,
    /// The requests with which the drill measures etcd and the Kubernetes API.
    #[serde(default)]
    pub load: Load,
    /// How long the fault lasts after it is confirmed. At least half a second if it is confirmed by members that do not respond,
    /// or by an alarm.
    pub hold: Option<DurationExpr>,
    /// How often the fault happens in one run, 1 to 1000. Each round chooses its target again, once the application works and the
    /// client has written for 1 to 3 s. Limits apply to each round. Only for an application, and not together with `then`.
    #[serde(default = "one_round", skip_serializing_if = "is_one_round")]
    #[schemars(range(min = 1, max = MAX_ROUNDS))]
    pub rounds: u16,
    /// What etcd and Kubernetes must do during and after the first fault.
    #[serde(default)]
    pub expect: Expect,
    /// Minimum number of etcd members.
    #[serde(default = "one")]
    #[schemars(range(max = MAX_ETCD))]
    pub min_members: u8,
    /// Minimum number of controllers with an API server. With only one, no other can take over.
    #[serde(default)]
    #[schemars(range(max = MAX_ETCD))]
    pub min_control_planes: u8,
    /// Minimum number of workers.
    #[serde(default)]
    #[schemars(range(max = MAX_WORKERS))]
    pub min_workers: u8,
    /// How to tell whether your application works. A drill with a probe or a client judges etcd only if its fault, its target,
    /// `expect` or `load.api` is about etcd.
    #[serde(default, rename = "probe", skip_serializing_if = "Vec::is_empty")]
    pub probes: Vec<Probe>,
    /// Installs the application. Without it, the drill tests what is already installed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub setup: Option<Setup>,
    /// A program that writes to the application, to find out whether it loses data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<Client>,
    /// A shell command that runs at the start of each run. It can create data that must be young, which a setup cannot.
    /// It must succeed within two minutes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_restore: Option<String>,
    /// Checks the application's own rules at the end of each run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<FinalCheck>,
    /// Tests a backup and its restore, instead of a `fault`. It needs a client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,
    /// What `drill search` may do.
    #[serde(default, skip_serializing_if = "SearchSettings::is_default")]
    pub search: SearchSettings,
    /// More faults and commands on the same timeline, up to 1000.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = MAX_LATER_STEPS))]
    pub then: Vec<Then>,
    /// What counts as a recovery of the application.
    #[serde(default, skip_serializing_if = "Recovery::is_default")]
    pub recovery: Recovery,
    /// Chooses among several targets, and the moment of the fault. `--seed` overrides it. Default: random.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// The namespace of the application. Default: `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// More namespaces of the application, such as that of its operator. Their pods must recover too, and can be targets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_namespaces: Vec<String>,
    /// A label selector for pods that are not ready by design, such as standbys. They count as ready while all their containers run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unready: Option<String>,
    /// `false` keeps the application's logs out of reports, and does not save them.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub logs: bool,
    /// Where commands run and relative paths start. Default: the directory of the drill file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
}

fn one_round() -> u16 {
    1
}

fn is_one_round(rounds: &u16) -> bool {
    *rounds == 1
}

impl Drill {
    /// The text of a drill file to start from: this drill, named `my-…`.
    ///
    /// # Errors
    /// Does not happen for built-in drills, as tests show.
    pub fn to_template(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(&Drill { name: format!("my-{}", self.name), id: String::new(), ..self.clone() })
    }
}

/// The requests that ktcw-vm's own clients send before, during and after the fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Load {
    /// Milliseconds between two writes of one client, 5 to 1000. Raised automatically on slow clusters.
    #[schemars(range(min = MIN_INTERVAL_MS, max = MAX_INTERVAL_MS))]
    pub interval_ms: u32,
    /// Whether clients overwrite a few keys, or create a new key with each write.
    pub keys: Keys,
    /// How long the load runs before the fault.
    pub baseline: DurationExpr,
    /// Whether to probe the Kubernetes API too.
    pub api: bool,
}

impl Default for Load {
    fn default() -> Load {
        Load { interval_ms: 25, keys: Keys::Registers, baseline: DurationExpr::seconds(2.0), api: false }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub enum Keys {
    /// Overwrite two keys: one for the fail-over client, one shared by all others.
    Registers,
    /// Create a new key with each write. A restore needs this, because it deletes the history of keys.
    Append,
}

/// Expected results, each checked only if it is set. In addition, the invariants (I1 to I11) are checked in every drill.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Expect {
    /// Longest time in which no client can write.
    pub write_gap: Option<DurationExpr>,
    /// Longest total time in which no client can write. Counts only gaps longer than five times the 99th percentile of the
    /// latency before the fault.
    pub(crate) gap_total: Option<DurationExpr>,
    /// Maximum number of failed or unanswered requests of the client that switches members.
    pub failed_writes: Option<u32>,
    /// Longest time from the fault to a new leader.
    pub new_leader: Option<DurationExpr>,
    /// What happens to the leader during the fault.
    pub leader: Option<LeaderExpectation>,
    /// Longest time from the repair until every member follows one leader.
    pub full_membership: Option<DurationExpr>,
    /// Longest time from the repair to the first acknowledged write.
    pub first_write: Option<DurationExpr>,
    /// Which members must not acknowledge writes during the fault. Members without a majority never may, even if this is not set.
    pub no_acks: Option<NoAcks>,
    /// Alarm that the fault must raise and the repair must clear. Only `NOSPACE`, with the fault `fill-quota`.
    #[schemars(regex(pattern = "^NOSPACE$"))]
    pub alarm: Option<String>,
    /// Longest time without a response from the API through the virtual address, on new connections.
    pub api_gap: Option<DurationExpr>,
    /// Longest time until another node takes over the lease, or the load balancer's address.
    pub(crate) takeover: Option<DurationExpr>,
    /// Earliest and latest time after the fault at which Kubernetes reports the node as not Ready.
    pub not_ready: Option<(DurationExpr, DurationExpr)>,
    /// Which members must answer serializable reads during the fault. The data may be old.
    pub serial_reads: Option<MemberScope>,
    /// What happens to the pods on the targets.
    pub pods: Option<PodExpectation>,
    /// Ids of the invariants that this drill violates by design.
    pub waive: Vec<String>,
}

/// What must happen to etcd's leader during the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum LeaderExpectation {
    /// Another member becomes leader before the repair.
    Changes,
    /// The same member leads, in the same term.
    Stays,
    /// There is no leader before the repair.
    Lost,
}

/// Which etcd members must not acknowledge writes during the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NoAcks {
    /// Members must not acknowledge writes during the fault.
    Anywhere,
    /// The targets must not acknowledge writes during the fault.
    Targets,
}

/// On which etcd members an expectation must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MemberScope {
    /// On every member.
    Everywhere,
    /// On the members that are not targets.
    Others,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub enum PodExpectation {
    /// They keep running.
    Stay,
    /// They die and are restarted, without being replaced.
    Restart,
}

/// Maximum length of a name, because it becomes part of file names and etcd keys.
pub const MAX_NAME_LEN: usize = 63;

/// This many take hours, and their report must stay readable.
pub(crate) const MAX_ROUNDS: u16 = 1000;

/// Maximum number of `[[then]]` tables. Each is compared with all others, and is a line in the report.
pub(crate) const MAX_LATER_STEPS: usize = 1000;

/// Allowed range of `load.interval_ms`. Shorter intervals would mostly measure the load itself; longer ones would make the
/// baseline take minutes.
pub(crate) const MIN_INTERVAL_MS: u32 = 5;
pub(crate) const MAX_INTERVAL_MS: u32 = 1000;
