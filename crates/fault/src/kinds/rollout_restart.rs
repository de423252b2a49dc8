//! `rollout-restart`: the workloads of pods replace them by their own update strategy, as after `kubectl rollout restart`.

use super::only_pods;
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::act::allowance::POD_TERMINATION;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget, TargetPod};
use crate::model::view::ClusterView;
use crate::vms::TargetVms;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use ktcw_adapters::kube::Api;
use ktcw_adapters::kube::objects::grace_period;
use ktcw_model::wait::retry;
use serde_json::{Value, json};

/// The kinds that `kubectl rollout restart` accepts.
const WORKLOADS: [&str; 3] = ["Deployment", "StatefulSet", "DaemonSet"];

pub(super) struct RolloutRestart;

impl FaultKind for RolloutRestart {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_pods(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        for target in view.pods.iter().filter(|it| chosen.pods.contains(&it.pod)) {
            let kind = target.owner.as_deref().and_then(|owner| owner.split('/').next());
            if !kind.is_some_and(|kind| WORKLOADS.contains(&kind)) {
                let name = &target.pod.name;
                return Err(FaultError::not_applicable(format!("{name} belongs to no Deployment, StatefulSet or DaemonSet")));
            }
        }
        Ok(())
    }

    /// Searches leave it out, because they cannot know which pods it takes down at which time.
    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let restart = Act::RestartWorkloads { pods: scene.pods.to_vec() };
        Script::new(vec![restart], scene.each_pod(|pod| Claim::PodDeleted { pod }), Vec::new())
    }
}

/// Starts a rollout of each workload that owns one of these pods, and returns when all of the pods are gone.
pub(crate) async fn inject(vms: &TargetVms, pods: &[TargetPod]) -> Result<(), FaultError> {
    let api = vms.api()?;
    let mut remaining = live_pods(vms, pods).await?;
    let mut workloads = Vec::new();
    for pod in &remaining {
        let workload = workload_of(api, pod).await?;
        check_replaces_its_pods(&workload)?;
        if !workloads.iter().any(|known: &Value| known["metadata"]["uid"] == workload["metadata"]["uid"]) {
            workloads.push(workload);
        }
    }
    let annotations = json!({ "kubectl.kubernetes.io/restartedAt": Timestamp::now().to_string() });
    let patch = json!({ "spec": { "template": { "metadata": { "annotations": annotations } } } });
    for workload in &workloads {
        api.merge_patch(workload, &patch).await.map_err(FaultError::ours)?;
    }
    // The timeout begins again with each pod that goes, so only a rollout that is stuck exceeds it.
    while let Some(grace) = remaining.iter().map(grace_period).max() {
        let before = remaining.len();
        let progress = retry("the rollout to replace a pod", grace + POD_TERMINATION, || fewer_pods(vms, pods, before));
        remaining = progress.await.map_err(FaultError::unhealthy)?;
    }
    Ok(())
}

async fn live_pods(vms: &TargetVms, pods: &[TargetPod]) -> Result<Vec<Pod>, FaultError> {
    let mut live = Vec::new();
    for pod in pods {
        live.extend(vms.find_pod(pod).await?);
    }
    Ok(live)
}

/// Returns those of the pods that still exist, unless there are as many as `before`.
async fn fewer_pods(vms: &TargetVms, pods: &[TargetPod], before: usize) -> Result<Vec<Pod>, FaultError> {
    let live = live_pods(vms, pods).await?;
    if live.len() < before {
        return Ok(live);
    }
    let names: Vec<&str> = live.iter().filter_map(|pod| pod.metadata.name.as_deref()).collect();
    Err(FaultError::unhealthy(format!("still there: {}", names.join(", "))))
}

/// Reads the pod's controller. For a pod of a Deployment, that is the controller of its ReplicaSet.
async fn workload_of(api: &Api, pod: &Pod) -> Result<Value, FaultError> {
    let owner = controller_of(api, &json!(pod)).await?;
    if owner["kind"] == "ReplicaSet" { controller_of(api, &owner).await } else { Ok(owner) }
}

async fn controller_of(api: &Api, object: &Value) -> Result<Value, FaultError> {
    let metadata = &object["metadata"];
    let orphan = || FaultError::not_applicable(format!("{} has no controller", name_of(object)));
    let owners: Vec<OwnerReference> = serde_json::from_value(metadata["ownerReferences"].clone()).unwrap_or_default();
    let owner = owners.iter().find(|owner| owner.controller == Some(true)).ok_or_else(orphan)?;
    let identity = json!({ "namespace": metadata["namespace"], "name": owner.name });
    let wanted = json!({ "apiVersion": owner.api_version, "kind": owner.kind, "metadata": identity });
    api.find(&wanted).await.map_err(FaultError::ours)?.ok_or_else(orphan)
}

fn name_of(object: &Value) -> String {
    format!("{}/{}", object["kind"].as_str().unwrap_or_default(), object["metadata"]["name"].as_str().unwrap_or_default())
}

/// Refuses a workload that would keep some of its pods after a change of its template.
fn check_replaces_its_pods(workload: &Value) -> Result<(), FaultError> {
    let spec = &workload["spec"];
    let strategy = &spec["updateStrategy"];
    let obstacle = if spec["paused"] == true {
        "it is paused"
    } else if strategy["type"] == "OnDelete" {
        "its update strategy is OnDelete"
    } else if strategy["rollingUpdate"]["partition"].as_u64() > Some(0) {
        "its update strategy has a partition"
    } else {
        return Ok(());
    };
    Err(FaultError::not_applicable(format!("{} does not replace all its pods by itself, because {obstacle}", name_of(workload))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_workload_that_replaces_all_its_pods_is_restarted() {
        let is_accepted = |spec: Value| check_replaces_its_pods(&json!({ "spec": spec })).is_ok();
        assert!(is_accepted(json!({})));
        assert!(is_accepted(json!({ "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "partition": 0 } } })));
        assert!(!is_accepted(json!({ "updateStrategy": { "rollingUpdate": { "partition": 1 } } })));
        assert!(!is_accepted(json!({ "updateStrategy": { "type": "OnDelete" } })));
        assert!(!is_accepted(json!({ "paused": true })));
    }
}
