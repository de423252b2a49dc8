//! The parts of a drill file that describe the user's application. The doc comments are part of the published JSON schema.

use super::drill::{Drill, Expect, Fault, FaultTarget, Process};
use super::time_bounds::{Bound, Timing};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{NodeName, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Runs in this order: images, manifests, command. The result is saved as a snapshot, and every run starts from it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Setup {
    /// Image archives, or names of images in Docker or Podman on this computer.
    #[serde(default)]
    pub images: Vec<String>,
    /// Files or directories for `kubectl apply`.
    #[serde(default)]
    pub manifests: Vec<PathBuf>,
    /// A shell command, which runs on this computer.
    pub command: Option<String>,
    /// Files or directories that the command reads, such as a Helm chart. The setup runs again when they change.
    #[serde(default)]
    pub inputs: Vec<PathBuf>,
    /// For the command, and again until all probes pass.
    #[serde(default = "seconds::<120>")]
    pub timeout: Bound,
}

/// One of `http`, `tcp`, `command` and `condition`, repeated before, during and after the fault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Probe {
    /// For the report.
    pub name: Option<String>,
    /// `http://SERVICE[:PORT]/PATH` answers a GET with a status below 400.
    pub http: Option<String>,
    /// `SERVICE:PORT` accepts a connection.
    pub tcp: Option<String>,
    /// A shell command on this computer exits with 0.
    pub command: Option<String>,
    /// A condition, then the objects that must have it: `Available deployment/web`, or `Ready pods -l app=web`.
    pub condition: Option<String>,
    /// Text that the response of `http`, or the output of `command`, must contain.
    pub contains: Option<String>,
    /// For one attempt.
    #[serde(default = "seconds::<2>")]
    pub timeout: Bound,
    /// The longest accepted time between two successes. Default: no limit.
    pub max_gap: Option<Bound>,
    /// The longest accepted time from the last repair until the probe keeps passing.
    #[serde(default = "seconds::<90>")]
    pub recover: Bound,
}

/// A long-lived program that answers `add` and `read` requests in JSON lines.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Client {
    /// A shell command, which runs on this computer.
    pub command: String,
    /// Without an answer for this long, the outcome of an `add` is unknown.
    #[serde(default = "seconds::<5>")]
    pub timeout: Bound,
    /// How long a `read` may take. The final one is repeated that long while values are missing, or replicas disagree.
    #[serde(default = "seconds::<15>")]
    pub settle: Bound,
}

/// Either `fault` with `target` and `hold`, or `command`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// Counted from the moment at which the first fault is confirmed.
    pub at: Bound,
    pub fault: Option<Fault>,
    pub target: Option<FaultTarget>,
    pub hold: Option<Bound>,
    /// A shell command, which runs on this computer. It must succeed within two minutes.
    pub command: Option<String>,
}

/// What a worker is cut off from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Side {
    /// The other workers, and the pods on all other nodes.
    Peers,
    /// The API servers, for its kubelet and its pods.
    Api,
}

impl Side {
    pub fn as_str(self) -> &'static str {
        if self == Side::Peers { "peers" } else { "API" }
    }
}

/// A pod at the moment of a fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TargetPod {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub node: NodeName,
    /// containerd's IDs of its running containers.
    pub containers: Vec<String>,
}

fn seconds<const N: u16>() -> Bound {
    Bound::seconds(N.into())
}

/// The parts of `http://SERVICE:PORT/PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub service: String,
    pub port: u16,
    pub path: String,
}

impl Probe {
    fn subjects(&self) -> impl Iterator<Item = &String> {
        [&self.http, &self.tcp, &self.command, &self.condition].into_iter().flatten()
    }

    pub fn label(&self) -> String {
        one_line(self.name.as_ref().or(self.subjects().next()).map_or("", String::as_str))
    }

    /// `None`: it has no valid `http` or `tcp`.
    pub fn address(&self) -> Option<Address> {
        let uri: http::Uri = self.http.as_ref().or(self.tcp.as_ref())?.parse().ok()?;
        let port = match (uri.scheme_str(), self.http.is_some()) {
            (Some("http"), true) if uri.authority()?.as_str() == uri.host()? => 80,
            (Some("http"), true) | (None, false) => uri.port_u16()?,
            _ => return None,
        };
        Some(Address {
            service: uri.host()?.to_owned(),
            port,
            path: uri.path_and_query().map_or("/", |path| path.as_str()).to_owned(),
        })
    }

    fn problem(&self) -> Option<&'static str> {
        let rules = [
            (self.subjects().count() != 1, "needs exactly one of http, tcp, command and condition"),
            (self.http.is_some() && self.address().is_none(), "accepted: http://SERVICE[:PORT]/PATH; for HTTPS, use a command"),
            (self.tcp.is_some() && self.address().is_none(), "accepted: SERVICE:PORT"),
            (self.condition.as_ref().is_some_and(|text| text.split_whitespace().count() < 2), "accepted: CONDITION KIND/NAME"),
            (self.contains.is_some() && self.http.is_none() && self.command.is_none(), "contains needs http or command"),
            (self.timeout.of(&Timing::native()).is_zero(), "its timeout must be above 0"),
        ];
        rules.into_iter().find_map(|(is_broken, problem)| is_broken.then_some(problem))
    }
}

