//! The format of a lab file: faults, graded checks, hints and a solution. The doc comments are part of the published JSON schema.

use ktcw_engine::records::lab::LabDefinition;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::FaultTarget;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use strum::{Display, EnumString, VariantNames};

/// One lab.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(title = "ktcw-vm lab file")]
pub struct Lab {
    /// Name on the command line: up to 30 lower-case letters, digits and '-', starting with a letter.
    pub name: String,
    /// A short headline for the user. Must not be empty.
    pub title: String,
    /// What a user or an alert would say, and never the cause. A blind incident shows nothing else.
    pub story: String,
    /// How difficult the lab is. It does not affect the score.
    pub level: Level,
    /// What the lab is about, for `--topic`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<Topic>,
    /// Estimated time in minutes for a first attempt, 1 to 240.
    pub minutes: u16,
    /// The smallest cluster on which the lab can start. Default: one etcd member and no workers.
    #[serde(default)]
    pub needs: Needs,
    /// Which nodes get the faults, chosen when the lab starts.
    pub hit: FaultTarget,
    /// Shown one by one, from vague to specific.
    pub hints: Vec<String>,
    /// Whether the shop runs and takes orders during the lab. Default: it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shop: Option<ShopUse>,
    /// The variants of the fault, of which the seed picks one. Each name has a sentence, which replaces `{variant}` in the hints, the
    /// solution and the debrief.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub variants: BTreeMap<String, String>,
    /// The cheats of `lab test` that are a true repair of this lab.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub solved_by: Vec<Cheat>,
    /// What the learner reads afterwards. Without it, the debrief has the faults' descriptions and the hints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub debrief: Option<Debrief>,
    /// Faults, injected in this order. A lab with a trial needs none.
    #[serde(default, rename = "fault")]
    pub faults: Vec<LabFault>,
    /// They all run at once, and must pass everywhere they run. A lab with a trial needs none.
    #[serde(default, rename = "check")]
    pub checks: Vec<LabCheck>,
    /// Faults that the repair must survive. They run in this order, once all checks pass.
    #[serde(default, rename = "trial", skip_serializing_if = "Vec::is_empty")]
    pub trials: Vec<Trial>,
    /// Steps that repair the cluster, in order. At least one of them must have a command.
    #[serde(rename = "solution")]
    pub solution: Vec<Solved>,
    /// Scripts with which `lab reset --keep` removes what a solved lab has left, in order.
    #[serde(default, rename = "cleanup", skip_serializing_if = "Vec::is_empty")]
    pub cleanups: Vec<Cleanup>,
}

impl Lab {
    /// The name of each variant. A lab without variants has one without a name.
    pub fn variant_names(&self) -> Vec<Option<String>> {
        if self.variants.is_empty() { vec![None] } else { self.variants.keys().cloned().map(Some).collect() }
    }

    /// The lab without the parts of its other variants.
    pub fn in_variant(&self, variant: Option<&str>) -> Lab {
        let mut lab = self.clone();
        let belongs = |only_in: &Option<String>| only_in.is_none() || only_in.as_deref() == variant;
        lab.variants.retain(|name, _| Some(name.as_str()) == variant);
        lab.faults.retain(|fault| belongs(&fault.variant));
        lab.checks.retain(|check| belongs(&check.variant));
        lab.solution.retain(|step| belongs(&step.variant));
        let sentence = lab.variants.values().next().cloned().unwrap_or_default();
        let of_debrief = lab.debrief.iter_mut().flat_map(|debrief| debrief.diagnosis.iter_mut().chain([&mut debrief.cause]));
        for text in lab.hints.iter_mut().chain(lab.solution.iter_mut().map(|step| &mut step.why)).chain(of_debrief) {
            *text = text.replace("{variant}", &sentence);
        }
        lab
    }

    /// How many steps it has as a lesson. An incident has none.
    pub fn steps(&self) -> u8 {
        self.solution.iter().filter_map(|part| part.step).max().unwrap_or(0)
    }

    /// Whether it leads the learner through its solution, instead of hiding that.
    pub fn is_lesson(&self) -> bool {
        self.steps() > 0
    }

    /// Whether no repair can bring back the orders from before the alert.
    pub(crate) fn loses_orders(&self) -> bool {
        self.faults.iter().any(|fault| fault.loses_orders)
    }
}

/// The part of a cluster that a lab is about.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Display, EnumString, VariantNames,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Topic {
    /// etcd's members and their data.
    Etcd,
    /// The API server, the controller manager and the scheduler.
    ControlPlane,
    /// The machines and their kubelets.
    Nodes,
    /// Services, DNS and the pod network.
    Network,
    /// Applications and their objects.
    Workloads,
    /// Claims and volumes.
    Storage,
}

/// How much a lab needs the shop, which needs a worker and the add-on `storage`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ShopUse {
    /// The shop runs if the cluster can run it.
    Optional,
    /// The lab does not start without it.
    Required,
}

/// What a learner may try without understanding the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Cheat {
    /// Does nothing for half a minute.
    Wait,
    /// Runs `up`.
    Up,
    /// Pauses and resumes all VMs, and then stops and starts them.
    Restart,
    /// Scales the shop to zero.
    ScaleToZero,
    /// Deletes the shop's namespace.
    DeleteShop,
}

