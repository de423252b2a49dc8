//! Finds the pods and nodes that a target means right now.

use crate::model::application::{Side, TargetPod};
use crate::model::drill::{Drill, Fault, FaultTarget, Process};
use crate::model::script::{Script, for_application};
use crate::model::time_bounds::Timing;
use k8s_openapi::api::core::v1::Pod;
use ktcw_clients::kube::objects::full_name;
use ktcw_clients::kube::{Api, retry_read};
use ktcw_model::plan::Plan;
use ktcw_model::spec::{Component, NodeName, Role};

/// The script of a fault for its current targets. `seed` chooses among several. The error says why there is no target.
pub async fn resolve(
    plan: &Plan,
    api: &Api,
    drill: &Drill,
    (fault, target): (&Fault, &FaultTarget),
    seed: u64,
) -> Result<Script, String> {
    let (namespace, mut pods) = (drill.namespace(), Vec::new());
    if let Some(selector) = target.selector() {
        let matching =
            retry_read(|| api.pods_in(namespace, selector)).await.map_err(|error| format!("selector {selector:?}: {error}"))?;
        pods.extend(matching.iter().filter_map(running));
        if pods.is_empty() {
            return Err(format!("no running pod in namespace {namespace} matches {selector:?}"));
        }
    }
    let (nodes, pods) = choose(plan, fault, target, pods, seed)?;
    for node in nodes.iter().filter(|_| *fault == Fault::Drain {}) {
        // The repair would undo the user's own cordon.
        if api.node(node).await.map_err(|error| error.to_string())?.spec.is_some_and(|spec| spec.unschedulable == Some(true)) {
            return Err(format!("{node} is already cordoned"));
        }
        let evicted = api.evictable_pods(node).await.map_err(|error| error.to_string())?;
        if let Some(pod) = evicted.iter().find(|pod| drill.setup.is_none() && pod.metadata.owner_references.is_none()) {
            return Err(format!(
                "a drain would delete pod {} for good: it has no controller, and the drill has no setup",
                full_name(&pod.metadata)
            ));
        }
    }
    Ok(for_application(fault, &nodes, &pods, &Timing::native()))
}

fn choose(
    plan: &Plan,
    fault: &Fault,
    target: &FaultTarget,
    pods: Vec<TargetPod>,
    seed: u64,
) -> Result<(Vec<NodeName>, Vec<TargetPod>), String> {
    fn one_of<T>(mut all: Vec<T>, seed: u64) -> Vec<T> {
        seed.checked_rem(all.len() as u64).map(|nth| all.swap_remove(nth as usize)).into_iter().collect()
    }
    let pods = if matches!(target, FaultTarget::Pods(_)) { pods } else { one_of(pods, seed) };
    let nodes = match target {
        FaultTarget::Node(node) => vec![plan.node(node).ok_or(format!("the cluster has no node {node}"))?.name.clone()],
        FaultTarget::Worker => one_of(plan.spec.nodes_of(Role::Worker), seed),
        FaultTarget::AllWorkers => plan.spec.nodes_of(Role::Worker),
        FaultTarget::AllMembers => plan.spec.nodes_of(Role::Controller),
        FaultTarget::Everything => plan.nodes.iter().map(|node| node.name.clone()).collect(),
        _ => pods.iter().map(|pod| pod.node.clone()).collect(),
    };
    let needed = match (fault, fault.process()) {
        (Fault::Drain {} | Fault::Partition { .. }, _) | (_, Some(Process::Kubelet)) => Some(Component::Kubelet),
        (_, Some(process)) if process.of_control_plane() => Some(Component::Apiserver),
        _ => None,
    };
    if let Some(needed) = needed
        && let Some(node) = nodes.iter().find(|node| !plan.spec.runs(node, needed))
    {
        return Err(format!("{node} runs no {}", needed.program()));
    }
    match fault {
        _ if nodes.is_empty() => Err("the cluster has no workers".to_owned()),
        Fault::Partition { from: Side::Peers } if plan.kubelets().count() < 2 => {
            Err("a partition needs a second worker".to_owned())
        }
        _ => Ok((nodes, pods)),
    }
}

/// `None` unless the pod has a running container, and is not being deleted.
pub(super) fn running(pod: &Pod) -> Option<TargetPod> {
    let status = pod.status.as_ref().filter(|_| pod.metadata.deletion_timestamp.is_none())?;
    // Sidecars are init containers.
    let all = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let running = all.filter(|container| container.state.as_ref().is_some_and(|state| state.running.is_some()));
    let containers: Vec<String> =
        running.filter_map(|container| Some(container.container_id.as_ref()?.split_once("://")?.1.to_owned())).collect();
    let (metadata, node) = (pod.metadata.clone(), NodeName::parse(pod.spec.as_ref()?.node_name.as_ref()?).ok()?);
    (!containers.is_empty()).then_some(TargetPod {
        namespace: metadata.namespace?,
        name: metadata.name?,
        uid: metadata.uid?,
        node,
        containers,
    })
}
