//! The application's pods over time, and whether each of their owners has its replicas.

use crate::history::log::shape;
use crate::history::note::Note;
use crate::history::obstacles;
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
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Frame {
    pub at: At,
    pub not_ready_nodes: Vec<NodeName>,
    /// All pods in the application's namespaces, in any phase.
    pub pods: Vec<PodState>,
    /// The owners that say how many replicas they want, by names such as `Deployment/web`.
    pub workloads: BTreeMap<String, Workload>,
    /// The custom resources above the pods, such as `Cluster/db` → the numbers of replicas in their specification, by their paths.
    pub resources: BTreeMap<String, BTreeMap<String, usize>>,
    /// A workload or a resource → the topmost resource above it, which is the one that the user edits.
    pub roots: BTreeMap<String, String>,
    /// A workload with an unfinished rollout, or a resource that says it is not ready → a sentence about that.
    pub incomplete: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Workload {
    pub replicas: usize,
    /// An operator has set `replicas`. Scaling it down is then a reaction of the application, unless the resource has shrunk too.
    pub is_managed: bool,
    /// An autoscaler has set its size, or that of the resource above it.
    pub is_autoscaled: bool,
}

/// A pod of the application, as the API reported it at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct PodState {
    /// `NAME` in the drill's main namespace, and `NAME.NAMESPACE` in the others.
    pub name: String,
    pub uid: String,
    /// Such as `StatefulSet/db`, or `Pod/NAME` if it has none. `None`: it belongs to a Job, or has finished its work.
    pub owner: Option<String>,
    /// Empty until it is scheduled.
    pub node: String,
    pub ready: bool,
    /// It has neither ended, nor is it being deleted.
    pub active: bool,
    /// As in `kubectl get pods`.
    pub status: String,
    pub restarts: i32,
    /// The previous run of each container that has one.
    pub exits: Vec<Exit>,
    /// The containers that have ended, and that the kubelet has not yet begun to restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<Exit>,
    /// Why Kubernetes has evicted or preempted it by itself, in its own words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eviction: Option<String>,
    /// The IDs of its running containers.
    pub containers: Vec<String>,
    /// The claims that it can write to, named like pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<String>,
}

impl PodState {
    /// Whether it has a claim, and is neither ending nor part of a Job.
    pub(crate) fn keeps_data(&self) -> bool {
        self.is_permanent() && !self.claims.is_empty()
    }

    /// Whether it is neither ending nor part of a Job.
    pub(crate) fn is_permanent(&self) -> bool {
        self.active && self.owner.is_some()
    }

    pub(crate) fn is_on(&self, node: &NodeName) -> bool {
        self.node == node.to_string()
    }

    pub(crate) fn is_on_any(&self, nodes: &[NodeName]) -> bool {
        nodes.iter().any(|node| self.is_on(node))
    }

    pub(crate) fn is_of_daemon_set(&self) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.starts_with("DaemonSet/"))
    }

    /// Says why a pod does not count as a ready replica. If the API calls it ready, a fault has ended one of its containers.
    fn describe_not_ready(&self) -> String {
        if self.ready {
            format!("{} is not restarted yet", self.name)
        } else if self.status == "Running" {
            format!("{} is running but not ready{}", self.name, self.after_end())
        } else {
            format!("{} is {}", self.name, self.describe_status())
        }
    }

    /// Its status, followed by the reason for the end of the pod or of one of its containers if Kubernetes knows one.
    pub fn describe_status(&self) -> String {
        format!("{}{}", self.status, self.after_end())
    }

    /// A clause such as " after container db exited with code 137 (OOMKilled)". It is empty if Kubernetes knows no reason.
    fn after_end(&self) -> String {
        if let Some(why) = &self.eviction {
            return format!(" after an eviction: {why}");
        }
        let previous = self.exits.iter().filter(|exit| !self.stopped.iter().any(|newer| newer.container == exit.container));
        let explained = self.stopped.iter().chain(previous).find(|exit| exit.has_known_reason());
        explained.map(|exit| format!(" after container {} {exit}", exit.container)).unwrap_or_default()
    }
}

