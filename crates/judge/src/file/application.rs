//! The parts of a drill file that describe the user's application. The doc comments are part of the published JSON schema.

use super::steps::{Chart, SetupStep};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::selector::is_dns_name;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::time_bounds::{DurationExpr, Timing};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// Runs in this order: images, manifests, install, command. The result is saved as a snapshot, to which a drill returns after a fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    /// Image archives, or names of images in Docker or Podman on this computer.
    #[serde(default)]
    pub images: Vec<String>,
    /// Files, directories with their subdirectories, or kustomizations, for `kubectl apply`.
    #[serde(default)]
    pub manifests: Vec<PathBuf>,
    /// Helm charts, manifests and commands, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub install: Vec<SetupStep>,
    /// A shell command, which runs on this computer.
    pub command: Option<String>,
    /// Files or directories that commands read. The setup runs again when they change.
    #[serde(default)]
    pub inputs: Vec<PathBuf>,
    /// For each manifest, chart and command, and then for each further pod to become ready, until all probes pass.
    #[serde(default = "seconds::<120>")]
    pub timeout: DurationExpr,
}

impl Setup {
    /// Everything that the setup does after it has loaded the images, in its order.
    pub fn steps(&self) -> Vec<SetupStep> {
        let manifests = self.manifests.iter().cloned().map(SetupStep::Manifest);
        manifests.chain(self.install.iter().cloned()).chain(self.command.clone().map(SetupStep::Command)).collect()
    }

    /// The manifests of all steps.
    pub fn all_manifests(&self) -> impl Iterator<Item = &PathBuf> {
        let among_steps =
            self.install.iter().filter_map(|step| if let SetupStep::Manifest(path) = step { Some(path) } else { None });
        self.manifests.iter().chain(among_steps)
    }

    /// The charts of all steps, in their order.
    pub fn charts(&self) -> impl Iterator<Item = &Chart> {
        self.install.iter().filter_map(|step| if let SetupStep::Chart(chart) = step { Some(chart) } else { None })
    }

    /// The shell commands of all steps, in their order.
    pub fn commands(&self) -> Vec<String> {
        self.steps().into_iter().filter_map(|step| if let SetupStep::Command(line) = step { Some(line) } else { None }).collect()
    }
}

/// One of `http`, `tcp`, `command` and `condition`, repeated before, during and after the fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Probe {
    /// For the report.
    pub name: Option<String>,
    /// `http://NAME[:PORT]/PATH` or `https://…` answers a GET with a status of 2xx. NAME is a Service or a pod. Redirects are
    /// followed, and must end on the same page as before the fault, on any replica. Certificates are not verified.
    pub http: Option<String>,
    /// Headers for `http`. `${NAME}` stands for an environment variable, and `${secret:NAME/KEY}` for a value in a Secret. No report
    /// has their values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// `USER:PASSWORD` for `http`, with references as in `headers`. No report has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) basic_auth: Option<String>,
    /// `NAME:PORT` of a Service or a pod accepts a connection.
    pub tcp: Option<String>,
    /// A shell command on this computer exits with 0.
    pub command: Option<String>,
    /// A condition, then the objects that must have it: `Available deployment/web`, or `Ready pods -l app=web`.
    pub condition: Option<String>,
    /// Text that the response of `http`, or the output of `command`, must contain.
    pub contains: Option<String>,
    /// For one attempt.
    #[serde(default = "seconds::<2>")]
    pub timeout: DurationExpr,
    /// The longest accepted time between two successes. Default: no limit.
    pub max_gap: Option<DurationExpr>,
    /// How many attempts may fail from the first step on, down to 0. Default: no limit.
    pub max_failures: Option<usize>,
    /// The longest accepted time from the end of a fault until the probe keeps passing.
    #[serde(default = "seconds::<90>")]
    pub recover: DurationExpr,
}

/// A long-lived program that answers `add` and `read` requests in JSON lines.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Client {
    /// A Python script, which runs on this computer. It gets the packages that it declares (PEP 723) in a private environment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<PathBuf>,
    /// Instead of `script`: a shell command, which runs on this computer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) command: Option<String>,
    /// The program finds it in `KTCW_URL`. Write its password as `${secret:NAME/KEY}` for a value in a Secret, or as `${NAME}` for an
    /// environment variable. The whole URL may be such a reference too. A value in PEM becomes the path of a private file. No report
    /// has the URL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Without an answer for this long, the outcome of an `add` is unknown.
    #[serde(default = "seconds::<5>")]
    pub timeout: DurationExpr,
    /// How long a `read` may take, and how long replicas may need to catch up after the last write.
    #[serde(default = "seconds::<15>")]
    pub settle: DurationExpr,
    /// The longest accepted time between two acknowledged writes. Default: no limit.
    pub max_gap: Option<DurationExpr>,
    /// How many writes of each copy may fail or time out from the first step on, down to 0. Default: no limit.
    pub max_failures: Option<usize>,
    /// The recovery point objective: a fault may lose the acknowledged writes of this much time. A run then writes for longer than
    /// this before its first fault, and between rounds. Default: no write may be lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rpo: Option<DurationExpr>,
    /// The replicas of the first `read` that the final reads need not name, such as one that a command removes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub may_leave: Vec<String>,
    /// The longest accepted time from the end of a fault until writes keep succeeding. Default: the longest of the probes, or 90 s.
    pub recover: Option<DurationExpr>,
    /// How many copies of the program write at once, 1 to 64. Each is judged by itself, and finds its number in `KTCW_CLIENT`.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = MAX_CLIENTS))]
    pub count: u8,
    /// Lets one more copy read during the run, and says what the application promises of those reads.
    pub reads: Option<Consistency>,
    /// The pause between two of those reads.
    #[serde(default = "seconds::<1>")]
    pub read_interval: DurationExpr,
    /// The client reaches the application only through the API server, as with `kubectl exec` or `kubectl port-forward`. Otherwise a run
    /// stops before its first write unless the client has connected to a pod, a Service or a node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub through_api: bool,
    /// Whether the final reads reach each ready endpoint of the URL's Service, and of sticky or headless Services. Turn it off if only
    /// some of them serve reads.
    #[serde(default = "yes", skip_serializing_if = "Clone::clone")]
    pub read_each_endpoint: bool,
    /// A client with a `url` cannot connect outside the cluster, except to these addresses, each written as `HOST:PORT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow_outside: Vec<String>,
}

