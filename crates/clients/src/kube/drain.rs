//! Cordons, drains and deletes a Kubernetes node. Respects PodDisruptionBudgets. Does not wait: callers repeat `evict`.

use super::objects::{full_name, has_ended};
use super::{Api, ApiError, if_exists};
use k8s_openapi::api::core::v1::{Node, Pod};
use ktcw_model::spec::NodeName;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The controller manager adds this taint to a cordoned node.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";

/// Which pods to evict from a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pods {
    All,
    /// Only those that a controller recreates on another node.
    Managed,
}

impl Api {
    pub async fn registered(&self, node: &NodeName) -> Result<bool, ApiError> {
        Ok(if_exists(self.node(node).await)?.is_some())
    }

    /// Sends a JSON merge patch.
    pub(super) async fn patch_node(&self, node: &NodeName, patch: Value) -> Result<(), ApiError> {
        self.send(self.all::<Node>().patch(&node.to_string(), &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }

    /// Marks the node as unschedulable, or as schedulable again. Succeeds if it is not registered.
    pub async fn cordon(&self, node: &NodeName, cordoned: bool) -> Result<(), ApiError> {
        if_exists(self.patch_node(node, json!({ "spec": { "unschedulable": cordoned } })).await).map(drop)
    }

    pub(super) async fn pods_on(&self, node: &NodeName) -> Result<Vec<Pod>, ApiError> {
        self.pods(&format!("spec.nodeName={node}")).await
    }

    /// The pods that a drain would evict.
    pub async fn evictable_pods(&self, node: &NodeName) -> Result<Vec<Pod>, ApiError> {
        Ok(self.pods_on(node).await?.into_iter().filter(must_leave).collect())
    }

    /// Evicts these pods, as far as their PodDisruptionBudgets allow. Returns the remaining pods, each with the reason; empty if the
    /// node is drained.
    ///
    /// Evicts nothing until the controller manager has reacted to the cordon. After a restart it waits for its old lease to expire, and
    /// until then evicted pods would stay in their Services and not be replaced.
    pub async fn evict(&self, node: &NodeName, pods: Pods) -> Result<Vec<String>, ApiError> {
        let mut found = self.evictable_pods(node).await?;
        found.retain(|pod| pods == Pods::All || !pod.owner_references().is_empty());
        if !found.is_empty() && if_exists(self.node(node).await)?.is_some_and(awaits_taint) {
            return Ok(vec![format!("waiting for the controller manager to add the taint {CORDON_TAINT}")]);
        }
        let mut left = Vec::new();
        for pod in found {
            let (pods, name) = (self.namespaced::<Pod>(&pod.namespace().unwrap_or_default()), full_name(&pod.metadata));
            match self.send(pods.evict(&pod.name_any(), &EvictParams::default())).await {
                // 429: not allowed by a PodDisruptionBudget now.
                Err(ApiError::Status { status: 429, body, .. }) => left.push(format!("{name} cannot be evicted yet: {body}")),
                other => left.extend(if_exists(other)?.map(|_| format!("{name} is terminating"))),
            }
        }
        Ok(left)
    }

    /// Deletes the node and its remaining pods (of DaemonSets): until Kubernetes garbage-collects them, Services would still send
    /// requests there. Succeeds if the node does not exist.
    pub async fn unregister(&self, node: &NodeName) -> Result<(), ApiError> {
        self.delete(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": node } })).await?;
        for pod in self.pods_on(node).await? {
            let pods = self.namespaced::<Pod>(&pod.namespace().unwrap_or_default());
            if_exists(self.send(pods.delete(&pod.name_any(), &DeleteParams::default().grace_period(0))).await)?;
        }
        Ok(())
    }
}

/// Whether the node is cordoned, but does not have the taint yet.
fn awaits_taint(node: Node) -> bool {
    node.spec.is_some_and(|spec| {
        spec.unschedulable == Some(true) && spec.taints.iter().flatten().all(|taint| taint.key != CORDON_TAINT)
    })
}

/// Whether a drain evicts the pod. Static, DaemonSet and finished pods stay.
pub(super) fn must_leave(pod: &Pod) -> bool {
    let is_static = pod.annotations().contains_key("kubernetes.io/config.mirror");
    !has_ended(pod) && !is_static && pod.owner_references().iter().all(|owner| owner.kind != "DaemonSet")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, owner: Option<&str>, phase: &str) -> Value {
        let owners: Vec<Value> = owner.iter().map(|kind| json!({ "kind": kind, "name": "x" })).collect();
        json!({ "metadata": { "namespace": "default", "name": name, "ownerReferences": owners }, "status": { "phase": phase } })
    }

    #[test]
    fn a_cordoned_node_waits_for_the_controller_managers_taint() {
        let awaits_taint = |json: &Value| awaits_taint(Node::deserialize(json).expect("a Node"));
        let cordoned = |taint: &str| json!({ "spec": { "unschedulable": true, "taints": [{ "key": taint }] } });
        assert!(awaits_taint(&json!({ "spec": { "unschedulable": true } })));
        assert!(awaits_taint(&cordoned("dedicated")));
        assert!(!awaits_taint(&cordoned("node.kubernetes.io/unschedulable")));
        // Someone has uncordoned it, so no taint will come.
        assert!(!awaits_taint(&json!({ "spec": {} })));
    }

    #[test]
    fn static_daemonset_and_finished_pods_are_not_evicted() {
        let mut mirror = pod("static", None, "Running");
        mirror["metadata"]["annotations"] = json!({ "kubernetes.io/config.mirror": "x" });
        let list = json!({ "items": [
            pod("web", Some("ReplicaSet"), "Running"), pod("alone", None, "Pending"), pod("done", Some("Job"), "Succeeded"),
            pod("witness", Some("DaemonSet"), "Running"), mirror,
        ]});
        let pods = Vec::<Pod>::deserialize(&list["items"]).expect("pods");
        assert_eq!(pods.iter().filter(|pod| must_leave(pod)).map(Pod::name_any).collect::<Vec<_>>(), ["web", "alone"]);
    }
}
