//! Lab definitions: faults, graded checks, hints and a solution. Reads and validates the built-in files of `labs/` and users' files.

mod validate;

use ktcw_fault::choose::TargetRequest;
use ktcw_fault::model::fault::{Fault, describe_toml_error};
use ktcw_fault::model::target::FaultTarget;
use ktcw_model::sanitize::first_problems;
use ktcw_model::step::{NamedStep, StepId};
use ktcw_model::toml_file::{self, TomlError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use validate::problems;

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

impl Lab {
    /// The name of the lab's snapshot. It is always a valid snapshot name.
    pub fn snapshot(&self) -> String {
        format!("lab-{}", self.name)
    }

    /// The journal's step for the injection of its faults.
    pub fn step(&self) -> StepId {
        NamedStep::Lab.of(&self.name)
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

/// The built-in labs, in the order of `lab list`.
const BUILT_IN: [(&str, &str); 13] = [
    ("lost-quorum.toml", include_str!("../../../../../labs/lost-quorum.toml")),
    ("scheduler-kubeconfig.toml", include_str!("../../../../../labs/scheduler-kubeconfig.toml")),
    ("kube-proxy-rules.toml", include_str!("../../../../../labs/kube-proxy-rules.toml")),
    ("clock-skew.toml", include_str!("../../../../../labs/clock-skew.toml")),
    ("failed-upgrade.toml", include_str!("../../../../../labs/failed-upgrade.toml")),
    ("full-disk.toml", include_str!("../../../../../labs/full-disk.toml")),
    ("nospace.toml", include_str!("../../../../../labs/nospace.toml")),
    ("partitioned-leader.toml", include_str!("../../../../../labs/partitioned-leader.toml")),
    ("expired-certificate.toml", include_str!("../../../../../labs/expired-certificate.toml")),
    ("kubelet-certificate.toml", include_str!("../../../../../labs/kubelet-certificate.toml")),
    ("wrong-peer-url.toml", include_str!("../../../../../labs/wrong-peer-url.toml")),
    ("corrupt-member.toml", include_str!("../../../../../labs/corrupt-member.toml")),
    ("restore-from-backup.toml", include_str!("../../../../../labs/restore-from-backup.toml")),
];

/// The maximum size of a lab file in bytes.
const FILE_LIMIT: u64 = 256 << 10;

/// The first errors in lab files, one per line, each with its file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n       "))]
pub struct BadLabs(pub Vec<String>);

/// Why a file is not a lab. The message may have several lines.
#[derive(Debug, thiserror::Error)]
pub enum LabFileError {
    /// The file cannot be read, or is too large.
    #[error(transparent)]
    Unreadable(#[from] std::io::Error),
    /// The first error in its TOML syntax or structure.
    #[error("{}", describe_toml_error(.0))]
    Malformed(TomlError),
    /// All its invalid values.
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
}

/// The labs that have been read so far, and the problems of the other files.
#[derive(Default)]
struct Loader {
    /// Each lab with the name of its file.
    labs: Vec<(String, Lab)>,
    problems: Vec<String>,
}

impl Loader {
    fn add(&mut self, file: &str, parsed: Result<Lab, LabFileError>) {
        match parsed {
            Ok(lab) => self.labs.push((file.to_owned(), lab)),
            Err(error) => self.problems.extend(error.to_string().lines().map(|line| format!("{file}: {line}"))),
        }
    }

    fn add_directory(&mut self, directory: &Path) {
        match files(directory) {
            Ok(files) if files.is_empty() => {
                self.problems.push(format!("--labs: {} has no file that ends in .toml", directory.display()));
            }
            Ok(files) => {
                for path in files {
                    self.add(&path.display().to_string(), read(&path));
                }
            }
            Err(error) => self.problems.push(format!("--labs: {}: {error}", directory.display())),
        }
    }

    /// Returns the labs, unless a file had a problem or two labs have the same name.
    fn finish(mut self) -> Result<Vec<Lab>, BadLabs> {
        let mut names = BTreeSet::new();
        for (file, lab) in &self.labs {
            if !names.insert(&lab.name) {
                self.problems.push(format!("{file}: name: there is another lab {}", lab.name));
            }
        }
        if !self.problems.is_empty() {
            return Err(BadLabs(first_problems(self.problems)));
        }
        Ok(self.labs.into_iter().map(|(_, lab)| lab).collect())
    }
}

/// The built-in labs, followed by those of a directory (each `*.toml` in it).
///
/// # Errors
/// [`BadLabs`] lists unreadable or invalid files and duplicate names. It also reports a directory that cannot be read or has no
/// lab file.
pub fn labs(directory: Option<&Path>) -> Result<Vec<Lab>, BadLabs> {
    let mut loader = Loader::default();
    for (file, text) in BUILT_IN {
        loader.add(file, parse(text));
    }
    if let Some(directory) = directory {
        loader.add_directory(directory);
    }
    loader.finish()
}

/// The TOML files in a directory, sorted by name.
fn files(directory: &Path) -> std::io::Result<Vec<std::path::PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end.eq_ignore_ascii_case("toml")) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn read(path: &Path) -> Result<Lab, LabFileError> {
    parse(&ktcw_model::input_file::read_text(path, FILE_LIMIT)?)
}

/// Parses and validates the text of a lab file.
pub fn parse(text: &str) -> Result<Lab, LabFileError> {
    let lab: Lab = toml_file::parse(text).map_err(LabFileError::Malformed)?;
    let problems = problems(&lab);
    if problems.is_empty() { Ok(lab) } else { Err(LabFileError::Invalid(problems)) }
}

/// What the choice of targets needs to know about a lab with this fault.
pub fn request(lab: &Lab, fault: Fault) -> TargetRequest {
    let Needs { members: min_members, workers: min_workers } = lab.needs;
    TargetRequest { name: lab.name.clone(), fault, target: lab.hit.clone(), min_members, min_control_planes: 0, min_workers }
}

/// The JSON schema of a user's lab file.
pub fn schema() -> schemars::Schema {
    schemars::schema_for!(Lab)
}

#[cfg(test)]
mod tests;