pub(super) const MAX_CLIENTS: u8 = 64;

/// The variable with the path of the Python that has the packages of the client's script.
pub const PYTHON_VARIABLE: &str = "KTCW_PYTHON";

impl Client {
    /// The line for `sh` that starts one copy.
    pub fn command_line(&self) -> String {
        match &self.script {
            Some(script) => format!("exec \"${PYTHON_VARIABLE}\" -- {}", ktcw_adapters::ssh::quote(&script.to_string_lossy())),
            None => self.command.clone().unwrap_or_default(),
        }
    }

    /// How long the first `read` may take. All copies of the program start meanwhile, so a short `settle` does not apply to it.
    pub fn start_timeout(&self, timing: &Timing) -> Duration {
        self.settle.of(timing).max(Duration::from_secs(15))
    }
}

/// What the application promises of reads while clients write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Consistency {
    /// A read may lack recent writes, but has no value twice, and none that was never written.
    Eventual,
    /// A read also has every write that was acknowledged before it began.
    Linearizable,
}

/// A command that gets the acknowledged values on its standard input, one in each line.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FinalCheck {
    /// A shell command, which runs on this computer. Exit code 1 is a FAIL. Any other error makes the run INVALID.
    pub command: String,
    /// A command that takes longer is killed, which makes the run INVALID. Default: 60 s.
    #[serde(default = "seconds::<60>")]
    pub timeout: DurationExpr,
}

/// An application has recovered when its probes pass, each owner of pods has its ready replicas, no rollout is stuck, no
/// operator calls its resource not ready, and that lasts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Recovery {
    /// How long the remaining replicas may take, once the probes pass.
    pub pods: DurationExpr,
    /// For how long no pod may restart, and probes must fail no more often than without a fault. At least 1 s.
    pub observe: DurationExpr,
    /// How many restarts of containers a run may have that no fault has caused, down to 0. Default: they are only listed.
    pub max_restarts: Option<usize>,
}

impl Default for Recovery {
    fn default() -> Recovery {
        Recovery { pods: seconds::<180>(), observe: seconds::<10>(), max_restarts: None }
    }
}

impl Recovery {
    pub(super) fn is_default(&self) -> bool {
        *self == Recovery::default()
    }
}

/// The limits for one series of attempts: those of a probe, or the writes of one client.
#[derive(Debug, Clone, PartialEq)]
pub struct SeriesLimits {
    /// The label of the probe, or a phrase such as "the client's writes".
    pub name: String,
    /// How long one attempt may take.
    pub timeout: DurationExpr,
    /// The longest accepted time between two successes. `None`: no limit.
    pub max_gap: Option<DurationExpr>,
    /// How many attempts may fail from the first step on. `None`: no limit.
    pub max_failures: Option<usize>,
    /// The longest accepted time from the end of a fault until attempts keep succeeding.
    pub recover: DurationExpr,
    /// How many attempts an observation needs.
    pub min_attempts: usize,
}

/// Either `fault` with `target` and `hold`, or `command`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Then {
    /// Counted from the moment at which the first fault is confirmed. Without a first fault, from the end of the baseline.
    pub(crate) at: DurationExpr,
    pub fault: Option<Fault>,
    pub target: Option<FaultTarget>,
    pub(crate) hold: Option<DurationExpr>,
    /// A shell command, which runs on this computer.
    pub command: Option<String>,
    /// For the command. Default: 2 m.
    pub(crate) timeout: Option<DurationExpr>,
    /// What reports call the command.
    pub name: Option<String>,
    /// Leaves out the replicas that an earlier fault keeps out of reach, instead of making the run INVALID. Only with the target
    /// `replicas`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
}

pub(super) fn yes() -> bool {
    true
}

pub(super) fn one() -> u8 {
    1
}

pub(super) fn seconds<const N: u16>() -> DurationExpr {
    DurationExpr::seconds(N.into())
}

/// Whether Kubernetes accepts it as the name of a namespace: 1 to 63 lower-case letters, digits and inner hyphens (RFC 1123).
pub fn is_namespace(name: &str) -> bool {
    is_dns_name(name) && name.len() <= 63 && !name.contains('.')
}