/// How one run of a container has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct Exit {
    /// Its name in the pod.
    pub container: String,
    /// containerd's ID of that run.
    pub id: String,
    pub code: i32,
    /// Such as `Error` or `OOMKilled`.
    pub reason: String,
    /// What else Kubernetes knows about it, such as a failed liveness probe or a termination message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

/// The part of a sentence that follows the container, such as "exited with code 137 (Error: its liveness probe failed)".
impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self.cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
        write!(f, "exited with code {} ({}{cause})", self.code, self.reason)
    }
}

impl Exit {
    /// Whether a container with the same name has ended in the same way.
    pub(crate) fn is_like(&self, other: &Exit) -> bool {
        let has_same_cause = self.cause.as_deref().map(shape) == other.cause.as_deref().map(shape);
        self.container == other.container && self.code == other.code && self.reason == other.reason && has_same_cause
    }

    /// Whether Kubernetes knows more than the exit code. The reasons in this list only repeat that.
    fn has_known_reason(&self) -> bool {
        self.cause.is_some() || !["", "Error", "Completed", "Unknown"].contains(&self.reason.as_str())
    }

    /// Whether SIGKILL or SIGTERM has ended it, as after a failed liveness probe. Their exit codes are 128 plus the signal.
    pub(crate) fn was_killed(&self) -> bool {
        [137, 143].contains(&self.code) && self.reason != "OOMKilled"
    }

    /// Whether containerd has found it gone after a boot.
    pub fn ended_with_its_node(&self) -> bool {
        self.reason == "Unknown"
    }
}

/// The end of a container, with the time and the pod of the frame that first shows it.
pub struct NewExit<'a> {
    /// When a frame has first shown it.
    pub at: At,
    /// The pod as that frame shows it.
    pub pod: &'a PodState,
    /// How the container has ended.
    pub exit: &'a Exit,
}

/// The containers that have ended since the first frame, in the order of time.
pub fn new_exits(frames: &[Frame]) -> Vec<NewExit<'_>> {
    let mut seen = BTreeSet::new();
    let mut exits: Vec<NewExit> = Vec::new();
    for (index, frame) in frames.iter().enumerate() {
        for pod in frame.pods.iter().filter(|pod| pod.is_permanent()) {
            for exit in &pod.exits {
                if seen.insert(&exit.id) && index > 0 {
                    exits.push(NewExit { at: frame.at, pod, exit });
                } else if exit.cause.is_some()
                    && let Some(known) = exits.iter_mut().find(|known| known.exit.id == exit.id)
                {
                    // The event that explains an end may arrive after the status that shows it.
                    known.exit = exit;
                }
            }
        }
    }
    exits
}

/// A sentence for each pod that Kubernetes has evicted since the first frame, in the order of time.
pub(crate) fn evictions(frames: &[Frame]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut sentences = Vec::new();
    for (index, frame) in frames.iter().enumerate() {
        for pod in &frame.pods {
            if let Some(why) = &pod.eviction
                && seen.insert(&pod.uid)
                && index > 0
            {
                sentences.push(format!("Kubernetes evicted {} at {:.1} s: {why}", pod.name, frame.at.seconds()));
            }
        }
    }
    sentences
}

