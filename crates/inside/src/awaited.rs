//! Who must act next on an object. Each rule compares what the object asks for with what its status reports.

use crate::object::{Object, Typed};
use crate::writer::owner_of_finalizer;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerStatus, Namespace, PersistentVolumeClaim, Pod, PodCondition, Service};
use ktcw_model::sanitize::one_line;
use std::fmt;
use std::time::Duration;

/// A component acts within this time, even if another instance must first take over its lease.
const USUAL: Duration = Duration::from_secs(20);
/// An obstacle that Kubernetes has named may still pass within this time.
const BLOCKED: Duration = Duration::from_secs(5);
/// The kubelet writes nothing while it pulls an image.
const STARTING: Duration = Duration::from_secs(60);

/// Who must act.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Actor {
    /// A controller in the controller manager, by its full name.
    Controller(&'static str),
    /// The default scheduler.
    Scheduler,
    /// The kubelet on this node.
    Kubelet(String),
    /// Software that is no part of Kubernetes, described with its article.
    Other(String),
}

impl Actor {
    /// The key of the lease that the actor renews while it runs.
    pub(crate) fn lease(&self) -> Option<String> {
        match self {
            Actor::Controller(_) => Some("/registry/leases/kube-system/kube-controller-manager".to_owned()),
            Actor::Scheduler => Some("/registry/leases/kube-system/kube-scheduler".to_owned()),
            Actor::Kubelet(node) => Some(format!("/registry/leases/kube-node-lease/{node}")),
            Actor::Other(_) => None,
        }
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Actor::Controller(name) => write!(f, "the {name}"),
            Actor::Scheduler => f.write_str("the scheduler"),
            Actor::Kubelet(node) => write!(f, "the kubelet on {}", one_line(node)),
            Actor::Other(name) => f.write_str(&one_line(name)),
        }
    }
}

/// How an object's wait relates to the others. The order is that in which they explain a standstill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It is the actor's turn.
    Due,
    /// The actor waits for other objects, as a Deployment does for its pods.
    Dependent,
    /// Nothing is wrong if this takes for ever.
    Open,
}

/// The next thing that must happen to an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Awaited {
    pub actor: Actor,
    /// The task completes the words "should", as in "bind the pod to a node".
    pub task: &'static str,
    /// The obstacle, in Kubernetes' own words.
    pub cause: Option<String>,
    /// How long nothing may happen before the wait counts as a standstill.
    pub patience: Duration,
    pub urgency: Urgency,
}

impl Awaited {
    pub(crate) fn new(actor: Actor, task: &'static str) -> Awaited {
        Awaited { actor, task, cause: None, patience: USUAL, urgency: Urgency::Due }
    }

    fn blocked_by(self, cause: Option<String>) -> Awaited {
        cause.map_or(self.clone(), |cause| Awaited { cause: Some(one_line(&cause)), patience: BLOCKED, ..self })
    }

    fn taking(self, seconds: impl TryInto<u64>) -> Awaited {
        Awaited { patience: self.patience.saturating_add(Duration::from_secs(seconds.try_into().unwrap_or(0))), ..self }
    }

    fn dependent(self) -> Awaited {
        Awaited { urgency: Urgency::Dependent, ..self }
    }
}

/// Returns `None` if the object has what it asks for, or if nothing is known about its kind.
pub(crate) fn awaited(object: &Object) -> Option<Awaited> {
    if object.is_terminating() {
        return of_deletion(object);
    }
    match &object.typed {
        Typed::Pod(pod) => of_pod(pod),
        Typed::ReplicaSet(set) => of_replica_set(set),
        Typed::Deployment(deployment) => of_deployment(deployment),
        Typed::StatefulSet(set) => of_stateful_set(set),
        Typed::DaemonSet(set) => of_daemon_set(set),
        Typed::Job(job) => of_job(job),
        Typed::Service(service) => of_service(service),
        Typed::Claim(claim) => of_claim(claim),
        Typed::Volume(volume) => {
            let is_released = volume.status.as_ref()?.phase.as_deref() == Some("Released");
            let must_go = volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
            (is_released && must_go).then(|| Awaited::new(Actor::Other("its provisioner".to_owned()), "delete the volume"))
        }
        _ => None,
    }
}

