//! The application's pods over time, and whether each of their owners has its replicas.

use ktcw_fault::model::act::Act;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// How long after a command the API may first show what it has deleted.
const COMMAND_LAG: Duration = Duration::from_secs(3);

/// What the API reported from `at` on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Frame {
    pub(crate) at: At,
    pub(crate) not_ready_nodes: Vec<NodeName>,
    /// All pods in the application's namespaces, in any phase.
    pub pods: Vec<PodState>,
    /// The owners that say how many replicas they want, by names such as `Deployment/web`.
    pub(crate) workloads: BTreeMap<String, Workload>,
    /// The custom resources above the pods, such as `Cluster/db` → the numbers of replicas in their specification, by their paths.
    pub(crate) resources: BTreeMap<String, BTreeMap<String, usize>>,
    /// A workload or a resource → the topmost resource above it, which is the one that the user edits.
    pub(crate) roots: BTreeMap<String, String>,
    /// A workload with an unfinished rollout, or a resource that says it is not ready → a sentence about that.
    pub(crate) incomplete: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Workload {
    pub replicas: usize,
    /// An operator has set `replicas`. Scaling it down is then a reaction of the application, unless the resource has shrunk too.
    pub is_managed: bool,
    /// An autoscaler has set its size, or that of the resource above it.
    pub is_autoscaled: bool,
}

/// A pod of the application, as the API reported it at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodState {
    /// `NAME` in the drill's main namespace, and `NAME.NAMESPACE` in the others.
    pub name: String,
    pub(crate) uid: String,
    /// Such as `StatefulSet/db`, or `Pod/NAME` if it has none. `None`: it belongs to a Job, or has finished its work.
    pub(crate) owner: Option<String>,
    /// Empty until it is scheduled.
    pub(crate) node: String,
    pub(crate) ready: bool,
    /// It has neither ended, nor is it being deleted.
    pub(crate) active: bool,
    /// As in `kubectl get pods`.
    pub(crate) status: String,
    pub(crate) restarts: i32,
    /// The previous run of each container that has one.
    pub(crate) exits: Vec<Exit>,
    /// The IDs of its running containers.
    pub(crate) containers: Vec<String>,
    /// The claims that it can write to, named like pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) claims: Vec<String>,
}

impl PodState {
    /// Whether it has a claim, and is neither ending nor part of a Job.
    pub(crate) fn keeps_data(&self) -> bool {
        self.active && self.owner.is_some() && !self.claims.is_empty()
    }
}

/// How one run of a container has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Exit {
    /// Its name in the pod.
    pub(crate) container: String,
    /// containerd's ID of that run.
    pub(crate) id: String,
    pub(crate) code: i32,
    /// Such as `Error` or `OOMKilled`.
    pub(crate) reason: String,
}

impl Exit {
    /// By SIGKILL or SIGTERM, as after a failed liveness probe.
    pub(crate) fn was_killed(&self) -> bool {
        [137, 143].contains(&self.code) && self.reason != "OOMKilled"
    }

    /// containerd has found it gone after a boot.
    pub(crate) fn ended_with_its_node(&self) -> bool {
        self.reason == "Unknown"
    }
}

/// The containers that have ended since the first frame, each with the time and the pod of the frame that first shows it.
pub(crate) fn new_exits(frames: &[Frame]) -> Vec<(At, &PodState, &Exit)> {
    let (mut seen, mut exits) = (BTreeSet::new(), Vec::new());
    for (index, frame) in frames.iter().enumerate() {
        for pod in frame.pods.iter().filter(|pod| pod.active && pod.owner.is_some()) {
            exits.extend(pod.exits.iter().filter(|exit| seen.insert(&exit.id) && index > 0).map(|exit| (frame.at, pod, exit)));
        }
    }
    exits
}