/// When a node that got its power back at `power_on` had booted, as far as its pods show. That is when a new container runs on it, or
/// shortly after its kubelet has reported again. Returns the end of time if it is still booting, and `None` if no pod of the
/// application was on it or waited for a node.
pub(super) fn boot_end(frames: &[Frame], node: &NodeName, power_on: At) -> Option<At> {
    /// The time for which a kubelet may still set up a pod's network and volumes after its first report.
    const POD_START: Duration = Duration::from_secs(20);
    let current = frames.partition_point(|frame| frame.at <= power_on).checked_sub(1)?;
    let frames = &frames[current..];
    let old_pods: Vec<&PodState> = frames[0].pods.iter().filter(|pod| pod.is_on(node) || pod.node.is_empty()).collect();
    if old_pods.is_empty() {
        return None;
    }
    let old_containers: BTreeSet<&String> = old_pods.iter().flat_map(|pod| &pod.containers).collect();
    let started = frames.iter().find(|frame| {
        let mut on_node = frame.pods.iter().filter(|pod| pod.is_on(node)).flat_map(|pod| &pod.containers);
        on_node.any(|id| !old_containers.contains(id))
    });
    let reported = frames.iter().find(|frame| {
        let mut containers = frame.pods.iter().flat_map(|pod| &pod.containers);
        !frame.not_ready_nodes.contains(node) && !containers.any(|id| old_containers.contains(id))
    });
    let ends = [started.map(|frame| frame.at), reported.map(|frame| frame.at.plus(POD_START))];
    Some(ends.into_iter().flatten().min().unwrap_or(At::NEVER))
}

/// The replicas of one owner at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicas {
    /// Such as `StatefulSet/db`.
    pub owner: String,
    /// How many of its pods are ready.
    pub ready: usize,
    /// How many must be ready.
    pub wanted: usize,
    /// The names and states of its pods that are not ready.
    pub not_ready: Vec<String>,
    /// Why some are missing, in the words of Kubernetes.
    pub obstacle: Option<String>,
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has {} of {} replicas ready", self.owner, self.ready, self.wanted)?;
        if !self.not_ready.is_empty() {
            write!(f, " ({})", self.not_ready.join(", "))?;
        }
        self.obstacle.as_ref().map_or(Ok(()), |obstacle| write!(f, "; Kubernetes says: {obstacle}"))
    }
}

impl Frame {
    fn pods_of<'a>(&'a self, owner: &'a str) -> impl Iterator<Item = &'a PodState> {
        self.pods.iter().filter(move |pod| pod.owner.as_deref() == Some(owner))
    }

    fn owners(&self) -> impl Iterator<Item = &String> {
        self.workloads.keys().chain(self.pods.iter().filter_map(|pod| pod.owner.as_ref()))
    }

    /// Whether this owner exists. A pod without a controller is its own owner.
    fn has(&self, owner: &str) -> bool {
        self.workloads.contains_key(owner)
            || self.resources.contains_key(owner)
            || owner.starts_with("Pod/") && self.pods_of(owner).any(|pod| pod.active)
    }

    /// What a run that began now would not judge, because it is broken already. Maps each name to a sentence about it.
    pub fn broken(&self) -> BTreeMap<String, String> {
        let down = self.owners().filter(|owner| self.wants_pods(owner) && !self.pods_of(owner).any(|pod| pod.ready));
        down.map(|owner| (owner.clone(), format!("{owner} has no ready pod"))).chain(self.incomplete.clone()).collect()
    }

    fn wants_pods(&self, owner: &str) -> bool {
        match self.workloads.get(owner) {
            Some(workload) => workload.replicas > 0,
            None => self.pods_of(owner).any(|pod| pod.active),
        }
    }

    /// The names of the owners and resources that are not [`broken`](Self::broken).
    pub fn healthy(&self) -> BTreeSet<String> {
        let broken = self.broken();
        self.owners().chain(self.resources.keys()).filter(|name| !broken.contains_key(*name)).cloned().collect()
    }
}

/// What the frames of a run say about its pods, given what the run has done to them.
pub struct PodHistory<'a> {
    frames: &'a [Frame],
    /// For each owner, the most replicas that it had ready at any time before the first fault.
    ready_before: BTreeMap<&'a str, usize>,
    /// The workloads and resources that were incomplete at all times before the first fault.
    incomplete_before: BTreeSet<&'a str>,
    /// The containers that a fault has ended. The API calls their pods ready until the kubelet reports again.
    dead: BTreeSet<&'a str>,
    /// When the user's commands ran.
    commands: Vec<Gap>,
    /// Kubernetes' Events, which only explain.
    events: &'a [Note],
}

