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
    /// Which pods the fault can remove if it lasts for `hold`.
    fn of(fault: &Fault, hold: Duration) -> Option<Removal> {
        // The taint comes after the grace period, but also stays until the node has booted, so the whole hold counts.
        let grace_period = Duration::from_millis(Timing::native().grace_ms);
        fault.kind().removal().filter(|removal| *removal != Removal::Impatient || hold >= grace_period)
    }

    /// Whether the fault removes this pod of a target node, and no controller would recreate it.
    fn loses(self, pod: &Pod, chosen: &Chosen, hold: Duration) -> bool {
        let is_removed = match self {
            Removal::Targets => chosen.pods.iter().any(|target| pod.metadata.uid.as_ref() == Some(&target.uid)),
            Removal::All => true,
            Removal::Impatient => is_evicted_within(pod, hold),
        };
        is_removed && pod.metadata.owner_references.as_ref().is_none_or(Vec::is_empty)
    }
}

/// Whether the pod's toleration of an unreachable node ends within `hold`. A toleration without a key applies to every taint.
fn is_evicted_within(pod: &Pod, hold: Duration) -> bool {
    let tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    let relevant = tolerations.filter(|toleration| toleration.key.as_deref().is_none_or(|key| key == UNREACHABLE));
    relevant.filter_map(|toleration| toleration.toleration_seconds).any(|seconds| seconds <= hold.as_secs().cast_signed())
}

/// What becomes of a removed pod that has no controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BarePods {
    /// The snapshot of a setup can bring it back.
    Restorable,
    /// Nothing can bring it back.
    Irreplaceable,
}

/// Checks that the fault can last for `hold` of cluster time without destroying the user's work.
///
/// # Errors
/// Not applicable if the fault would remove a pod that nothing recreates, or its repair would undo the user's own cordon. Ours if the
/// API does not answer.
pub async fn check(api: &Api, fault: &Fault, chosen: &Chosen, hold: Duration, bare_pods: BarePods) -> Result<(), FaultError> {
    if *fault == (Fault::Drain {}) {
        check_not_cordoned(api, chosen).await?;
    }
    if bare_pods == BarePods::Restorable {
        return Ok(());
    }
    let Some(removal) = Removal::of(fault, hold) else { return Ok(()) };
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

/// Refuses nodes that the user has cordoned, because the repair of a drain would uncordon them.
async fn check_not_cordoned(api: &Api, chosen: &Chosen) -> Result<(), FaultError> {
    for node in &chosen.nodes {
        let spec = api.node(node).await.map_err(FaultError::ours)?.spec;
        if spec.is_some_and(|spec| spec.unschedulable == Some(true)) {
            return Err(FaultError::not_applicable(format!("{node} is already cordoned")));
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