/// When a node that got its power back at `power_on` had booted, as far as its pods show. `At(u64::MAX)`: it is still booting.
/// `None`: no pod of the application was on it, or waited for a node.
pub(super) fn boot_end(frames: &[Frame], node: &NodeName, power_on: At) -> Option<At> {
    /// For how long a kubelet may still set up a pod's network and volumes after its first report.
    const POD_START: Duration = Duration::from_secs(20);
    let frames = &frames[frames.partition_point(|frame| frame.at <= power_on).checked_sub(1)?..];
    let before: Vec<&PodState> =
        frames[0].pods.iter().filter(|pod| pod.node == node.to_string() || pod.node.is_empty()).collect();
    let first = |holds: &dyn Fn(&Frame) -> bool| frames.iter().find(|frame| holds(frame)).map(|frame| frame.at);
    let is_old = |id: &String| before.iter().any(|old| old.containers.contains(id));
    let has_started = |pod: &PodState| pod.node == node.to_string() && !pod.containers.iter().all(is_old);
    let reported =
        first(&|frame| !frame.not_ready_nodes.contains(node) && !frame.pods.iter().flat_map(|pod| &pod.containers).any(is_old));
    let ends = [first(&|frame| frame.pods.iter().any(has_started)), reported.map(|at| at.plus(POD_START))];
    (!before.is_empty()).then(|| ends.into_iter().flatten().min().unwrap_or(At(u64::MAX)))
}

/// The replicas of one owner at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replicas {
    pub owner: String,
    pub ready: usize,
    pub wanted: usize,
    /// The names and states of its pods that are not ready.
    pub not_ready: Vec<String>,
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has {} of {} replicas ready", self.owner, self.ready, self.wanted)?;
        if self.not_ready.is_empty() { Ok(()) } else { write!(f, " ({})", self.not_ready.join(", ")) }
    }
}

impl Frame {
    fn pods_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a PodState> {
        self.pods.iter().filter(move |pod| pod.owner.as_deref() == Some(owner))
    }

    fn owners(&self) -> impl Iterator<Item = &String> {
        self.workloads.keys().chain(self.pods.iter().filter_map(|pod| pod.owner.as_ref()))
    }

    fn has(&self, owner: &str) -> bool {
        self.workloads.contains_key(owner)
            || self.resources.contains_key(owner)
            || owner.starts_with("Pod/") && self.pods_of(owner).any(|pod| pod.active)
    }

    /// What a run that began now would not judge, because it is broken already: a name → a sentence about it.
    pub(crate) fn broken(&self) -> BTreeMap<String, String> {
        let wants_pods = |owner: &&String| {
            self.workloads.get(*owner).map_or_else(|| self.pods_of(owner).any(|pod| pod.active), |workload| workload.replicas > 0)
        };
        let down = self.owners().filter(wants_pods).filter(|owner| !self.pods_of(owner).any(|pod| pod.ready));
        down.map(|owner| (owner.clone(), format!("{owner} has no ready pod"))).chain(self.incomplete.clone()).collect()
    }

    /// The names of all other owners and resources.
    pub(crate) fn healthy(&self) -> BTreeSet<String> {
        let broken = self.broken();
        self.owners().chain(self.resources.keys()).filter(|name| !broken.contains_key(*name)).cloned().collect()
    }
}

/// What the frames of a run say about its pods, given what the run has done to them.
pub(crate) struct PodHistory<'a> {
    frames: &'a [Frame],
    /// Owner → its most ready replicas at any time before the first fault.
    before: BTreeMap<&'a str, usize>,
    /// The workloads and resources that were incomplete at all times before the first fault.
    incomplete_before: BTreeSet<&'a str>,
    /// Containers that a fault has ended. The API calls their pods ready until the kubelet reports again.
    dead: BTreeSet<&'a str>,
    /// When the user's commands ran.
    commands: Vec<Gap>,
}

