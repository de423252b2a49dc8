//! Cordons, drains and deletes a Kubernetes node. Respects PodDisruptionBudgets. Does not wait: callers repeat `evict`.

use super::{Api, ApiError, node_path};
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::time::Duration;

/// The controller manager adds this taint to a cordoned node.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";

/// A pod that must leave a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedPod {
    pub namespace: String,
    pub name: String,
    /// Has no controller that would recreate it on another node.
    pub bare: bool,
}

impl ObservedPod {
    fn path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods/{}", self.namespace, self.name)
    }
}

/// Which pods to evict from a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pods {
    All,
    /// Only those that a controller recreates on another node.
    Managed,
}

impl std::fmt::Display for ObservedPod {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

impl Api {
    /// Whether the node is registered.
    pub async fn registered(&self, address: Ipv4Addr, node: &NodeName, deadline: Duration) -> Result<bool, ApiError> {
        match self.get(address, &node_path(node), deadline).await {
            Ok(_) => Ok(true),
            Err(ApiError::Status { status: 404, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// All registered nodes with a name that this program uses. Ignores others.
    pub async fn nodes(&self, address: Ipv4Addr, deadline: Duration) -> Result<Vec<NodeName>, ApiError> {
        let list = self.get_json(address, "/api/v1/nodes", deadline).await?;
        known_nodes(&list).map_err(|reason| ApiError::Invalid { what: "the list of nodes".to_owned(), reason })
    }

    /// Marks the node as unschedulable, or as schedulable again. Succeeds if it is not registered.
    pub async fn cordon(&self, address: Ipv4Addr, node: &NodeName, cordoned: bool, deadline: Duration) -> Result<(), ApiError> {
        let request = self
            .client
            .patch(format!("https://{address}:6443{}", node_path(node)))
            .header("content-type", "application/merge-patch+json")
            .body(json!({ "spec": { "unschedulable": cordoned } }).to_string());
        match self.request(request, address, deadline).await {
            Err(ApiError::Status { status: 404, .. }) => Ok(()),
            other => other.map(|_| ()),
        }
    }

    /// The pods that must leave the node: all but static, DaemonSet and finished pods.
    pub async fn pods_on(&self, address: Ipv4Addr, node: &NodeName, deadline: Duration) -> Result<Vec<ObservedPod>, ApiError> {
        let list = self.get_json(address, &pods_path(node), deadline).await?;
        movable(&list).map_err(|reason| ApiError::Invalid { what: format!("the list of pods on {node}"), reason })
    }

    /// Evicts these pods, as far as their PodDisruptionBudgets allow. Returns the remaining pods, each with the reason; empty if the
    /// node is drained.
    ///
    /// Evicts nothing until the controller manager has reacted to the cordon. After a restart it waits for its old lease to expire, and
    /// until then evicted pods would stay in their Services and not be replaced.
    pub async fn evict(
        &self,
        address: Ipv4Addr,
        node: &NodeName,
        pods: Pods,
        deadline: Duration,
    ) -> Result<Vec<String>, ApiError> {
        let mut found = self.pods_on(address, node, deadline).await?;
        found.retain(|pod| pods == Pods::All || !pod.bare);
        if found.is_empty() {
            return Ok(Vec::new());
        }
        match self.node(address, node, deadline).await {
            Ok(object) if awaits_taint(&object) => {
                return Ok(vec![format!("waiting for the controller manager to add the taint {CORDON_TAINT}")]);
            }
            Ok(_) | Err(ApiError::Status { status: 404, .. }) => {}
            Err(error) => return Err(error),
        }
        let mut left = Vec::new();
        for pod in found {
            let eviction = json!({
                "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "namespace": pod.namespace, "name": pod.name },
            });
            let request = self
                .client
                .post(format!("https://{address}:6443{}/eviction", pod.path()))
                .header("content-type", "application/json")
                .body(eviction.to_string());
            match self.request(request, address, deadline).await {
                Ok(_) => left.push(format!("{pod} is terminating")),
                Err(ApiError::Status { status: 404, .. }) => {}
                // 429: not allowed by a PodDisruptionBudget now.
                Err(ApiError::Status { status: 429, body, .. }) => left.push(format!("{pod} cannot be evicted yet: {body}")),
                Err(error) => return Err(error),
            }
        }
        Ok(left)
    }

    /// Deletes the node and its remaining pods (of DaemonSets): until Kubernetes garbage-collects them, Services would still send
    /// requests there. Succeeds if the node does not exist.
    pub async fn unregister(&self, address: Ipv4Addr, node: &NodeName, deadline: Duration) -> Result<(), ApiError> {
        self.delete(address, &node_path(node), deadline).await?;
        let list = self.get_json(address, &pods_path(node), deadline).await?;
        for item in list.get("items").and_then(Value::as_array).into_iter().flatten() {
            let text = |pointer: &str| item.pointer(pointer).and_then(Value::as_str);
            if let (Some(namespace), Some(name)) = (text("/metadata/namespace"), text("/metadata/name")) {
                let path = format!("/api/v1/namespaces/{namespace}/pods/{name}?gracePeriodSeconds=0");
                self.delete(address, &path, deadline).await?;
            }
        }
        Ok(())
    }
}

/// API path of all pods on a node.
pub(super) fn pods_path(node: &NodeName) -> String {
    format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")
}

/// Whether the node is cordoned, but does not have the taint yet.
fn awaits_taint(node: &Value) -> bool {
    let spec = &node["spec"];
    spec["unschedulable"] == true && !spec["taints"].as_array().into_iter().flatten().any(|taint| taint["key"] == CORDON_TAINT)
}

/// The nodes whose names this program uses. Fails if `list` is not a list.
fn known_nodes(list: &Value) -> Result<Vec<NodeName>, String> {
    let items = list.get("items").and_then(Value::as_array).ok_or("it has no items")?;
    let name = |item: &Value| NodeName::parse(item.pointer("/metadata/name")?.as_str()?).ok();
    Ok(items.iter().filter_map(name).collect())
}

/// The pods that must leave. Fails if `list` is not a list or a pod has no name.
pub(super) fn movable(list: &Value) -> Result<Vec<ObservedPod>, String> {
    let items = list.get("items").and_then(Value::as_array).ok_or("it has no items")?;
    let mut pods = Vec::new();
    for item in items {
        let text = |pointer: &str| item.pointer(pointer).and_then(Value::as_str);
        let (Some(namespace), Some(name)) = (text("/metadata/namespace"), text("/metadata/name")) else {
            return Err("a pod has no name".to_owned());
        };
        let ended = matches!(text("/status/phase"), Some("Succeeded" | "Failed"));
        let is_static = item.pointer("/metadata/annotations/kubernetes.io~1config.mirror").is_some();
        let owners = item.pointer("/metadata/ownerReferences").and_then(Value::as_array);
        let of = |kind: &str| owners.is_some_and(|all| all.iter().any(|o| o.get("kind").and_then(Value::as_str) == Some(kind)));
        if ended || is_static || of("DaemonSet") {
            continue;
        }
        let bare = owners.is_none_or(|all| all.is_empty());
        pods.push(ObservedPod { namespace: namespace.to_owned(), name: name.to_owned(), bare });
    }
    Ok(pods)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, owner: Option<&str>, phase: &str) -> Value {
        let owners: Vec<Value> = owner.iter().map(|kind| json!({ "kind": kind, "name": "x" })).collect();
        json!({ "metadata": { "namespace": "default", "name": name, "ownerReferences": owners }, "status": { "phase": phase } })
    }

    #[test]
    fn nodes_without_a_ktcw_vm_node_name_are_ignored() {
        let node = |name: &str| json!({ "metadata": { "name": name } });
        let list = json!({ "items": [node("worker-0"), node("gpu-box"), node("worker-12")] });
        assert_eq!(known_nodes(&list), Ok(vec![NodeName::worker(0), NodeName::worker(12)]));
        assert_eq!(known_nodes(&json!({ "items": [] })), Ok(Vec::new()));
        assert!(known_nodes(&json!({ "kind": "Status" })).is_err());
    }

    #[test]
    fn a_cordoned_node_waits_for_the_controller_managers_taint() {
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
        let found: Vec<(String, bool)> = movable(&list).expect("a list").into_iter().map(|p| (p.to_string(), p.bare)).collect();
        assert_eq!(found, [("default/web".to_owned(), false), ("default/alone".to_owned(), true)]);
        assert!(movable(&json!({})).is_err() && movable(&json!({ "items": [{}] })).is_err());
        assert_eq!(movable(&json!({ "items": [] })), Ok(Vec::new()));
    }
}