fn of_deletion(object: &Object) -> Option<Awaited> {
    if let Typed::Namespace(namespace) = &object.typed {
        let controller = Actor::Controller("namespace controller");
        return Some(
            Awaited::new(controller, "delete all that is in the namespace").blocked_by(namespace_problem(namespace)).taking(5),
        );
    }
    if let (Some(node), Some(grace @ 1..)) = (object.node(), object.metadata.deletion_grace_period_seconds) {
        return Some(Awaited::new(Actor::Kubelet(node.to_owned()), "stop the pod, and remove it").taking(grace));
    }
    let finalizer = object.finalizers().first()?;
    let actor = owner_of_finalizer(finalizer).map_or_else(|| Actor::Other("its controller".to_owned()), Actor::Controller);
    let cause = match finalizer.as_str() {
        "kubernetes.io/pvc-protection" => format!("the finalizer {finalizer} stays while a pod uses the claim"),
        _ => format!("it has the finalizer {}", one_line(finalizer)),
    };
    Some(Awaited { cause: Some(cause), ..Awaited::new(actor, "remove its finalizer") })
}

fn namespace_problem(namespace: &Namespace) -> Option<String> {
    let mut conditions = namespace.status.as_ref()?.conditions.iter().flatten();
    let is_stuck = |kind: &str| kind.ends_with("Failure") || kind == "NamespaceFinalizersRemaining";
    conditions.find(|condition| condition.status == "True" && is_stuck(&condition.type_))?.message.clone()
}

pub(crate) fn of_pod(pod: &Pod) -> Option<Awaited> {
    let spec = pod.spec.as_ref()?;
    let Some(node) = &spec.node_name else {
        let refusal = pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "False");
        let actor = match spec.scheduler_name.as_deref() {
            None | Some("default-scheduler") => Actor::Scheduler,
            Some(other) => Actor::Other(format!("the scheduler {other}")),
        };
        return Some(Awaited::new(actor, "bind the pod to a node").blocked_by(refusal.and_then(|it| it.message.clone())));
    };
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    if is_ready(pod) || matches!(phase, Some("Succeeded" | "Failed")) {
        return None;
    }
    let kubelet = Actor::Kubelet(node.clone());
    let wait = if phase == Some("Running") {
        let probes =
            spec.containers.iter().flat_map(|container| container.startup_probe.iter().chain(&container.readiness_probe));
        let delay = probes
            .map(|probe| i64::from(probe.initial_delay_seconds.unwrap_or(0)) + i64::from(probe.period_seconds.unwrap_or(0)));
        Awaited::new(kubelet, "report the pod as ready").taking(delay.max().unwrap_or(0))
    } else if containers(pod).next().is_some() {
        Awaited { patience: STARTING, ..Awaited::new(kubelet, "start the pod") }
    } else {
        Awaited::new(kubelet, "start the pod")
    };
    Some(wait.blocked_by(container_problem(pod)))
}

pub(crate) fn pod_condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == kind)
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    pod_condition(pod, "Ready").is_some_and(|condition| condition.status == "True")
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses)).flatten()
}

/// Why the first container that waits does so, such as `ContainerCreating`.
pub(crate) fn waiting_reason(pod: &Pod) -> Option<&str> {
    containers(pod).find_map(|container| container.state.as_ref()?.waiting.as_ref()?.reason.as_deref())
}

/// What keeps a container from running, apart from the usual steps of a start.
pub(crate) fn container_problem(pod: &Pod) -> Option<String> {
    containers(pod).find_map(|container| {
        let state = container.state.as_ref()?;
        if let Some(ended) = state.terminated.as_ref().filter(|ended| ended.exit_code != 0) {
            let reason =
                ended.message.as_ref().filter(|_| ended.reason.as_deref() == Some("StartError")).or(ended.reason.as_ref());
            return Some(format!("container {} has ended with code {}: {}", container.name, ended.exit_code, reason?));
        }
        let waiting = state.waiting.as_ref()?;
        let reason = waiting.reason.as_deref().filter(|reason| !["ContainerCreating", "PodInitializing"].contains(reason))?;
        Some(format!("{reason}: {}", waiting.message.as_deref().unwrap_or_default()))
    })
}

/// Why the API server has refused the pods of a ReplicaSet.
pub(crate) fn replica_failure(set: &ReplicaSet) -> Option<String> {
    set.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == "ReplicaFailure")?.message.clone()
}

