//! `delete-pod`: pods are deleted, with their grace period or by force.

use super::only_pods;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::act::allowance::POD_TERMINATION;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget, TargetPod};
use crate::model::view::{ClusterView, PodView};
use crate::vms::TargetVms;
use k8s_openapi::api::core::v1::{Event, Pod};
use ktcw_adapters::kube::objects::grace_period;
use ktcw_model::wait::retry;
use std::time::Duration;

pub(super) const PRESET: Preset = ("delete-pod", Fault::DeletePod { force: false });
pub(super) const FORCED: Preset = ("force-delete-pod", Fault::DeletePod { force: true });

/// How long a kubelet may need to begin the shutdown of a deleted pod.
const KUBELET_REACTION: Duration = Duration::from_secs(5);

pub(super) struct DeletePod {
    pub force: bool,
}

impl FaultKind for DeletePod {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_pods(target)
    }

    fn applies(&self, chosen: &Chosen, view: &ClusterView) -> Result<(), FaultError> {
        match view.pods.iter().find(|it| it.is_static && chosen.pods.contains(&it.pod)) {
            None => Ok(()),
            Some(PodView { pod, .. }) => Err(FaultError::not_applicable(format!(
                "{} is a static pod, which goes on running when it is deleted from the API; use kill-pod",
                pod.name
            ))),
        }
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
        let inject = scene.each_pod(|pod| if self.force { Act::ForceDeletePod { pod } } else { Act::DeletePod { pod } });
        Script::new(inject, scene.each_pod(|pod| Claim::PodDeleted { pod }), Vec::new())
    }
}

pub(crate) async fn prove(vms: &TargetVms, pod: &TargetPod) -> Result<Proof, FaultError> {
    Ok(Proof { held: vms.find_pod(pod).await?.is_none(), evidence: format!("asked the API for UID {}", pod.uid) })
}

impl TargetVms {
    /// Deletes a pod with its grace period, and returns when it has ended.
    pub(crate) async fn delete_pod(&self, pod: &TargetPod) -> Result<(), FaultError> {
        let Some(terminating) = self.begin_deletion(pod).await? else { return Ok(()) };
        let deadline = grace_period(&terminating) + POD_TERMINATION;
        retry("the pod to end", deadline, || self.check_pod_is_gone(pod)).await.map_err(FaultError::unhealthy)
    }

    /// Removes a pod from the API while it shuts down, so that its successor starts beside it. Returns when its processes have ended:
    /// the API no longer shows them, so a drill could not wait for the damage that they do.
    ///
    /// The ordinary deletion comes first, because a forced one alone cuts the grace period to two seconds, in which few successors start.
    pub(crate) async fn force_delete_pod(&self, pod: &TargetPod) -> Result<(), FaultError> {
        let Some(terminating) = self.begin_deletion(pod).await? else { return Ok(()) };
        // A kubelet that cannot reach the API never reacts, so a timeout is not an error.
        let _ = retry("the kubelet to stop the pod", KUBELET_REACTION, || self.check_shutdown_has_begun(pod)).await;
        if let Err(error) = self.api()?.delete_pod_now(&terminating).await
            && self.find_pod(pod).await?.is_some()
        {
            return Err(FaultError::ours(error));
        }
        // After this time, only another fault of the node can keep the pod alive or hide its end.
        let deadline = grace_period(&terminating) + KUBELET_REACTION * 4;
        let _ = retry("the pod to end", deadline, || self.check_containers_have_ended(pod)).await;
        Ok(())
    }

    async fn check_pod_is_gone(&self, pod: &TargetPod) -> Result<(), FaultError> {
        if self.find_pod(pod).await?.is_none() { Ok(()) } else { Err(FaultError::unhealthy("it is terminating")) }
    }

    /// Succeeds once the kubelet has reported that it stops a container of the pod.
    async fn check_shutdown_has_begun(&self, pod: &TargetPod) -> Result<(), FaultError> {
        let path =
            format!("/api/v1/namespaces/{}/events?fieldSelector=reason=Killing,involvedObject.uid={}", pod.namespace, pod.uid);
        let items = self.api()?.list(&path).await.map_err(FaultError::ours)?;
        let mut messages = items.into_iter().filter_map(|item| serde_json::from_value::<Event>(item).ok()?.message);
        // A failed liveness probe has the same reason.
        if messages.any(|message| message.starts_with("Stopping container")) {
            return Ok(());
        }
        Err(FaultError::unhealthy("it has not reacted"))
    }

    async fn check_containers_have_ended(&self, pod: &TargetPod) -> Result<(), FaultError> {
        let containers = self.count_containers(pod, "true").await?;
        if containers == 0 { Ok(()) } else { Err(FaultError::unhealthy("its containers are running")) }
    }

    /// Asks the API to delete a pod. Returns the terminating pod, or `None` if it is already gone.
    async fn begin_deletion(&self, pod: &TargetPod) -> Result<Option<Pod>, FaultError> {
        let deleted = self.api()?.delete_pod(&pod.namespace, &pod.name, &pod.uid).await;
        deleted.map_err(FaultError::ours)?;
        self.find_pod(pod).await
    }

    /// Reads the pod from the API. A successor with the same name does not count.
    pub(super) async fn find_pod(&self, pod: &TargetPod) -> Result<Option<Pod>, FaultError> {
        let named = self.api()?.pods(&format!("metadata.name={}", pod.name)).await.map_err(FaultError::ours)?;
        Ok(named.into_iter().find(|live| live.metadata.uid.as_ref() == Some(&pod.uid)))
    }
}