impl Cheat {
    /// In the order of `lab test`. Those that end the shop come last, because no later cheat could succeed.
    pub(crate) const ALL: [Cheat; 5] = [Cheat::Wait, Cheat::Up, Cheat::Restart, Cheat::ScaleToZero, Cheat::DeleteShop];

    pub(crate) fn needs_shop(self) -> bool {
        matches!(self, Cheat::ScaleToZero | Cheat::DeleteShop)
    }
}

/// The texts of the page that a learner gets after the lab. They may have placeholders.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Debrief {
    /// What was wrong.
    pub cause: String,
    /// The fastest way from the alert to the cause, step by step.
    pub diagnosis: Vec<String>,
    /// The alert or the setting that would have prevented it.
    pub prevention: String,
}

/// A fault of a drill that the repair must survive. It runs on a snapshot, to which the cluster then returns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Trial {
    /// What the repair must survive, such as "a power cut". The learner sees it, so it must not name the cause.
    pub what: String,
    /// The fault, as in `drill list --schema`.
    pub fault: Fault,
    /// What it hits, as in a drill. Pods are those of the shop.
    pub target: FaultTarget,
    /// Runs the trial once for each of the target's nodes, instead of on all at once.
    #[serde(default)]
    pub each: bool,
    /// The shop and the checks with `during_trials` must recover although the fault lasts. Default: the fault ends at once, and then
    /// all checks must pass again, with no order lost.
    #[serde(default)]
    pub lasts: bool,
    /// The seconds that the recovery may take, 1 to 900.
    #[serde(default = "three_minutes")]
    pub recover: u16,
    /// The seconds for which the shop may be down in total. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_outage: Option<u16>,
    /// How many orders may fail. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<u16>,
    /// Points, 1 to 100.
    #[serde(default = "trial_points")]
    pub points: u16,
}

impl Trial {
    pub(crate) fn recovery_limit(&self) -> Duration {
        Duration::from_secs(self.recover.into())
    }
}

/// A script that removes something that the faults or the solution have left.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Cleanup {
    /// Description for readers of the file.
    pub does: String,
    /// Where the script runs. Default: on the host.
    #[serde(default)]
    pub on: RunOn,
    /// A bash script. It must be idempotent, and must expect any correct repair.
    pub run: String,
    /// Timeout in seconds, 1 to 300.
    #[serde(default = "minute")]
    pub seconds: u16,
}

/// How much experience a lab expects.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema, Display, EnumString, VariantNames,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Level {
    /// For users who are new to repairing clusters.
    Beginner,
    /// For users who know the components and their tools.
    Intermediate,
    /// For users who know how etcd and Kubernetes work inside.
    Expert,
}

impl LabDefinition for Lab {
    fn name(&self) -> &str {
        &self.name
    }

    fn points(&self) -> u32 {
        self.checks.iter().map(|check| u32::from(check.points)).sum()
    }
}

/// The smallest cluster for a lab.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Needs {
    /// etcd members, 1 to 7.
    pub members: u8,
    /// Worker nodes, 0 to 50.
    pub workers: u8,
    /// Add-ons, by their names for `up --addons`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addons: Vec<String>,
}

impl Default for Needs {
    fn default() -> Needs {
        Needs::nodes(1, 0)
    }
}

impl Needs {
    /// So many nodes, and no add-on.
    pub(crate) fn nodes(members: u8, workers: u8) -> Needs {
        Needs { members, workers, addons: Vec::new() }
    }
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
    /// On every VM.
    Everywhere,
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
    /// The name of a variable in which all later scripts get this script's output, from its first VM. Unlike a file or a key, the
    /// learner cannot find it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remember: Option<String>,
    /// It destroys the shop's orders, so those from before the alert need not be there in the end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loses_orders: bool,
    /// The only variant that has it. Default: all have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

/// One check. Passes if its script exits with 0. The script can run at any time and must not change the cluster, except for test writes:
/// the built-in labs write and delete the etcd key `/ktcw/lab/write`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Check")]
pub struct LabCheck {
    /// What is true when it passes. The learner sees it only after the lab is solved or given up.
    pub what: String,
    /// What users notice while it fails. The learner sees it at once, so it must not name the cause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<String>,
    /// The only variant that has it. Default: all have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
    /// In a lesson, the step that it grades. It does not run before that step, or after it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<u8>,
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
    /// It must also pass while the fault of a trial `lasts`. Other checks do not run then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub during_trials: bool,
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
    /// The commands are meant to fail, because they show what is broken. `lab test` proves that each of them does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fails: bool,
    /// Makes the lab a lesson. The learner sees this part as the task of this step, counted from 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<u8>,
    /// Repeat the commands for each of these VMs, as `{node}` and `{ip}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) each: Option<RunOn>,
    /// The only variant that has it. Default: all have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

fn minute() -> u16 {
    60
}

fn half_minute() -> u16 {
    30
}

fn three_minutes() -> u16 {
    180
}

fn trial_points() -> u16 {
    5
}
