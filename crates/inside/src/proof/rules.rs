//! How far the test workload has come, and whether an obstacle is a fault of the cluster or a decision of its user. This is pure.

use crate::awaited::{container_problem, is_ready, of_pod, pod_condition, replica_failure};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::Taint;
use std::time::Duration;

/// A component acts within this time, even if another instance must first take over its lease.
const PATIENCE: Duration = Duration::from_secs(20);
/// A busy kubelet may take this long to start a pod whose image it has.
const PATIENCE_FOR_A_START: Duration = Duration::from_secs(45);
/// An obstacle that Kubernetes has named may still pass within this time, as the taint of a node that has just started does.
const PATIENCE_WITH_A_CAUSE: Duration = Duration::from_secs(4);

/// The steps of a workload's life, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// The API server accepts and stores a Deployment.
    Api,
    /// The controllers create its ReplicaSet, and ask for a pod.
    Controllers,
    /// Admission accepts that pod.
    Admission,
    /// The scheduler binds it to a node.
    Scheduler,
    /// That node's kubelet starts it.
    Kubelet,
    /// The garbage collector and the kubelet delete it again.
    Deletion,
}

impl Step {
    /// All steps, in their order.
    pub const ALL: [Step; 6] = [Step::Api, Step::Controllers, Step::Admission, Step::Scheduler, Step::Kubelet, Step::Deletion];

    /// One word for the step.
    pub fn name(self) -> &'static str {
        match self {
            Step::Api => "api",
            Step::Controllers => "controllers",
            Step::Admission => "admission",
            Step::Scheduler => "scheduler",
            Step::Kubelet => "kubelet",
            Step::Deletion => "deletion",
        }
    }

    /// What was seen if the step has passed.
    pub fn success(self) -> &'static str {
        match self {
            Step::Api => "the API server has stored a new Deployment",
            Step::Controllers => "the controllers have made its ReplicaSet",
            Step::Admission => "admission has accepted its pod",
            Step::Scheduler => "the scheduler has bound the pod to a node",
            Step::Kubelet => "the kubelet has started the pod",
            Step::Deletion => "the cluster has deleted all of it again",
        }
    }
}

/// What an obstacle says about the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blame {
    /// The cluster does not do its job.
    Fault,
    /// The cluster does what its user has asked for, or has no room. The step is not proven, and has not failed.
    Circumstance,
    /// The API has not answered, so nothing is known.
    NoAnswer,
}

/// The step at which the workload stands, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// The step that has not happened.
    pub step: Step,
    /// Whether that is a failure.
    pub blame: Blame,
    /// What has not happened, in our words.
    pub summary: String,
    /// Why, in the words of the cluster.
    pub cause: Option<String>,
}

impl Obstacle {
    pub(super) fn new(step: Step, blame: Blame, summary: impl AsRef<str>) -> Obstacle {
        Obstacle { step, blame, summary: one_line(summary.as_ref()), cause: None }
    }

    pub(super) fn because(self, cause: Option<&str>) -> Obstacle {
        Obstacle { cause: cause.map(one_line), ..self }
    }

    /// How long the workload may stand at this obstacle before it counts.
    pub(super) fn patience(&self) -> Duration {
        match (self.blame, self.step, &self.cause) {
            (Blame::Circumstance, ..) => Duration::ZERO,
            (_, Step::Deletion, _) | (Blame::Fault, Step::Kubelet, Some(_)) => PATIENCE,
            (Blame::Fault, _, Some(_)) => PATIENCE_WITH_A_CAUSE,
            (_, Step::Kubelet, _) => PATIENCE_FOR_A_START,
            _ => PATIENCE,
        }
    }
}

/// Whether a refusal of the API server is a policy's decision. A policy that cannot be evaluated refuses too, but that is a fault.
pub(super) fn blame_for_refusal(message: &str) -> Blame {
    const BROKEN: [&str; 5] =
        ["failed calling webhook", "compilation error", "compilation failed", "failed to configure", "resulted in error"];
    const DECIDED: [&str; 8] = [
        "denied the request",
        "denied request",
        "exceeded quota",
        "failed quota",
        "violates PodSecurity",
        "usage per Container is",
        "usage per Pod is",
        "limit to request ratio",
    ];
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
    if mentions(&DECIDED) && !mentions(&BROKEN) { Blame::Circumstance } else { Blame::Fault }
}

/// Says why the cluster, as it is configured, has no node for an ordinary pod.
pub(super) fn lacks_a_place_by_design(plan: &Plan) -> Option<&'static str> {
    if plan.kubelets().any(|node| !plan.spec.taints_of(&node.name).iter().any(Taint::repels)) {
        None
    } else if plan.workers().next().is_none() {
        Some("the cluster has no worker")
    } else {
        Some("the config file gives every worker a taint")
    }
}

/// The objects that the cluster has made for the Deployment.
#[derive(Debug, Default)]
pub(super) struct Made {
    pub sets: Vec<ReplicaSet>,
    pub pods: Vec<Pod>,
}

