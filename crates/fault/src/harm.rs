//! Refuses faults whose repair could not give the user's work back.

use crate::kinds::Removal;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::target::Chosen;
use crate::model::time_bounds::Timing;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::Api;
use ktcw_adapters::kube::objects::full_name;
use std::time::Duration;

/// The taint of a node whose kubelet no longer reports.
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

impl Removal {
    fn of(fault: &Fault, hold: Duration) -> Option<Removal> {
        // The taint comes after the grace period, but also stays until the node has booted, so the whole hold counts.
        fault
            .kind()
            .removal()
            .filter(|removal| *removal != Removal::Impatient || hold >= Duration::from_millis(Timing::native().grace_ms))
    }

    fn loses(self, pod: &Pod, chosen: &Chosen, hold: Duration) -> bool {
        let is_removed = match self {
            Removal::Targets => chosen.pods.iter().any(|target| pod.metadata.uid.as_ref() == Some(&target.uid)),
            Removal::All => true,
            Removal::Impatient => {
                let tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
                let relevant = tolerations.filter(|it| it.key.as_deref().is_none_or(|key| key == UNREACHABLE));
                relevant.filter_map(|it| it.toleration_seconds).any(|seconds| seconds <= hold.as_secs().cast_signed())
            }
        };
        is_removed && pod.metadata.owner_references.as_ref().is_none_or(Vec::is_empty)
    }
}

/// `hold`: cluster time. `has_snapshot`: a setup's snapshot can bring deleted pods back.
///
/// # Errors
/// Not applicable if the fault would remove a pod that nothing recreates, or its repair would undo the user's own cordon. Ours if the
/// API does not answer.
pub async fn check(api: &Api, fault: &Fault, chosen: &Chosen, hold: Duration, has_snapshot: bool) -> Result<(), FaultError> {
    for node in chosen.nodes.iter().filter(|_| *fault == Fault::Drain {}) {
        if api.node(node).await.map_err(FaultError::ours)?.spec.is_some_and(|spec| spec.unschedulable == Some(true)) {
            return Err(FaultError::not_applicable(format!("{node} is already cordoned")));
        }
    }
    let Some(removal) = Removal::of(fault, hold).filter(|_| !has_snapshot) else { return Ok(()) };
    for node in &chosen.nodes {
        let pods = match api.evictable_pods(node).await {
            // An earlier fault may have stopped the API, and nothing evicts pods without it.
            Err(_) if removal == Removal::Impatient => return Ok(()),
            pods => pods.map_err(FaultError::ours)?,
        };
        if let Some(pod) = pods.iter().find(|pod| removal.loses(pod, chosen, hold)) {
            let fault = if removal == Removal::Impatient { "a fault of this length" } else { "the fault" };
            return Err(FaultError::not_applicable(format!(
                "{fault} would remove pod {} for good: it has no controller, and no setup can install it again",
                full_name(&pod.metadata)
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::disk::FilledDisk;
    use crate::model::fault::Sides;
    use crate::model::target::TargetPod;
    use ktcw_model::spec::NodeName;
    use serde_json::json;

    #[test]
    fn only_a_pod_without_an_owner_is_lost_by_a_deletion_or_an_eviction() {
        let (namespace, name, containers) = Default::default();
        let target = TargetPod { namespace, name, uid: "target".to_owned(), node: NodeName::worker(0), containers };
        let chosen = Chosen { pods: vec![target], ..Chosen::default() };
        let pods = [("target", json!([{ "kind": "StatefulSet" }])), ("target", json!([])), ("bystander", json!(null))].map(
            |(uid, owners)| {
                let spec = json!({ "tolerations": [{ "key": UNREACHABLE, "tolerationSeconds": 300 }] });
                serde_json::from_value(json!({ "metadata": { "uid": uid, "ownerReferences": owners }, "spec": spec }))
                    .expect("a pod")
            },
        );
        let lost = |fault: &Fault, hold_s| {
            let hold = Duration::from_secs(hold_s);
            pods.each_ref().map(|pod| Removal::of(fault, hold).is_some_and(|removal| removal.loses(pod, &chosen, hold)))
        };
        assert_eq!(lost(&Fault::DeletePod { force: true }, 1), [false, true, false]);
        for fault in [Fault::Drain {}, Fault::Reboot {}, Fault::FillDisk { disk: FilledDisk::System }] {
            assert_eq!(lost(&fault, 1), [false, true, true], "{fault:?}");
        }
        for fault in [Fault::PowerOff { stall_ms: None }, Fault::partition(Sides::Api)] {
            assert_eq!([lost(&fault, 90), lost(&fault, 400)], [[false; 3], [false, true, true]], "{fault:?}");
        }
        assert_eq!(lost(&Fault::partition(Sides::Peers), 400), [false; 3]);
    }
}
