//! `delete-pod`: pods are deleted, with their grace period or by force.

use super::only_pods;
use crate::kinds::{Kind, Removal, Scene};
use crate::model::act::{Act, POD_TERMINATION};
use crate::model::claim::Claim;
use crate::model::error::FaultError;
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

pub(super) const PRESET: Preset = ("delete-pod", Fault::DeletePod { force: false });
pub(super) const FORCED: Preset = ("force-delete-pod", Fault::DeletePod { force: true });

pub(super) struct DeletePod {
    pub force: bool,
}

impl Kind for DeletePod {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_pods(target)
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::Targets)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Eviction,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[1],
            min_hold_s: 0,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        let delete = |pod| if self.force { Act::ForceDeletePod { pod } } else { Act::DeletePod { pod } };
        Script::new(scene.each_pod(delete), scene.each_pod(|pod| Claim::PodDeleted { pod }), Vec::new())
    }
}

pub(crate) async fn prove(vms: &Vms, pod: &TargetPod) -> Result<Proof, FaultError> {
    Ok(Proof { held: vms.find_pod(pod).await?.is_none(), evidence: format!("asked the API for UID {}", pod.uid) })
}

impl Vms {
    /// Returns when the pod has ended.
    pub(crate) async fn delete_pod(&self, pod: &TargetPod) -> Result<(), FaultError> {
        let object = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "namespace": pod.namespace, "name": pod.name } });
        self.api()?.delete(&object).await.map_err(FaultError::ours)?;
        let Some(terminating) = self.find_pod(pod).await? else { return Ok(()) };
        let is_gone = || async { self.find_pod(pod).await?.map_or(Ok(()), |_| Err(FaultError::unhealthy("it is terminating"))) };
        retry("the pod to end", grace_period(&terminating) + POD_TERMINATION, is_gone).await.map_err(FaultError::unhealthy)
    }

    async fn find_pod(&self, pod: &TargetPod) -> Result<Option<Pod>, FaultError> {
        let named = self.api()?.pods(&format!("metadata.name={}", pod.name)).await.map_err(FaultError::ours)?;
        Ok(named.into_iter().find(|live| live.metadata.uid.as_ref() == Some(&pod.uid)))
    }
}
