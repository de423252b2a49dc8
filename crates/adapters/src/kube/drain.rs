//! Cordons, drains and deletes a Kubernetes node. Respects PodDisruptionBudgets and grace periods.

use super::objects::is_mirror;
use super::objects::{full_name, grace_period, has_ended};
use super::{Api, ApiError, if_exists};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::spec::NodeName;
use ktcw_model::wait::TimedOut;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, EvictParams, ListParams, Patch, PatchParams, Preconditions};
use kube::core::{Selector, SelectorExt as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

/// The controller manager adds this taint to a cordoned node.
const CORDON_TAINT: &str = "node.kubernetes.io/unschedulable";

/// A drain changes this annotation while it waits for that taint. The controller manager tries to add the taint only once for each change
/// of the Node, and its first request fails if its token has expired, as it has after the restore of an old snapshot.
const REMINDER: &str = "ktcw-vm/awaiting-taint";

/// Parts of the API's answer to an eviction that no retry can change: the pod has two budgets, or a webhook or a policy forbids it.
const PERMANENT: [&str; 3] = ["more than one PodDisruptionBudget", "denied the request", "denied request"];

/// Which pods to evict from a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pods {
    /// Also those without a controller, which are then lost. Static, DaemonSet and finished pods always stay.
    All,
    /// Only those that a controller recreates on another node.
    Managed,
}

/// One drain of a node. Like `kubectl drain`, it evicts only the pods that it has found at first: a successor that tolerates the cordon
/// may return to the node.
pub struct Drain {
    /// The node to empty. The caller cordons it first.
    pub node: NodeName,
    pods: Pods,
    uids: OnceLock<BTreeSet<Option<String>>>,
}

/// A pod that a drain still waits for.
#[derive(Debug, Clone, PartialEq)]
pub struct Remaining {
    /// Names the pod, and says why.
    pub status: String,
    /// Its grace period, once it is terminating.
    pub grace_period: Option<Duration>,
    /// Set if the API has refused to evict it.
    pub refusal: Option<RefusedEviction>,
}

/// An eviction that the API has refused.
#[derive(Debug, Clone, PartialEq)]
pub struct RefusedEviction {
    /// The pod as it was listed before the attempt.
    pub pod: Box<Pod>,
    /// In the API's words.
    pub why: String,
    /// Waiting does not help, and `kubectl drain` would give up.
    pub is_permanent: bool,
}

/// The PodDisruptionBudgets of one pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Budgets {
    /// Without the namespace, which is the pod's. Empty if no budget covers the pod.
    pub names: Vec<String>,
    /// All pods that they cover, except those that have ended.
    pub pods: Vec<Pod>,
}

impl Drain {
    /// Sends no request yet: [`Api::evict`] chooses the pods.
    pub fn new(node: &NodeName, pods: Pods) -> Drain {
        Drain { node: node.clone(), pods, uids: OnceLock::new() }
    }

    /// Repeats `evict`, which is usually [`Api::evict`], until no pod remains. Calls `on_status` whenever the status changes.
    ///
    /// # Errors
    /// No pod has ended for `patience`, and none is within its grace period plus `patience`.
    pub async fn finish<F: Future<Output = Result<Vec<Remaining>, ApiError>>>(
        &self,
        patience: Duration,
        mut on_status: impl FnMut(&str),
        evict: impl Fn() -> F,
    ) -> Result<(), TimedOut> {
        let start = Instant::now();
        let (mut last, mut progress, mut fewest) = (String::new(), start, usize::MAX);
        // The status of each terminating pod → when its grace period ends.
        let mut ends: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            let status = match evict().await {
                Ok(left) if left.is_empty() => return Ok(()),
                Ok(left) => {
                    if left.len() < fewest {
                        (progress, fewest) = (Instant::now(), left.len());
                    }
                    let end =
                        |pod: &Remaining| Some(ends.get(&pod.status).copied().unwrap_or(Instant::now() + pod.grace_period?));
                    ends = left.iter().filter_map(|pod| Some((pod.status.clone(), end(pod)?))).collect();
                    left.into_iter().map(|pod| pod.status).collect::<Vec<_>>().join("; ")
                }
                Err(error) => error.to_string(),
            };
            if status != last {
                on_status(&status);
                last = status;
            }
            if Instant::now() >= ends.values().copied().fold(progress, Instant::max) + patience {
                return Err(TimedOut { what: format!("{} to be drained", self.node), after: start.elapsed(), last });
            }
            cluster_time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Those of the node's present pods that belong to this drain. The first call decides.
    fn own(&self, mut pods: Vec<Pod>) -> Vec<Pod> {
        let uids = self.uids.get_or_init(|| pods.iter().map(Pod::uid).collect());
        pods.retain(|pod| uids.contains(&pod.uid()));
        pods
    }
}

impl Api {
    pub(crate) async fn registered(&self, node: &NodeName) -> Result<bool, ApiError> {
        Ok(if_exists(self.node(node).await)?.is_some())
    }