fn of_replica_set(set: &ReplicaSet) -> Option<Awaited> {
    let wanted = set.spec.as_ref()?.replicas?;
    let status = set.status.clone().unwrap_or_default();
    let task = if status.replicas > wanted { "delete pods" } else { "create the pods" };
    let is_behind = status.observed_generation < set.metadata.generation || status.replicas != wanted;
    is_behind.then(|| Awaited::new(Actor::Controller("replicaset controller"), task).blocked_by(replica_failure(set)))
}

fn of_deployment(deployment: &Deployment) -> Option<Awaited> {
    let controller = Actor::Controller("deployment controller");
    let spec = deployment.spec.as_ref()?;
    let status = deployment.status.clone().unwrap_or_default();
    if status.observed_generation < deployment.metadata.generation {
        return Some(Awaited::new(controller, "create or scale a ReplicaSet"));
    }
    let counts = [status.replicas, status.updated_replicas, status.available_replicas];
    let is_complete = counts.iter().all(|count| count.unwrap_or(0) == spec.replicas.unwrap_or(1));
    let wait = Awaited::new(controller, "report all replicas as available").taking(spec.min_ready_seconds.unwrap_or(0));
    (!is_complete && spec.paused != Some(true)).then(|| wait.dependent())
}

fn of_stateful_set(set: &StatefulSet) -> Option<Awaited> {
    let spec = set.spec.as_ref()?;
    let wanted = spec.replicas?;
    let status = set.status.clone().unwrap_or_default();
    let wait = Awaited::new(Actor::Controller("statefulset controller"), "create or delete the next pod");
    if status.observed_generation < set.metadata.generation {
        return Some(wait);
    }
    let is_complete = status.replicas == wanted && status.available_replicas.unwrap_or(0) == wanted;
    (!is_complete).then(|| wait.taking(spec.min_ready_seconds.unwrap_or(0)).dependent())
}

fn of_daemon_set(set: &DaemonSet) -> Option<Awaited> {
    let status = set.status.clone().unwrap_or_default();
    let wait = Awaited::new(Actor::Controller("daemonset controller"), "give each node its pod");
    if status.observed_generation < set.metadata.generation {
        return Some(wait);
    }
    let is_complete = status.number_available.unwrap_or(0) == status.desired_number_scheduled;
    (!is_complete).then(|| wait.taking(set.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0)).dependent())
}

fn of_job(job: &Job) -> Option<Awaited> {
    let controller = Actor::Controller("job controller");
    let status = job.status.clone().unwrap_or_default();
    let has_ended = status.conditions.iter().flatten().any(|it| ["Complete", "Failed"].contains(&it.type_.as_str()));
    if has_ended || job.spec.as_ref()?.suspend == Some(true) {
        None
    } else if status.active.unwrap_or(0) > 0 {
        Some(Awaited { urgency: Urgency::Open, ..Awaited::new(controller, "complete the Job when its pods have ended") })
    } else {
        Some(Awaited::new(controller, "create the next pod, or complete the Job"))
    }
}

fn of_service(service: &Service) -> Option<Awaited> {
    let needs_address = service.spec.as_ref()?.type_.as_deref() == Some("LoadBalancer");
    let addresses = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let wait = Awaited::new(Actor::Other("a load balancer".to_owned()), "give the Service an external address");
    (needs_address && addresses.is_none()).then_some(wait)
}

/// The actor for a claim that no provisioner has been asked for yet.
pub(crate) const VOLUME_CONTROLLER: Actor = Actor::Controller("volume controller");

fn of_claim(claim: &PersistentVolumeClaim) -> Option<Awaited> {
    // A new claim is stored without a phase.
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()).is_some_and(|phase| phase != "Pending") {
        return None;
    }
    let provisioner = claim.metadata.annotations.as_ref().and_then(|all| all.get("volume.kubernetes.io/storage-provisioner"));
    Some(match provisioner.filter(|_| claim.spec.as_ref().is_some_and(|spec| spec.volume_name.is_none())) {
        Some(name) => Awaited::new(Actor::Other(format!("the provisioner {name}")), "create a volume"),
        None => Awaited::new(VOLUME_CONTROLLER, "bind the claim to a volume"),
    })
}
