//! `delete-pod`: pods are deleted, with their grace period.

use super::only_pods;
use crate::kinds::{Kind, Scene};
use crate::model::act::{Act, POD_TERMINATION};
use crate::model::claim::Claim;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{FaultTarget, TargetPod};
use crate::vms::Vms;
use k8s_openapi::api::core::v1::Pod;
use ktcw_clients::kube::objects::grace_period;
use ktcw_model::wait::retry;
use serde_json::json;

pub(super) const PRESET: Preset = ("delete-pod", Fault::DeletePod {});

pub(super) struct DeletePod;

impl Kind for DeletePod {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_pods(target)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Eviction,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[1],
            min_hold_s: 0,
            needs_restore: true,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(scene.each_pod(|pod| Act::DeletePod { pod }), scene.each_pod(|pod| Claim::PodDeleted { pod }), Vec::new())
    }
}

pub(crate) async fn prove(vms: &Vms, pod: &TargetPod) -> Result<Proof, String> {
    Ok(Proof { held: vms.find_pod(pod).await?.is_none(), evidence: format!("asked the API for UID {}", pod.uid) })
}

impl Vms {
    /// Returns when the pod has ended.
    pub(crate) async fn delete_pod(&self, pod: &TargetPod) -> Result<(), String> {
        let object = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "namespace": pod.namespace, "name": pod.name } });
        self.api()?.delete(&object).await.map_err(|error| error.to_string())?;
        let Some(terminating) = self.find_pod(pod).await? else { return Ok(()) };
        let is_gone = || async { self.find_pod(pod).await?.map_or(Ok(()), |_| Err("it is terminating".to_owned())) };
        retry("the pod to end", grace_period(&terminating) + POD_TERMINATION, is_gone).await.map_err(|error| error.to_string())
    }

    async fn find_pod(&self, pod: &TargetPod) -> Result<Option<Pod>, String> {
        let named = self.api()?.pods(&format!("metadata.name={}", pod.name)).await.map_err(|error| error.to_string())?;
        Ok(named.into_iter().find(|live| live.metadata.uid.as_ref() == Some(&pod.uid)))
    }
}