    /// Sends a JSON merge patch.
    pub(super) async fn patch_node(&self, node: &NodeName, patch: Value) -> Result<(), ApiError> {
        self.send(self.all::<Node>().patch(&node.to_string(), &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }

    /// Marks the node as unschedulable, or as schedulable again. Succeeds if it is not registered.
    ///
    /// # Errors
    /// The [request errors](Api#errors).
    pub async fn cordon(&self, node: &NodeName, cordoned: bool) -> Result<(), ApiError> {
        let patch = json!({ "metadata": { "annotations": { REMINDER: null } }, "spec": { "unschedulable": cordoned } });
        if_exists(self.patch_node(node, patch).await).map(drop)
    }

    /// The pods of all namespaces on this node.
    ///
    /// # Errors
    /// The [request errors](Api#errors). An unknown node is not an error.
    pub async fn pods_on(&self, node: &NodeName) -> Result<Vec<Pod>, ApiError> {
        self.pods(&format!("spec.nodeName={node}")).await
    }

    /// The pods that a drain with [`Pods::All`] would evict.
    ///
    /// # Errors
    /// The [request errors](Api#errors).
    pub async fn evictable_pods(&self, node: &NodeName) -> Result<Vec<Pod>, ApiError> {
        Ok(self.pods_on(node).await?.into_iter().filter(must_leave).collect())
    }

    /// The pods that a finished drain must not have left: those that a drain evicts, unless they are newer than the cordon.
    ///
    /// # Errors
    /// Status 404 if the node is not registered. Also the [request errors](Api#errors).
    pub async fn pods_older_than_cordon(&self, node: &NodeName) -> Result<Vec<Pod>, ApiError> {
        let taints = self.node(node).await?.spec.and_then(|spec| spec.taints).unwrap_or_default();
        let cordoned = taints.into_iter().find(|taint| taint.key == CORDON_TAINT).and_then(|taint| taint.time_added);
        let mut pods = self.evictable_pods(node).await?;
        pods.retain(|pod| cordoned.is_none() || pod.metadata.creation_timestamp < cordoned);
        Ok(pods)
    }

    /// Evicts the pods of a drain, as far as their PodDisruptionBudgets allow. Returns those that remain; empty if the node is drained.
    ///
    /// Evicts nothing until the controller manager has reacted to the cordon. After a restart it waits for its old lease to expire, and
    /// until then evicted pods would stay in their Services and not be replaced.
    ///
    /// # Errors
    /// [`ApiError::NotYet`] until the cordoned node has its taint. After one of the [request errors](Api#errors), some pods may already
    /// be evicted. A refusal by a budget, webhook or policy is not an error: see [`Remaining::refusal`].
    pub async fn evict(&self, drain: &Drain) -> Result<Vec<Remaining>, ApiError> {
        let mut found = self.evictable_pods(&drain.node).await?;
        found.retain(|pod| drain.pods == Pods::All || !pod.owner_references().is_empty());
        if !found.is_empty() && if_exists(self.node(&drain.node).await)?.is_some_and(awaits_taint) {
            let now = jiff::Timestamp::now().to_string();
            self.patch_node(&drain.node, json!({ "metadata": { "annotations": { REMINDER: now } } })).await?;
            return Err(ApiError::NotYet { what: format!("waiting for the controller manager to add the taint {CORDON_TAINT}") });
        }
        let mut left = Vec::new();
        for pod in drain.own(found) {
            let (pods, name) = (self.namespaced::<Pod>(&pod.namespace().unwrap_or_default()), full_name(&pod.metadata));
            // The successor of a StatefulSet's pod has the same name.
            let only_this = DeleteParams::default().preconditions(Preconditions { uid: pod.uid(), resource_version: None });
            let evicted = match pod.metadata.deletion_timestamp {
                Some(_) => Ok(()),
                None => {
                    let options = EvictParams { delete_options: Some(only_this), ..EvictParams::default() };
                    self.send(pods.evict(&pod.name_any(), &options)).await.map(drop)
                }
            };
            match evicted {
                Ok(()) => left.push(Remaining {
                    status: format!("{name} is terminating"),
                    grace_period: Some(grace_period(&pod)),
                    refusal: None,
                }),
                // 429: a PodDisruptionBudget does not allow it now.
                Err(ApiError::Status { status, body, .. })
                    if status == 429 || PERMANENT.iter().any(|part| body.contains(part)) =>
                {
                    let is_permanent = status != 429;
                    let status = format!("{name} cannot be evicted{}: {body}", if is_permanent { "" } else { " yet" });
                    let refusal = Some(RefusedEviction { pod: Box::new(pod), why: body, is_permanent });
                    left.push(Remaining { status, grace_period: None, refusal });
                }
                Err(ApiError::Status { status: 404, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(left)
    }

    /// The budgets whose selectors match the pod.
    ///
    /// # Errors
    /// The [request errors](Api#errors). A budget with an invalid selector is skipped.
    pub async fn budgets_of(&self, pod: &Pod) -> Result<Budgets, ApiError> {
        let namespace = pod.namespace().unwrap_or_default();
        let all = self.send(self.namespaced::<PodDisruptionBudget>(&namespace).list(&ListParams::default())).await?;
        let all =
            all.into_iter().filter_map(|budget| Some((budget.name_any(), Selector::try_from(budget.spec?.selector?).ok()?)));
        let (names, selectors): (Vec<_>, Vec<_>) = all.filter(|(_, selector)| selector.matches(pod.labels())).unzip();
        let mut pods = self.pods_in(&namespace, "").await?;
        pods.retain(|other| !has_ended(other) && selectors.iter().any(|selector| selector.matches(other.labels())));
        Ok(Budgets { names, pods })
    }

    /// Begins the deletion of a pod. Succeeds if it is gone, and leaves a successor of the same name alone.
    ///
    /// # Errors
    /// The [request errors](Api#errors).
    pub async fn delete_pod(&self, namespace: &str, name: &str, uid: &str) -> Result<(), ApiError> {
        let only_this =
            DeleteParams::default().preconditions(Preconditions { uid: Some(uid.to_owned()), resource_version: None });
        match self.send(self.namespaced::<Pod>(namespace).delete(name, &only_this)).await {
            Ok(_) | Err(ApiError::Status { status: 404 | 409, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes a pod from the API without waiting for its kubelet, like `kubectl delete --force`. Succeeds if it does not exist.
    ///
    /// # Errors
    /// The API server answers with a conflict if a successor of the same name has replaced the pod.
    pub async fn delete_pod_now(&self, pod: &Pod) -> Result<(), ApiError> {
        let only_this =
            DeleteParams::default().grace_period(0).preconditions(Preconditions { uid: pod.uid(), resource_version: None });
        let pods = self.namespaced::<Pod>(&pod.namespace().unwrap_or_default());
        if_exists(self.send(pods.delete(&pod.name_any(), &only_this)).await).map(drop)
    }

    /// Deletes the node and its remaining pods (of DaemonSets): until Kubernetes garbage-collects them, Services would still send
    /// requests there. Succeeds if the node does not exist.
    ///
    /// # Errors
    /// Those of [`Api::delete_pod_now`], and the [request errors](Api#errors). The Node may already be gone; another call deletes the
    /// remaining pods.
    pub async fn unregister(&self, node: &NodeName) -> Result<(), ApiError> {
        self.delete(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": node } })).await?;
        for pod in self.pods_on(node).await? {
            self.delete_pod_now(&pod).await?;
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
    !has_ended(pod) && !is_mirror(pod) && pod.owner_references().iter().all(|owner| owner.kind != "DaemonSet")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, owner: Option<&str>, phase: &str) -> Value {
        let owners: Vec<Value> = owner.iter().map(|kind| json!({ "kind": kind, "name": "x" })).collect();
        json!({ "metadata": { "namespace": "default", "name": name, "ownerReferences": owners }, "status": { "phase": phase } })
    }

    #[test]
    fn a_successor_on_the_same_node_is_not_evicted() {
        let pods = |uids: &[&str]| {
            uids.iter().map(|uid| Pod::deserialize(json!({ "metadata": { "uid": uid } })).expect("a pod")).collect()
        };
        let drain = Drain::new(&NodeName::worker(0), Pods::All);
        assert_eq!(drain.own(pods(&["a", "b"])), pods(&["a", "b"]));
        assert_eq!(drain.own(pods(&["b", "successor of a"])), pods(&["b"]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_allows_each_pod_its_grace_period_but_does_not_wait_long_for_a_budget() {
        // Each pod is the second at which it ends, and its grace period. Returns whether the drain succeeds, and after how many seconds.
        let drain = async |pods: &[(u64, Option<u64>)]| {
            let (start, drain) = (Instant::now(), Drain::new(&NodeName::worker(0), Pods::All));
            let remaining = |(end, grace): &(u64, Option<u64>)| Remaining {
                status: end.to_string(),
                grace_period: grace.map(Duration::from_secs),
                refusal: None,
            };
            let evict = || async { Ok(pods.iter().filter(|(end, _)| start.elapsed().as_secs() < *end).map(remaining).collect()) };
            (drain.finish(Duration::from_secs(100), |_| (), evict).await.is_ok(), start.elapsed().as_secs())
        };
        assert_eq!(drain(&[(180, Some(1800))]).await, (true, 180));
        assert_eq!(drain(&[(9999, Some(30))]).await, (false, 130));
        assert_eq!(drain(&[(9999, None)]).await, (false, 100));
        assert_eq!(drain(&[(180, Some(1800)), (9999, None)]).await, (false, 280));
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