/// What stands between the workload and a running pod. `excuse` says why no node may take a pod, if that is so by design.
pub(super) fn obstacle_to_start(made: &Made, excuse: Option<&str>) -> Option<Obstacle> {
    if made.pods.iter().any(is_ready) {
        return None;
    }
    if let Some(pod) = made.pods.first() {
        return Some(match pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) {
            None => obstacle_to_binding(pod, excuse),
            Some(node) => obstacle_on_node(pod, node),
        });
    }
    let Some(set) = made.sets.first() else {
        return Some(Obstacle::new(Step::Controllers, Blame::Fault, "the deployment controller has made no ReplicaSet"));
    };
    Some(match replica_failure(set) {
        Some(refusal) => {
            Obstacle::new(Step::Admission, blame_for_refusal(&refusal), "a new pod is refused").because(Some(&refusal))
        }
        None => Obstacle::new(Step::Controllers, Blame::Fault, "the replicaset controller has made no pod"),
    })
}

fn obstacle_to_binding(pod: &Pod, excuse: Option<&str>) -> Obstacle {
    const FULL: [&str; 2] = ["Insufficient ", "Too many pods"];
    let refusal = pod_condition(pod, "PodScheduled").filter(|condition| condition.status == "False");
    if let Some(excuse) = excuse.filter(|_| refusal.is_some()) {
        return Obstacle::new(Step::Scheduler, Blame::Circumstance, excuse);
    }
    let cause = refusal.and_then(|refusal| refusal.message.as_deref());
    let (blame, summary) = match refusal.and_then(|refusal| refusal.reason.as_deref()) {
        Some("SchedulingGated") => (Blame::Circumstance, "a policy holds new pods back".to_owned()),
        _ if cause.is_some_and(|cause| FULL.iter().any(|phrase| cause.contains(phrase))) => {
            (Blame::Circumstance, "the cluster is full".to_owned())
        }
        Some(_) => (Blame::Fault, "no node takes a new pod".to_owned()),
        None => (
            Blame::Fault,
            format!("{} has not looked at a new pod", of_pod(pod).map(|wait| wait.actor.to_string()).unwrap_or_default()),
        ),
    };
    Obstacle::new(Step::Scheduler, blame, summary).because(cause)
}

fn obstacle_on_node(pod: &Pod, node: &str) -> Obstacle {
    let status = pod.status.clone().unwrap_or_default();
    let cause = container_problem(pod).or(status.message);
    let must_pull = pod.spec.iter().flat_map(|spec| &spec.containers).any(|it| it.image_pull_policy.as_deref() != Some("Never"));
    let (blame, summary) = if status.reason.is_some_and(|reason| reason.starts_with("OutOf")) {
        (Blame::Circumstance, format!("{node} is full"))
    } else if must_pull && cause.as_ref().is_some_and(|cause| cause.contains("ImagePull")) {
        (Blame::Circumstance, "a policy makes the pod pull an image that no registry gives it".to_owned())
    } else {
        (Blame::Fault, format!("the kubelet on {node} has not started a new pod"))
    };
    Obstacle::new(Step::Kubelet, blame, summary).because(cause.as_deref())
}

