//! The format of a lab file: faults, graded checks, hints and a solution. The doc comments are part of the published JSON schema.

use ktcw_engine::records::lab::LabDefinition;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// One lab.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "ktcw-vm lab file")]
pub struct Lab {
    /// Name on the command line: up to 30 lower-case letters, digits and '-', starting with a letter.
    pub name: String,
    /// A short headline for the user. Must not be empty.
    pub title: String,
    /// Introduction for the user: the symptoms, not the cause.
    pub story: String,
    /// How difficult the lab is. It does not affect the score.
    pub level: Level,
    /// Estimated time in minutes for a first attempt, 1 to 240.
    pub minutes: u16,
    /// The smallest cluster on which the lab can start. Default: one etcd member and no workers.
    #[serde(default)]
    pub needs: Needs,
    /// Which nodes get the faults, chosen when the lab starts.
    pub hit: FaultTarget,
    /// Shown one by one, from vague to specific.
    pub hints: Vec<String>,
    /// Faults, injected in this order.
    #[serde(rename = "fault")]
    pub faults: Vec<LabFault>,
    /// At least one check. The lab is solved when all of them pass everywhere they run.
    #[serde(rename = "check")]
    pub checks: Vec<LabCheck>,
    /// Steps that repair the cluster, in order. At least one of them must have a command.
    #[serde(rename = "solution")]
    pub solution: Vec<Solved>,
}

/// How much experience a lab expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Level {
    /// For users who are new to repairing clusters.
    Beginner,
    /// For users who know the components and their tools.
    Intermediate,
    /// For users who know how etcd and Kubernetes work inside.
    Expert,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Level::Beginner => "beginner",
            Level::Intermediate => "intermediate",
            Level::Expert => "expert",
        })
    }
}

impl LabDefinition for Lab {
    fn name(&self) -> &str {
        &self.name
    }

    fn points(&self) -> u32 {
        self.checks.iter().map(|check| u32::from(check.points)).sum()
    }
}

/// Minimum size of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Needs {
    /// etcd members, 1 to 7.
    pub members: u8,
    /// Worker nodes, 0 to 50.
    pub workers: u8,
}

impl Default for Needs {
    fn default() -> Needs {
        Needs { members: 1, workers: 0 }
    }
}

impl Needs {
    /// Says what a cluster of this size lacks, or returns `None` if it is large enough.
    pub fn missing(&self, members: usize, workers: usize) -> Option<String> {
        shortage("etcd member", self.members, members).or_else(|| shortage("worker", self.workers, workers))
    }
}

fn shortage(what: &str, needs: u8, has: usize) -> Option<String> {
    (has < usize::from(needs)).then(|| format!("{needs} {what}{}, the cluster has {has}", if needs == 1 { "" } else { "s" }))
}

/// Where a script runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RunOn {
    /// On the host, with the cluster's `kubectl` and `etcdctl` in PATH.
    #[default]
    Here,
    /// On every VM with faults.
    Hit,
    /// On the first of them.
    First,
    /// On the controllers without faults.
    Others,
    /// On every etcd member.
    Members,
    /// On every controller that runs an API server.
    ControlPlanes,
    /// On every worker. For a fault or a check, `needs.workers` must be at least 1.
    Workers,
}

/// One fault: a script, a fault of a drill, or an expired certificate. Exactly one of the three.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LabFault {
    /// Description for readers of the file.
    pub does: String,
    /// Where the script runs. Only for `run`: `drill` and `expire` always apply to the targets.
    #[serde(default)]
    pub on: RunOn,
    /// A bash script. It must be idempotent and must end by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// A fault of a drill, as in `drill list --schema`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<Fault>,
    /// Name of a certificate (for example `apiserver-etcd-client`) to replace with one that expired yesterday.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expire: Option<String>,
    /// Timeout of the script in seconds, 1 to 300.
    #[serde(default = "minute")]
    pub seconds: u16,
}

/// One check. Passes if its script exits with 0. The script can run at any time and must not change the cluster, except for test writes:
/// the built-in labs write the etcd key `/ktcw/lab/write`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Check")]
pub struct LabCheck {
    /// What is true when it passes.
    pub what: String,
    /// Points, 1 to 100. If it runs on several VMs, each of them gives an equal share.
    pub points: u16,
    /// Where the script runs. Default: on the host.
    #[serde(default)]
    pub on: RunOn,
    /// A bash script. It runs with `set -eu -o pipefail`, and has variables such as `$NODE`, `$HIT` and `$VIP`.
    pub run: String,
    /// Expected output, without leading and trailing white space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prints: Option<String>,
    /// It may pass before the user does anything, and must still pass in the end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays: bool,
    /// Timeout in seconds, 1 to 300.
    #[serde(default = "half_minute")]
    pub seconds: u16,
}

/// One step of the solution: an explanation and its commands.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Solved {
    /// Explains the step to the user. Must not be empty.
    pub why: String,
    /// Shell commands with placeholders for names and addresses (`{hit}`, `{hit_ip}`, `{first}`, `{node}` …).
    #[serde(default)]
    pub run: Vec<String>,
    /// Repeat the commands for each of these VMs, as `{node}` and `{ip}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) each: Option<RunOn>,
}

fn minute() -> u16 {
    60
}

fn half_minute() -> u16 {
    30
}
