//! `delete-pod`: pods are deleted, with their grace period.

use super::only_pods;
use crate::kinds::{Kind, Scene};
use crate::model::act::{Act, Claim, POD_TERMINATION};
use crate::model::injector::Proof;
use crate::model::script::Script;
use crate::model::target::{FaultTarget, TargetPod};
use crate::vms::Vms;
use ktcw_model::wait::retry;
use serde_json::json;

pub(super) struct DeletePod;

impl Kind for DeletePod {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_pods(target)
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(scene.each_pod(|pod| Act::DeletePod { pod }), scene.each_pod(|pod| Claim::PodDeleted { pod }), Vec::new())
    }
}

pub(crate) async fn prove(vms: &Vms, pod: &TargetPod) -> Result<Proof, String> {
    Ok(Proof { held: !vms.exists(pod).await?, evidence: format!("asked the API for UID {}", pod.uid) })
}

impl Vms {
    /// Returns when the pod has ended.
    pub(crate) async fn delete_pod(&self, pod: &TargetPod) -> Result<(), String> {
        let object = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "namespace": pod.namespace, "name": pod.name } });
        self.api()?.delete(&object).await.map_err(|error| error.to_string())?;
        let is_gone = || async { if self.exists(pod).await? { Err("it is terminating".to_owned()) } else { Ok(()) } };
        retry("the pod to end", POD_TERMINATION, is_gone).await.map_err(|error| error.to_string())
    }

    async fn exists(&self, pod: &TargetPod) -> Result<bool, String> {
        let named = self.api()?.pods(&format!("metadata.name={}", pod.name)).await.map_err(|error| error.to_string())?;
        Ok(named.iter().any(|live| live.metadata.uid.as_ref() == Some(&pod.uid)))
    }
}