/// What is left after the Deployment was deleted.
pub(super) fn obstacle_to_deletion(made: &Made) -> Option<Obstacle> {
    let metadata = made.sets.first().map(|set| &set.metadata).or(made.pods.first().map(|pod| &pod.metadata))?;
    let node = made.pods.first().and_then(|pod| pod.spec.as_ref()?.node_name.as_deref());
    let summary = match (metadata.deletion_grace_period_seconds, metadata.finalizers.as_deref().unwrap_or_default(), node) {
        (None, ..) => "the garbage collector has not deleted what has lost its owner".to_owned(),
        (Some(0), [finalizer, ..], _) => format!("nobody has removed the finalizer {finalizer} from a deleted object"),
        (_, _, node) => format!("the kubelet on {} has not ended a deleted pod", node.unwrap_or("its node")),
    };
    Some(Obstacle::new(Step::Deletion, Blame::Fault, summary))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{plan, samples};
    use ktcw_model::spec::validate;
    use serde_json::{Value, json};

    fn made(set: Option<Value>, pod: Option<Value>) -> Made {
        let sets = set.map(|set| serde_json::from_value(set).unwrap());
        Made { sets: Vec::from_iter(sets), pods: Vec::from_iter(pod.map(|pod| serde_json::from_value(pod).unwrap())) }
    }

    fn judged(made: &Made) -> Option<(Step, Blame)> {
        obstacle_to_start(made, None).map(|obstacle| (obstacle.step, obstacle.blame))
    }

    fn unbound(reason: &str, message: &str) -> Made {
        let refusal = json!({ "type": "PodScheduled", "status": "False", "reason": reason, "message": message });
        made(None, Some(json!({ "spec": { "containers": [] }, "status": { "conditions": [refusal] } })))
    }

    fn bound(pull_policy: &str, status: Value) -> Made {
        let spec = json!({ "nodeName": "worker-0", "containers": [{ "name": "c", "imagePullPolicy": pull_policy }] });
        made(None, Some(json!({ "spec": spec, "status": status })))
    }

    #[test]
    fn a_broken_gate_is_a_fault_and_a_working_policy_is_not() {
        let refused = |message: &str| {
            let failure = json!({ "type": "ReplicaFailure", "status": "True", "message": message });
            let made = made(Some(json!({ "status": { "replicas": 0, "conditions": [failure] } })), None);
            let obstacle = obstacle_to_start(&made, None).unwrap();
            assert_eq!((obstacle.step, obstacle.cause.as_deref()), (Step::Admission, Some(message)));
            obstacle.blame
        };
        for message in [
            r#"Internal error occurred: failed calling webhook "gate": service "gate" not found"#,
            r#"pods "a-" is forbidden: error looking up service account default/default"#,
            r#"pods is forbidden: User "replicaset-controller" cannot create resource "pods""#,
            "ValidatingAdmissionPolicy 'a' with binding 'a' denied request: expression 'b' resulted in error: no such key",
        ] {
            assert_eq!(refused(message), Blame::Fault, "{message}");
        }
        for message in [
            r#"admission webhook "gate" denied the request: only signed images"#,
            "ValidatingAdmissionPolicy 'a' with binding 'a' denied request: needs a team label",
            r#"pods "a" is forbidden: exceeded quota: few, requested: pods=1"#,
            r#"pods "a" is forbidden: minimum cpu usage per Container is 100m, but request is 0"#,
        ] {
            assert_eq!(refused(message), Blame::Circumstance, "{message}");
        }
    }

    #[test]
    fn silent_controllers_and_a_silent_scheduler_are_faults() {
        assert_eq!(judged(&made(None, None)), Some((Step::Controllers, Blame::Fault)));
        assert_eq!(judged(&made(Some(json!({})), None)), Some((Step::Controllers, Blame::Fault)));
        assert_eq!(judged(&made(None, Some(json!({ "spec": { "containers": [] } })))), Some((Step::Scheduler, Blame::Fault)));
    }

    #[test]
    fn nodes_that_repel_every_pod_are_a_fault_and_full_or_missing_ones_are_not() {
        let cordoned = unbound("Unschedulable", "0/2 nodes are available: 2 node(s) were unschedulable.");
        assert_eq!(judged(&cordoned), Some((Step::Scheduler, Blame::Fault)));
        assert_eq!(obstacle_to_start(&cordoned, Some("no worker")).unwrap().blame, Blame::Circumstance);
        let full = unbound("Unschedulable", "0/2 nodes are available: 2 Too many pods.");
        assert_eq!(judged(&full), Some((Step::Scheduler, Blame::Circumstance)));
        assert_eq!(judged(&unbound("SchedulingGated", "")), Some((Step::Scheduler, Blame::Circumstance)));
    }

    #[test]
    fn a_cluster_lacks_a_place_only_if_no_node_is_meant_for_pods() {
        let lacks = |config: &str| {
            let spec = validate(&toml::from_str(config).unwrap()).unwrap();
            lacks_a_place_by_design(&plan(&spec, &samples::resolved(samples::kvm()))).is_some()
        };
        assert!(lacks("workers = 0") && lacks("workers = 0\ncontroller-kubelet = true"));
        assert!(lacks("nodes.workers.taints = ['db:NoSchedule']"));
        assert!(!lacks("workers = 1") && !lacks("nodes.workers.taints = ['db:PreferNoSchedule']"));
        assert!(!lacks("workers = 0\ncontroller-kubelet = true\nnodes.controllers.taints = []"));
        let unseen = made(None, Some(json!({ "spec": { "containers": [] } })));
        assert_eq!(
            obstacle_to_start(&unseen, Some("no worker")).unwrap().blame,
            Blame::Fault,
            "the scheduler must still refuse it"
        );
    }

    #[test]
    fn only_a_ready_pod_proves_the_kubelet() {
        let waiting =
            |reason: &str| json!({ "containerStatuses": [{ "name": "c", "state": { "waiting": { "reason": reason } } }] });
        assert_eq!(judged(&bound("Never", json!({ "conditions": [{ "type": "Ready", "status": "True" }] }))), None);
        assert_eq!(judged(&bound("Never", json!({}))), Some((Step::Kubelet, Blame::Fault)));
        assert_eq!(judged(&bound("Never", waiting("ErrImageNeverPull"))), Some((Step::Kubelet, Blame::Fault)));
        assert_eq!(judged(&bound("Always", waiting("ErrImagePull"))), Some((Step::Kubelet, Blame::Circumstance)));
    }

    #[test]
    fn what_is_left_names_who_should_delete_it() {
        let left = |metadata: Value| {
            let pod = json!({ "metadata": metadata, "spec": { "nodeName": "worker-0", "containers": [] } });
            obstacle_to_deletion(&made(None, Some(pod))).unwrap().summary
        };
        assert_eq!(obstacle_to_deletion(&Made::default()), None);
        assert!(left(json!({})).contains("garbage collector"));
        assert!(left(json!({ "deletionGracePeriodSeconds": 1 })).contains("kubelet on worker-0"));
        assert!(left(json!({ "deletionGracePeriodSeconds": 0, "finalizers": ["a/b"] })).contains("finalizer a/b"));
    }
}