impl<'a> PodHistory<'a> {
    /// `acts`: each injected act, with its time.
    pub(crate) fn new(frames: &'a [Frame], first_fault: At, acts: &[(At, &'a Act)], commands: Vec<Gap>) -> PodHistory<'a> {
        let incomplete_before = frames.iter().take(1).flat_map(|frame| frame.incomplete.keys().map(String::as_str)).collect();
        let mut history = PodHistory { frames, before: BTreeMap::new(), incomplete_before, dead: BTreeSet::new(), commands };
        for frame in frames.iter().take_while(|frame| frame.at <= first_fault) {
            history.incomplete_before.retain(|name| frame.incomplete.contains_key(*name));
            // A pod that will finish its work is no replica.
            let stays = |pod: &&PodState| {
                frames.iter().flat_map(|frame| &frame.pods).all(|later| later.uid != pod.uid || later.owner.is_some())
            };
            // A workload that is scaled to zero may be started by a command later.
            for owner in frame.owners().filter(|owner| frame.workloads.get(*owner).is_none_or(|workload| workload.replicas > 0)) {
                let most = history.before.entry(owner).or_default();
                *most = frame.pods_of(owner).filter(|pod| pod.ready).filter(stays).count().max(*most);
            }
        }
        for (at, act) in acts {
            let pods = history.at(*at).into_iter().flat_map(|frame| &frame.pods);
            let without_power = pods.filter(|pod| act.powers_off().iter().any(|node| node.to_string() == pod.node));
            history.dead.extend(without_power.flat_map(|pod| &pod.containers).map(String::as_str));
            if let Act::KillPod { pod } = act {
                history.dead.extend(pod.containers.iter().map(String::as_str));
            }
        }
        history
    }

    /// Adds containers that a fault has ended, although its acts do not name them.
    pub(crate) fn with_dead(mut self, containers: impl Iterator<Item = &'a String>) -> PodHistory<'a> {
        self.dead.extend(containers.map(String::as_str));
        self
    }

    fn at(&self, moment: At) -> Option<&'a Frame> {
        self.frames.iter().rfind(|frame| frame.at <= moment)
    }

    /// The frames that were current at some time in `period`.
    fn during(&self, period: Gap) -> &'a [Frame] {
        let first = self.frames.partition_point(|frame| frame.at <= period.from).saturating_sub(1);
        &self.frames[first..self.frames.partition_point(|frame| frame.at <= period.to).max(first)]
    }

    /// Owners that wanted replicas, but had no ready one even before the first fault. Nothing is expected of them.
    pub(crate) fn ignored(&self) -> Vec<&'a str> {
        self.before.iter().filter(|(_, ready)| **ready == 0).map(|(owner, _)| *owner).collect()
    }

    /// The rollouts and resources of which nothing is expected either.
    pub(crate) fn incomplete_before(&self) -> impl Iterator<Item = &str> {
        self.incomplete_before.iter().copied()
    }

    /// By how many replicas the user or an autoscaler has scaled in the resource above this owner.
    fn scaled_in(&self, owner: &str, frame: &Frame) -> Option<usize> {
        let first = self.frames.first()?;
        let root = first.roots.get(owner).map_or(owner, String::as_str);
        let (before, now) = (first.resources.get(root)?, frame.resources.get(root)?);
        let fewer = before.iter().map(|(field, size)| size.saturating_sub(now.get(field).copied().unwrap_or(0)));
        Some(fewer.sum::<usize>()).filter(|fewer| *fewer > 0)
    }

    /// The replicas of a workload that must be ready. Those that an autoscaler has added may still be starting.
    fn due(&self, owner: &str, frame: &Frame, &Workload { replicas, is_autoscaled, .. }: &Workload) -> usize {
        if !is_autoscaled {
            return replicas;
        }
        let last_command = self.commands.iter().map(|command| command.to.plus(COMMAND_LAG)).max().unwrap_or_default();
        let since = self.during(Gap { from: last_command.min(frame.at), to: frame.at });
        let sizes = since.iter().filter_map(|frame| Some((frame.workloads.get(owner)?.replicas, frame)));
        let Some((least, then)) = sizes.rev().min_by_key(|(replicas, _)| *replicas) else { return replicas };
        // A new replica must not hide an old one that is broken, nor its own crashes.
        let is_due =
            |pod: &&PodState| pod.ready || pod.restarts > 0 || then.pods_of(owner).any(|old| old.active && old.name == pod.name);
        frame.pods_of(owner).filter(|pod| pod.active).filter(is_due).count().max(least).min(replicas)
    }

    /// Whether a resource waits for a replica that an autoscaler has added. Many operators call it unready meanwhile.
    fn is_growing(&self, resource: &str, frame: &Frame) -> bool {
        frame.workloads.iter().any(|(owner, workload)| {
            frame.roots.get(owner).is_some_and(|root| root == resource) && self.due(owner, frame, workload) < workload.replicas
        })
    }

    fn wanted(&self, owner: &str, frame: &Frame) -> usize {
        let before = self.before.get(owner).copied();
        let was_deleted_by_user = |command: &Gap| {
            let has = |at| self.at(at).is_some_and(|frame| frame.has(owner));
            has(command.from) && !has(command.to.plus(COMMAND_LAG))
        };
        let scaled_in = self.scaled_in(owner, frame);
        let kept = before.unwrap_or(0).saturating_sub(scaled_in.unwrap_or(0));
        match frame.workloads.get(owner) {
            _ if before == Some(0) => 0,
            Some(workload) if workload.is_managed => self.due(owner, frame, workload).max(kept),
            Some(workload) => self.due(owner, frame, workload),
            None if !frame.has(owner) && (scaled_in.is_some() || self.commands.iter().any(was_deleted_by_user)) => 0,
            None => kept,
        }
    }

    /// Whether a fault has ended one of these containers.
    pub(crate) fn has_ended(&self, containers: &[String]) -> bool {
        containers.iter().any(|id| self.dead.contains(id.as_str()))
    }

    /// Whether faults have ended all containers that the API has shown in `period`. False if it has shown none.
    pub(crate) fn are_all_down(&self, period: Gap) -> bool {
        let mut containers = self.during(period).iter().flat_map(|frame| &frame.pods).flat_map(|pod| &pod.containers).peekable();
        containers.peek().is_some() && containers.all(|id| self.dead.contains(id.as_str()))
    }

    fn replicas_in(&self, frame: &Frame) -> Vec<Replicas> {
        let is_dead = |pod: &PodState| self.has_ended(&pod.containers);
        let owners: BTreeSet<&str> = self.before.keys().copied().chain(frame.owners().map(String::as_str)).collect();
        let replicas = |owner: &str| {
            let (ready, others): (Vec<&PodState>, Vec<_>) = frame.pods_of(owner).partition(|pod| pod.ready && !is_dead(pod));
            let state = |pod: &&PodState| match pod.status.as_str() {
                _ if pod.ready => format!("{} is not restarted yet", pod.name),
                "Running" => format!("{} is running but not ready", pod.name),
                status => format!("{} is {status}", pod.name),
            };
            let not_ready = others.iter().map(state).collect();
            Replicas { owner: owner.to_owned(), ready: ready.len(), wanted: self.wanted(owner, frame), not_ready }
        };
        owners.into_iter().map(replicas).filter(|replicas| replicas.wanted > 0).collect()
    }

    /// The replicas of each owner at one moment.
    pub(crate) fn replicas(&self, moment: At) -> Vec<Replicas> {
        self.at(moment).map(|frame| self.replicas_in(frame)).unwrap_or_default()
    }

    /// The owners that lack replicas at any time in `period`, each as it was at the last such time.
    pub(crate) fn lacking(&self, period: Gap) -> Vec<Replicas> {
        let all = self.during(period).iter().flat_map(|frame| self.replicas_in(frame));
        let last: BTreeMap<String, Replicas> =
            all.filter(|replicas| replicas.ready < replicas.wanted).map(|replicas| (replicas.owner.clone(), replicas)).collect();
        last.into_values().collect()
    }

    /// The same as sentences, followed by the rollouts and resources that are incomplete at any time in `period`.
    pub(crate) fn problems(&self, period: Gap) -> Vec<String> {
        let counts = |name: &str| !self.incomplete_before.contains(name) && self.before.get(name) != Some(&0);
        let incomplete: BTreeMap<_, _> = self
            .during(period)
            .iter()
            .flat_map(|frame| frame.incomplete.iter().filter(|(name, _)| !self.is_growing(name, frame)))
            .filter(|(name, _)| counts(name))
            .collect();
        self.lacking(period).iter().map(Replicas::to_string).chain(incomplete.into_values().cloned()).collect()
    }

    /// Whether a replica that was ready at some time of the run is still shutting down.
    pub(crate) fn has_terminating_replica(&self) -> bool {
        let was_ready = |pod: &PodState| {
            self.frames.iter().flat_map(|frame| &frame.pods).any(|old| old.active && old.ready && old.uid == pod.uid)
        };
        let last = self.frames.last().into_iter().flat_map(|frame| &frame.pods);
        last.filter(|pod| !pod.active && pod.owner.is_some() && !pod.containers.is_empty()).any(was_ready)
    }

    /// The pods whose containers restart in `period`, in their last state.
    pub(crate) fn restarted(&self, period: Gap) -> Vec<&'a PodState> {
        let frames = self.during(period);
        let earlier = |pod: &PodState| frames[0].pods.iter().find(|earlier| earlier.uid == pod.uid).map_or(0, |pod| pod.restarts);
        let counts = |pod: &PodState| pod.owner.as_deref().is_some_and(|owner| self.before.get(owner) != Some(&0));
        let pods = frames.iter().flat_map(|frame| &frame.pods).filter(|pod| counts(pod) && pod.restarts > earlier(pod));
        pods.map(|pod| (&pod.uid, pod)).collect::<BTreeMap<_, _>>().into_values().collect()
    }
}
