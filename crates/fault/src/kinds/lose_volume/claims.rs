//! The option `delete_claim`: deletes claims together with their pods, and recreates those that no controller does.
//!
//! A ConfigMap keeps the old claims of each pod until the repair, so that another process can recreate them if ktcw-vm dies.

use super::directories::{LostVolume, uses_claim};
use crate::model::act::allowance::POD_TERMINATION;
use crate::model::error::FaultError;
use crate::model::injector::Proof;
use crate::model::target::TargetPod;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_adapters::kube::Api;
use ktcw_model::wait::retry;
use serde_json::{Value, json};
use std::time::Duration;

/// How long a controller gets to recreate a claim by itself.
const CONTROLLER_REACTION: Duration = Duration::from_secs(5);

/// The annotations with which Kubernetes ties a claim to its volume and its node begin with these.
const BINDING_ANNOTATIONS: [&str; 3] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/storage-provisioner"];

/// The ConfigMap with the old claims of a pod, without its data.
fn record_of(pod: &TargetPod) -> Value {
    let metadata = json!({ "namespace": "kube-system", "name": format!("ktcw-lost-claims-{}", pod.uid) });
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata })
}

/// The old claims of a pod. There are none if its deletion has not begun, or is repaired.
async fn old_claims(api: &Api, pod: &TargetPod) -> Result<Vec<PersistentVolumeClaim>, FaultError> {
    let Some(record) = api.find(&record_of(pod)).await.map_err(FaultError::ours)? else { return Ok(Vec::new()) };
    serde_json::from_str(record["data"]["claims"].as_str().unwrap_or_default()).map_err(FaultError::ours)
}

/// The claim that now has the name of `old`. It may be a new one.
async fn current(api: &Api, old: &PersistentVolumeClaim) -> Result<Option<PersistentVolumeClaim>, FaultError> {
    let found = api.find(&json!(old)).await.map_err(FaultError::ours)?;
    found.map(serde_json::from_value).transpose().map_err(FaultError::ours)
}

/// Those of the `old` claims that still exist, as they are now.
async fn remaining(api: &Api, old: &[PersistentVolumeClaim]) -> Result<Vec<PersistentVolumeClaim>, FaultError> {
    let mut remaining = Vec::new();
    for claim in old {
        remaining.extend(current(api, claim).await?.filter(|live| live.metadata.uid == claim.metadata.uid));
    }
    Ok(remaining)
}

fn names(claims: &[PersistentVolumeClaim]) -> String {
    claims.iter().filter_map(|claim| claim.metadata.name.as_deref()).collect::<Vec<_>>().join(", ")
}

/// Deletes these pods, whose processes have ended, and their claims among `volumes`. Returns when all are gone.
pub(super) async fn delete(api: &Api, pods: &[TargetPod], volumes: &[LostVolume]) -> Result<(), FaultError> {
    for pod in pods {
        let claims: Vec<_> = volumes.iter().filter(|volume| volume.pod == *pod).map(|volume| &volume.claim).collect();
        let mut record = record_of(pod);
        record["data"] = json!({ "claims": json!(claims).to_string() });
        api.force_apply(&record).await.map_err(FaultError::ours)?;
    }
    for pod in pods {
        complete_deletion(api, pod, &old_claims(api, pod).await?).await?;
    }
    Ok(())
}

async fn complete_deletion(api: &Api, pod: &TargetPod, old: &[PersistentVolumeClaim]) -> Result<(), FaultError> {
    retry("the claims to be deleted", POD_TERMINATION, || advance_deletion(api, pod, old)).await.map_err(FaultError::unhealthy)
}

/// Deletes the old claims, and then the pods that hold them back. Fails while a claim remains.
async fn advance_deletion(api: &Api, target: &TargetPod, old: &[PersistentVolumeClaim]) -> Result<(), FaultError> {
    // The pods are listed first, so that none of them can be a successor that has a new claim of the same name.
    let pods: Vec<Pod> = api.list_in(&target.namespace).await.map_err(FaultError::ours)?;
    let remaining = remaining(api, old).await?;
    if remaining.is_empty() {
        return Ok(());
    }
    for claim in remaining.iter().filter(|claim| claim.metadata.deletion_timestamp.is_none()) {
        api.delete(&json!(claim)).await.map_err(FaultError::ours)?;
    }
    // Any pod that has a node holds its claims back, even that of a finished Job.
    let scheduled = pods.iter().filter(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()));
    for pod in scheduled.filter(|pod| remaining.iter().any(|claim| uses_claim(pod, claim))) {
        api.delete_pod_now(pod).await.map_err(FaultError::ours)?;
    }
    Err(FaultError::unhealthy(format!("still there: {}", names(&remaining))))
}