impl Fault {
    pub fn targets_pods(&self) -> bool {
        matches!(self, Fault::DeletePod {} | Fault::KillPod {} | Fault::PausePod {})
    }
}

impl FaultTarget {
    pub fn is_for_application(&self) -> bool {
        self.selector().is_some() || matches!(self, FaultTarget::Node(_) | FaultTarget::AllWorkers)
    }

    pub fn selector(&self) -> Option<&str> {
        match self {
            FaultTarget::Pods(selector) | FaultTarget::OnePod(selector) | FaultTarget::NodeOf(selector) => Some(selector),
            _ => None,
        }
    }
}

impl Drill {
    /// Whether it uses anything that only drills for applications have.
    pub fn is_for_application(&self) -> bool {
        !self.probes.is_empty()
            || !self.then.is_empty()
            || self.setup.is_some()
            || self.client.is_some()
            || self.namespace.is_some()
            || self.fault.targets_pods()
            || matches!(self.fault, Fault::FillDisk {} | Fault::Drain {} | Fault::Partition { .. })
            || self.target.is_for_application()
    }

    pub fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    pub fn directory(&self) -> &Path {
        self.directory.as_deref().unwrap_or(Path::new("."))
    }

    /// The first fault and those of `then`.
    pub fn faults(&self) -> impl Iterator<Item = (&Fault, &FaultTarget)> {
        let later = self.then.iter().filter_map(|step| step.fault.as_ref().zip(step.target.as_ref()));
        std::iter::once((&self.fault, &self.target)).chain(later)
    }
}

/// What is wrong with a drill for an application, apart from its name, its load and the options of its faults.
pub(super) fn problems(drill: &Drill) -> Vec<String> {
    let mut problems = Vec::new();
    if drill.probes.is_empty() {
        problems.push("a drill for an application needs at least one [[probe]]".to_owned());
    }
    if drill.expect != Expect::default() || drill.load.api {
        problems.push("expect and load.api are for drills without probes; use max_gap and recover of a [[probe]]".to_owned());
    }
    if drill.namespace().is_empty() || !drill.namespace().chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-')) {
        problems.push("namespace: accepted: lower-case letters a-z, digits and '-'".to_owned());
    }
    let timeouts = drill.client.iter().flat_map(|client| [&client.timeout, &client.settle]);
    if timeouts.chain(drill.setup.iter().map(|setup| &setup.timeout)).any(|bound| bound.of(&Timing::native()).is_zero()) {
        problems.push("timeout and settle must be above 0".to_owned());
    }
    problems.extend(drill.probes.iter().filter_map(|probe| Some(format!("probe {:?}: {}", probe.label(), probe.problem()?))));
    for Step { at, fault, target, hold, command } in &drill.then {
        if [fault.is_some(), target.is_some(), hold.is_some()] != [command.is_none(); 3] {
            problems.push(format!("then at {at}: accepted: either fault, target and hold, or command"));
        }
    }
    problems.extend(drill.faults().filter_map(|(fault, target)| mismatch(fault, target)).map(str::to_owned));
    problems
}

fn mismatch(fault: &Fault, target: &FaultTarget) -> Option<&'static str> {
    use FaultTarget as T;
    let is_controllers = *target == T::AllMembers || matches!(target, T::Node(node) if node.role() == Role::Controller);
    match (fault, target) {
        (
            Fault::MoveLeader {}
            | Fault::RollingRestart {}
            | Fault::Flap { .. }
            | Fault::Cut { .. }
            | Fault::FillQuota { .. }
            | Fault::ReplaceMember {}
            | Fault::Restore {}
            | Fault::ExpireCert { .. },
            _,
        ) => Some("fault: this type is only for drills without probes"),
        _ if target.selector().is_some_and(|selector| selector.trim().is_empty()) => Some("target: the selector is empty"),
        (_, T::Pods(_) | T::OnePod(_)) => (!fault.targets_pods()).then_some("target: this fault affects nodes; use node-of"),
        _ if fault.targets_pods() => Some("target: this fault affects pods; accepted: { pods = \"…\" } or { one-pod = \"…\" }"),
        _ if fault.process().is_some_and(|process| process != Process::Kubelet) && !is_controllers => {
            Some("target: this process runs on controllers; accepted: all-members, or a controller as node")
        }
        (_, T::NodeOf(_) | T::Node(_) | T::Worker | T::AllWorkers | T::AllMembers | T::Everything) => None,
        _ => Some("target: accepted with probes: pods, one-pod, node-of, node, worker, all-workers, all-members, everything"),
    }
}
