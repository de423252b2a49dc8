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
    pub at: At,
    pub not_ready_nodes: Vec<NodeName>,
    pub pods: Vec<PodState>,
    /// The owners that say how many replicas they want, by names such as `Deployment/web`.
    pub workloads: BTreeMap<String, Workload>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Workload {
    pub replicas: usize,
    /// An operator controls it. Scaling it down is then a reaction of the application, not the user's wish.
    pub is_managed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodState {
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
    /// The last run of a container ended by a signal, as after a failed liveness probe.
    pub was_killed: bool,
    /// The IDs of its running containers.
    pub containers: Vec<String>,
}

/// The replicas of one owner at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replicas {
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
        self.workloads.contains_key(owner) || owner.starts_with("Pod/") && self.pods_of(owner).any(|pod| pod.active)
    }
}

/// What the frames of a run say about its pods, given what the run has done to them.
pub struct PodHistory<'a> {
    frames: &'a [Frame],
    /// Owner → its most ready replicas at any time before the first fault.
    before: BTreeMap<&'a str, usize>,
    /// Containers that a fault has ended. The API calls their pods ready until the kubelet reports again.
    dead: BTreeSet<&'a str>,
    /// When the user's commands ran.
    commands: Vec<Gap>,
}

impl<'a> PodHistory<'a> {
    /// `acts`: each injected act, with its time.
    pub fn new(frames: &'a [Frame], first_fault: At, acts: &[(At, &'a Act)], commands: Vec<Gap>) -> PodHistory<'a> {
        let mut history = PodHistory { frames, before: BTreeMap::new(), dead: BTreeSet::new(), commands };
        for frame in frames.iter().take_while(|frame| frame.at <= first_fault) {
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

    fn at(&self, moment: At) -> Option<&'a Frame> {
        self.frames.iter().rfind(|frame| frame.at <= moment)
    }

    /// The frames that were current at some time in `period`.
    fn during(&self, period: Gap) -> &'a [Frame] {
        let first = self.frames.partition_point(|frame| frame.at <= period.from).saturating_sub(1);
        &self.frames[first..self.frames.partition_point(|frame| frame.at <= period.to).max(first)]
    }

    /// Owners that wanted replicas, but had no ready one even before the first fault. Nothing is expected of them.
    pub fn ignored(&self) -> Vec<&'a str> {
        self.before.iter().filter(|(_, ready)| **ready == 0).map(|(owner, _)| *owner).collect()
    }

    fn wanted(&self, owner: &str, frame: &Frame) -> usize {
        let before = self.before.get(owner).copied();
        let was_deleted_by_user = |command: &Gap| {
            let has = |at| self.at(at).is_some_and(|frame| frame.has(owner));
            has(command.from) && !has(command.to.plus(COMMAND_LAG))
        };
        match (frame.workloads.get(owner), before) {
            (_, Some(0)) => 0,
            (Some(workload), before) if workload.is_managed => workload.replicas.max(before.unwrap_or(0)),
            (Some(workload), _) => workload.replicas,
            (None, _) if !frame.has(owner) && self.commands.iter().any(was_deleted_by_user) => 0,
            (None, before) => before.unwrap_or(0),
        }
    }

    /// Whether a fault has ended one of these containers.
    pub fn has_ended(&self, containers: &[String]) -> bool {
        containers.iter().any(|id| self.dead.contains(id.as_str()))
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
    pub fn replicas(&self, moment: At) -> Vec<Replicas> {
        self.at(moment).map(|frame| self.replicas_in(frame)).unwrap_or_default()
    }

    /// The owners that lack replicas at any time in `period`, each as it was at the last such time.
    pub fn lacking(&self, period: Gap) -> Vec<Replicas> {
        let all = self.during(period).iter().flat_map(|frame| self.replicas_in(frame));
        let last: BTreeMap<String, Replicas> =
            all.filter(|replicas| replicas.ready < replicas.wanted).map(|replicas| (replicas.owner.clone(), replicas)).collect();
        last.into_values().collect()
    }

    /// The pods whose containers restart in `period`, in their last state.
    pub fn restarted(&self, period: Gap) -> Vec<&'a PodState> {
        let frames = self.during(period);
        let earlier = |pod: &PodState| frames[0].pods.iter().find(|earlier| earlier.uid == pod.uid).map_or(0, |pod| pod.restarts);
        let counts = |pod: &PodState| pod.owner.as_deref().is_some_and(|owner| self.before.get(owner) != Some(&0));
        let pods = frames.iter().flat_map(|frame| &frame.pods).filter(|pod| counts(pod) && pod.restarts > earlier(pod));
        pods.map(|pod| (&pod.uid, pod)).collect::<BTreeMap<_, _>>().into_values().collect()
    }
}