impl<'a> PodHistory<'a> {
    /// Learns what is normal from the frames until `first_fault`, and which containers are dead from the injected `acts` and their times.
    pub fn new(frames: &'a [Frame], first_fault: At, acts: &[(At, &'a Act)], commands: Vec<Gap>) -> PodHistory<'a> {
        let incomplete_before = frames.iter().take(1).flat_map(|frame| frame.incomplete.keys().map(String::as_str)).collect();
        let mut history =
            PodHistory { frames, ready_before: BTreeMap::new(), incomplete_before, dead: BTreeSet::new(), commands, events: &[] };
        for frame in frames.iter().take_while(|frame| frame.at <= first_fault) {
            history.add_to_baseline(frame);
        }
        for (at, act) in acts {
            history.add_victims(*at, act);
        }
        history
    }

    fn add_to_baseline(&mut self, frame: &'a Frame) {
        self.incomplete_before.retain(|name| frame.incomplete.contains_key(*name));
        // A workload that is scaled to zero may be started by a command later.
        for owner in frame.owners().filter(|owner| frame.workloads.get(*owner).is_none_or(|workload| workload.replicas > 0)) {
            let ready = frame.pods_of(owner).filter(|pod| pod.ready && !self.will_finish(pod)).count();
            let most = self.ready_before.entry(owner).or_default();
            *most = ready.max(*most);
        }
    }

    /// Whether the pod finishes its work at some time of the run. Such a pod is no replica.
    fn will_finish(&self, pod: &PodState) -> bool {
        self.frames.iter().flat_map(|frame| &frame.pods).any(|later| later.uid == pod.uid && later.owner.is_none())
    }

    /// Marks the containers as dead that an act has killed, or whose node it has powered off.
    fn add_victims(&mut self, injected: At, act: &'a Act) {
        let pods = self.at(injected).into_iter().flat_map(|frame| &frame.pods);
        let without_power = pods.filter(|pod| pod.is_on_any(act.powers_off()));
        self.dead.extend(without_power.flat_map(|pod| &pod.containers).map(String::as_str));
        let killed = match act {
            Act::KillPod { pod, .. } => std::slice::from_ref(pod),
            Act::LoseVolumes { pods, .. } => pods,
            _ => &[],
        };
        self.dead.extend(killed.iter().flat_map(|pod| &pod.containers).map(String::as_str));
    }

    /// Adds containers that a fault has ended, although its acts do not name them.
    pub fn with_dead(mut self, containers: impl Iterator<Item = &'a String>) -> PodHistory<'a> {
        self.dead.extend(containers.map(String::as_str));
        self
    }

    /// Adds the Events that can say why a replica is missing.
    pub(crate) fn with_events(self, events: &'a [Note]) -> PodHistory<'a> {
        PodHistory { events, ..self }
    }

    /// Believes the API about all containers. Otherwise one that a late fault has ended counts as dead from the start.
    pub fn without_dead(self) -> PodHistory<'a> {
        PodHistory { dead: BTreeSet::new(), ..self }
    }

    /// The frame that was current at this moment.
    fn at(&self, moment: At) -> Option<&'a Frame> {
        self.frames.iter().rfind(|frame| frame.at <= moment)
    }

    /// The frames that were current at some time in `period`.
    fn during(&self, period: Gap) -> &'a [Frame] {
        let first = self.frames.partition_point(|frame| frame.at <= period.from).saturating_sub(1);
        &self.frames[first..self.frames.partition_point(|frame| frame.at <= period.to).max(first)]
    }

    /// The owners that wanted replicas, but had no ready one even before the first fault. Nothing is expected of them.
    pub fn ignored(&self) -> Vec<&'a str> {
        self.ready_before.iter().filter(|(_, ready)| **ready == 0).map(|(owner, _)| *owner).collect()
    }

    /// The rollouts and resources that were incomplete even before the first fault. Nothing is expected of them.
    pub fn incomplete_before(&self) -> impl Iterator<Item = &str> {
        self.incomplete_before.iter().copied()
    }

    /// The number of replicas by which the user or an autoscaler has scaled in the resource above this owner.
    /// Returns `None` if it has not.
    fn scaled_in(&self, owner: &str, frame: &Frame) -> Option<usize> {
        let first = self.frames.first()?;
        let root = first.roots.get(owner).map_or(owner, String::as_str);
        let before = first.resources.get(root)?;
        let now = frame.resources.get(root)?;
        let fewer = before.iter().map(|(field, size)| size.saturating_sub(now.get(field).copied().unwrap_or(0)));
        Some(fewer.sum::<usize>()).filter(|fewer| *fewer > 0)
    }

    /// The replicas of a workload that must be ready. Those that an autoscaler has added may still be starting.
    fn due(&self, owner: &str, frame: &Frame, &Workload { replicas, is_autoscaled, .. }: &Workload) -> usize {
        if !is_autoscaled {
            return replicas;
        }
        // The smallest size since the user's last command is due in any case.
        let last_command = self.commands.iter().map(|command| command.to.plus(COMMAND_LAG)).max().unwrap_or_default();
        let since = self.during(Gap { from: last_command.min(frame.at), to: frame.at });
        let sizes = since.iter().filter_map(|frame| Some((frame.workloads.get(owner)?.replicas, frame)));
        let Some((least, smallest)) = sizes.rev().min_by_key(|(replicas, _)| *replicas) else { return replicas };
        // A new replica must not hide an old one that is broken, nor its own crashes.
        let due_pods = frame.pods_of(owner).filter(|pod| {
            let is_old = smallest.pods_of(owner).any(|old| old.active && old.name == pod.name);
            pod.active && (pod.ready || pod.restarts > 0 || is_old)
        });
        due_pods.count().max(least).min(replicas)
    }

    /// Whether a resource waits for a replica that an autoscaler has added. Many operators call it unready meanwhile.
    fn is_growing(&self, resource: &str, frame: &Frame) -> bool {
        frame.workloads.iter().any(|(owner, workload)| {
            frame.roots.get(owner).is_some_and(|root| root == resource) && self.due(owner, frame, workload) < workload.replicas
        })
    }

    /// How many ready replicas an owner must have in this frame. A workload says that itself. But an operator must not scale it below
    /// what was ready before the fault, and an owner must not vanish, unless the user or an autoscaler has asked for that.
    fn wanted(&self, owner: &str, frame: &Frame) -> usize {
        if self.is_ignored(owner) {
            return 0;
        }
        let scaled_in = self.scaled_in(owner, frame);
        let kept = self.ready_before.get(owner).copied().unwrap_or(0).saturating_sub(scaled_in.unwrap_or(0));
        match frame.workloads.get(owner) {
            Some(workload) if workload.is_managed => self.due(owner, frame, workload).max(kept),
            Some(workload) => self.due(owner, frame, workload),
            None if !frame.has(owner) && (scaled_in.is_some() || self.was_deleted_by_user(owner)) => 0,
            None => kept,
        }
    }

    /// Whether the owner is among the [`ignored`](Self::ignored) ones.
    fn is_ignored(&self, owner: &str) -> bool {
        self.ready_before.get(owner) == Some(&0)
    }

    /// Whether the owner has vanished during one of the user's commands.
    fn was_deleted_by_user(&self, owner: &str) -> bool {
        let exists_at = |moment| self.at(moment).is_some_and(|frame| frame.has(owner));
        self.commands.iter().any(|command| exists_at(command.from) && !exists_at(command.to.plus(COMMAND_LAG)))
    }

    /// Whether a fault has ended one of these containers.
    pub fn has_ended(&self, containers: &[String]) -> bool {
        containers.iter().any(|id| self.dead.contains(id.as_str()))
    }

    /// Whether faults have ended all containers that the API has shown in `period`. Returns false if it has shown none.
    pub(crate) fn are_all_down(&self, period: Gap) -> bool {
        let mut containers = self.during(period).iter().flat_map(|frame| &frame.pods).flat_map(|pod| &pod.containers).peekable();
        containers.peek().is_some() && containers.all(|id| self.dead.contains(id.as_str()))
    }

    /// The replicas of each owner that should have any, including the owners that have vanished from this frame.
    fn replicas_in(&self, frame: &Frame) -> Vec<Replicas> {
        let owners: BTreeSet<&str> = self.ready_before.keys().copied().chain(frame.owners().map(String::as_str)).collect();
        owners.into_iter().map(|owner| self.replicas_of(owner, frame)).filter(|replicas| replicas.wanted > 0).collect()
    }

    fn replicas_of(&self, owner: &str, frame: &Frame) -> Replicas {
        let (ready, others): (Vec<&PodState>, Vec<&PodState>) =
            frame.pods_of(owner).partition(|pod| pod.ready && !self.has_ended(&pod.containers));
        Replicas {
            owner: owner.to_owned(),
            ready: ready.len(),
            wanted: self.wanted(owner, frame),
            not_ready: others.into_iter().map(PodState::describe_not_ready).collect(),
            obstacle: None,
        }
    }

    /// What Kubernetes has said about the pods that an owner lacks in a frame: those that it has not created, or else those that
    /// have not started.
    fn obstacle(&self, replicas: &Replicas, frame: &Frame) -> Option<String> {
        // An Event may arrive after the frame that it explains. It counts until the next frame shows a change.
        let until = self.frames.iter().map(|next| next.at).find(|at| *at > frame.at).unwrap_or(At::NEVER);
        let active: Vec<&PodState> = frame.pods_of(&replicas.owner).filter(|pod| pod.active).collect();
        let unstarted: Vec<&str> = active.iter().filter(|pod| pod.containers.is_empty()).map(|pod| pod.name.as_str()).collect();
        let of_owner = obstacles::of_owner(self.events, until, &replicas.owner).filter(|_| active.len() < replicas.wanted);
        of_owner.or_else(|| obstacles::of_pods(self.events, until, &unstarted))
    }

    /// The replicas of each owner at one moment.
    pub(crate) fn replicas(&self, moment: At) -> Vec<Replicas> {
        self.at(moment).map(|frame| self.replicas_in(frame)).unwrap_or_default()
    }

    /// The owners that lack replicas at any time in `period`, each as it was at the last such time.
    pub fn lacking(&self, period: Gap) -> Vec<Replicas> {
        let mut last: BTreeMap<String, (Replicas, &Frame)> = BTreeMap::new();
        for frame in self.during(period) {
            let lacking = self.replicas_in(frame).into_iter().filter(|replicas| replicas.ready < replicas.wanted);
            last.extend(lacking.map(|replicas| (replicas.owner.clone(), (replicas, frame))));
        }
        last.into_values().map(|(replicas, frame)| Replicas { obstacle: self.obstacle(&replicas, frame), ..replicas }).collect()
    }

    /// A sentence for each owner that lacks replicas at any time in `period`, and then for each incomplete rollout or resource.
    pub fn problems(&self, period: Gap) -> Vec<String> {
        let mut incomplete = BTreeMap::new();
        for frame in self.during(period) {
            for (name, sentence) in &frame.incomplete {
                let was_broken_before = self.incomplete_before.contains(name.as_str()) || self.is_ignored(name);
                if !was_broken_before && !self.is_growing(name, frame) {
                    incomplete.insert(name, sentence);
                }
            }
        }
        self.lacking(period).iter().map(Replicas::to_string).chain(incomplete.into_values().cloned()).collect()
    }

    /// Whether a replica that was ready at some time of the run is still shutting down.
    pub fn has_terminating_replica(&self) -> bool {
        let current = self.frames.last().into_iter().flat_map(|frame| &frame.pods);
        let mut terminating = current.filter(|pod| !pod.active && pod.owner.is_some() && !pod.containers.is_empty());
        terminating.any(|pod| self.was_ever_ready(pod))
    }

    fn was_ever_ready(&self, pod: &PodState) -> bool {
        self.frames.iter().flat_map(|frame| &frame.pods).any(|old| old.active && old.ready && old.uid == pod.uid)
    }

    /// The last container of this pod that has ended in `period`.
    pub(crate) fn last_exit(&self, pod: &PodState, period: Gap) -> Option<&'a Exit> {
        new_exits(self.during(period)).into_iter().rfind(|new| new.pod.uid == pod.uid).map(|new| new.exit)
    }

    /// The pods whose containers restart in `period`, in their last state.
    pub fn restarted(&self, period: Gap) -> Vec<&'a PodState> {
        let frames = self.during(period);
        let mut by_uid = BTreeMap::new();
        for pod in frames.iter().flat_map(|frame| &frame.pods) {
            let is_judged = pod.owner.as_deref().is_some_and(|owner| !self.is_ignored(owner));
            let earlier_restarts =
                frames[0].pods.iter().find(|earlier| earlier.uid == pod.uid).map_or(0, |earlier| earlier.restarts);
            if is_judged && pod.restarts > earlier_restarts {
                by_uid.insert(&pod.uid, pod);
            }
        }
        by_uid.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(reason: &str, cause: Option<&str>) -> Exit {
        Exit { container: "db".into(), id: "1".into(), code: 137, reason: reason.into(), cause: cause.map(str::to_owned) }
    }

    fn crashing(exits: &[Exit]) -> PodState {
        let owner = Some("StatefulSet/db".to_owned());
        PodState {
            name: "db-0".into(),
            owner,
            active: true,
            status: "CrashLoopBackOff".into(),
            exits: exits.to_vec(),
            ..PodState::default()
        }
    }

    fn frames<const N: usize>(pods: [PodState; N]) -> [Frame; N] {
        pods.map(|pod| Frame { pods: vec![pod], ..Frame::default() })
    }

    #[test]
    fn a_pod_that_is_down_says_why_only_if_kubernetes_knows() {
        let says = |exit| crashing(&[exit]).describe_not_ready();
        assert_eq!(says(exit("Error", None)), "db-0 is CrashLoopBackOff");
        assert_eq!(says(exit("OOMKilled", None)), "db-0 is CrashLoopBackOff after container db exited with code 137 (OOMKilled)");
        assert!(says(exit("Error", Some("its liveness probe failed"))).ends_with("(Error: its liveness probe failed)"));
    }

    #[test]
    fn the_reason_for_an_earlier_end_does_not_explain_a_newer_one() {
        let pod = PodState { stopped: vec![exit("Error", None)], ..crashing(&[exit("OOMKilled", None)]) };
        assert_eq!(pod.describe_status(), "CrashLoopBackOff");
    }

    #[test]
    fn a_cause_that_arrives_late_still_belongs_to_its_exit() {
        let late = exit("Error", Some("its liveness probe failed"));
        let frames = frames([crashing(&[]), crashing(&[exit("Error", None)]), crashing(std::slice::from_ref(&late))]);
        assert_eq!(new_exits(&frames).iter().map(|new| new.exit).collect::<Vec<_>>(), [&late]);
        assert!(!late.is_like(&exit("Error", None)));
    }

    #[test]
    fn an_eviction_is_named_once_unless_it_came_before_the_run() {
        let evicted = || PodState { eviction: Some("no memory".into()), ..crashing(&[]) };
        assert_eq!(evictions(&frames([crashing(&[]), evicted(), evicted()])), ["Kubernetes evicted db-0 at 0.0 s: no memory"]);
        assert_eq!(evictions(&frames([evicted(), evicted()])), [""; 0]);
    }
}