/// Checks that the API no longer has the old claims of a pod. They cannot go before the pod has.
pub(crate) async fn prove(api: &Api, pod: &TargetPod) -> Result<Proof, FaultError> {
    let old = old_claims(api, pod).await?;
    let held = !old.is_empty() && remaining(api, &old).await?.is_empty();
    Ok(Proof { held, evidence: format!("asked the API for the UID of {}", names(&old)) })
}

/// Completes the deletion of a pod's claims, and recreates those that no controller does.
pub(crate) async fn recreate(api: &Api, pod: &TargetPod) -> Result<(), FaultError> {
    let old = old_claims(api, pod).await?;
    complete_deletion(api, pod, &old).await?;
    for claim in &old {
        if retry("a new claim", CONTROLLER_REACTION, || check_exists(api, claim)).await.is_ok() {
            continue;
        }
        let pods: Vec<Pod> = api.list_in(&pod.namespace).await.map_err(FaultError::ours)?;
        if must_recreate(claim, &pods) {
            api.force_apply(&json!(unbound_copy(claim))).await.map_err(FaultError::ours)?;
        }
    }
    api.delete(&record_of(pod)).await.map_err(FaultError::ours)
}

async fn check_exists(api: &Api, claim: &PersistentVolumeClaim) -> Result<(), FaultError> {
    current(api, claim).await?.map(drop).ok_or_else(|| FaultError::unhealthy("there is none"))
}

/// An operator may replace its replica by one with another name, so its claim is recreated only if a pod waits for it.
fn must_recreate(claim: &PersistentVolumeClaim, pods: &[Pod]) -> bool {
    let has_owner = claim.metadata.owner_references.as_ref().is_some_and(|owners| !owners.is_empty());
    !has_owner || pods.iter().any(|pod| uses_claim(pod, claim))
}

/// The same claim, for a new and empty volume.
fn unbound_copy(old: &PersistentVolumeClaim) -> PersistentVolumeClaim {
    let ObjectMeta { name, namespace, labels, mut annotations, owner_references, .. } = old.metadata.clone();
    if let Some(annotations) = &mut annotations {
        annotations.retain(|key, _| !BINDING_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix)));
    }
    let spec = old.spec.clone().unwrap_or_default();
    PersistentVolumeClaim {
        metadata: ObjectMeta { name, namespace, labels, annotations, owner_references, ..ObjectMeta::default() },
        spec: Some(PersistentVolumeClaimSpec { volume_name: None, data_source: None, data_source_ref: None, ..spec }),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::from_value;

    #[test]
    fn a_copy_keeps_what_the_user_wrote_and_forgets_its_volume() {
        let annotations = json!({ "meta.helm.sh/release-name": "db", "volume.kubernetes.io/selected-node": "worker-0" });
        let old = json!({
            "metadata": { "name": "data", "uid": "1", "resourceVersion": "7", "annotations": annotations },
            "spec": { "storageClassName": "standard", "volumeName": "pvc-1" },
        });
        let copy = json!(unbound_copy(&from_value(old).expect("a claim")));
        assert_eq!(copy["metadata"], json!({ "name": "data", "annotations": { "meta.helm.sh/release-name": "db" } }));
        assert_eq!(copy["spec"], json!({ "storageClassName": "standard" }));
    }

    #[test]
    fn the_claim_of_an_operator_is_recreated_only_if_a_pod_waits_for_it() {
        let claim = |owners| from_value(json!({ "metadata": { "name": "data", "ownerReferences": owners } })).expect("a claim");
        let owned = claim(json!([{ "kind": "Cluster" }]));
        let waiting = json!({ "spec": { "volumes": [{ "persistentVolumeClaim": { "claimName": "data" } }] } });
        assert!(must_recreate(&claim(json!([])), &[]));
        assert!(!must_recreate(&owned, &[]));
        assert!(must_recreate(&owned, &[from_value(waiting).expect("a pod")]));
    }
}
