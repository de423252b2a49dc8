//! Cordons, drains and deletes a Kubernetes node. Respects PodDisruptionBudgets and grace periods.

use super::objects::{full_name, grace_period, has_ended, is_mirror};
use super::{Api, ApiError, if_exists};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::spec::NodeName;
use ktcw_model::wait::TimedOut;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams, Preconditions};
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

/// The HTTP status of an eviction that a PodDisruptionBudget does not allow at the moment.
const TOO_MANY_REQUESTS: u16 = 429;

/// Which pods to evict from a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pods {
    /// Evict also the pods without a controller, which are then lost. Static, DaemonSet and finished pods always stay.
    All,
    /// Evict only the pods that a controller recreates on another node.
    Managed,
}

/// One drain of a node. Like `kubectl drain`, it evicts only the pods that it has found at first: a successor that tolerates the cordon
/// may return to the node.
pub struct Drain {
    /// The node to empty. The caller cordons it first.
    pub node: NodeName,
    pods: Pods,
    /// The UIDs of the pods that the first round has found.
    uids: OnceLock<BTreeSet<Option<String>>>,
}

/// A pod that a drain still waits for.
#[derive(Debug, Clone, PartialEq)]
pub struct Remaining {
    /// The status names the pod, and says why it is still there.
    pub status: String,
    /// The pod's grace period, once it is terminating.
    pub grace_period: Option<Duration>,
    /// The refusal, if the API has refused to evict the pod.
    pub refusal: Option<RefusedEviction>,
}

/// An eviction that the API has refused.
#[derive(Debug, Clone, PartialEq)]
pub struct RefusedEviction {
    /// The pod as it was listed before the attempt.
    pub pod: Box<Pod>,
    /// The reason, in the API's words.
    pub why: String,
    /// Whether waiting does not help, so that `kubectl drain` would give up.
    pub is_permanent: bool,
}

/// The PodDisruptionBudgets of one pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Budgets {
    /// The names of the budgets, which are in the pod's namespace. The list is empty if no budget covers the pod.
    pub names: Vec<String>,
    /// All pods that they cover, except those that have ended.
    pub pods: Vec<Pod>,
}

impl Drain {
    /// Prepares a drain without sending a request. The first call of [`Api::evict`] chooses the pods.
    pub fn new(node: &NodeName, pods: Pods) -> Drain {
        Drain { node: node.clone(), pods, uids: OnceLock::new() }
    }

    /// Repeats `evict`, which is usually [`Api::evict`], until no pod remains. Calls `on_status` whenever the status changes.
    /// An error of `evict` only becomes the status, and `evict` is tried again.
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
        let mut progress = DrainProgress::new(start);
        let mut last_status = String::new();
        loop {
            let status = match evict().await {
                Ok(remaining) if remaining.is_empty() => return Ok(()),
                Ok(remaining) => {
                    progress.observe(&remaining, Instant::now());
                    remaining.into_iter().map(|pod| pod.status).collect::<Vec<_>>().join("; ")
                }
                Err(error) => error.to_string(),
            };
            if status != last_status {
                on_status(&status);
                last_status = status;
            }
            if Instant::now() >= progress.stalled_from() + patience {
                return Err(TimedOut { what: format!("{} to be drained", self.node), after: start.elapsed(), last: last_status });
            }
            cluster_time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Keeps the pods that belong to this drain, which are those of the first call.
    fn own(&self, mut pods: Vec<Pod>) -> Vec<Pod> {
        let uids = self.uids.get_or_init(|| pods.iter().map(Pod::uid).collect());
        pods.retain(|pod| uids.contains(&pod.uid()));
        pods
    }
}

/// Decides from one round of evictions after another whether a drain is still getting somewhere.
struct DrainProgress {
    /// The smallest number of remaining pods so far.
    fewest_pods: usize,
    /// When that number was reached.
    last_progress: Instant,
    /// When the grace period of each terminating pod ends. The key is the pod's status, which names it.
    grace_ends: BTreeMap<String, Instant>,
}

impl DrainProgress {
    fn new(start: Instant) -> DrainProgress {
        DrainProgress { fewest_pods: usize::MAX, last_progress: start, grace_ends: BTreeMap::new() }
    }

    /// Records the pods that remain after a round. A pod's grace period counts from the first round in which it is terminating.
    fn observe(&mut self, remaining: &[Remaining], now: Instant) {
        if remaining.len() < self.fewest_pods {
            self.fewest_pods = remaining.len();
            self.last_progress = now;
        }
        let known_ends = std::mem::take(&mut self.grace_ends);
        for pod in remaining {
            let Some(grace_period) = pod.grace_period else { continue };
            let end = known_ends.get(&pod.status).copied().unwrap_or(now + grace_period);
            self.grace_ends.insert(pod.status.clone(), end);
        }
    }

    /// Returns the time from which the drain counts as stalled: its last progress, or the end of a grace period if that is later.
    fn stalled_from(&self) -> Instant {
        self.grace_ends.values().copied().fold(self.last_progress, Instant::max)
    }
}

impl Api {
    /// Whether the Node object exists, Ready or not.
    pub(crate) async fn registered(&self, node: &NodeName) -> Result<bool, ApiError> {
        Ok(if_exists(self.node(node).await)?.is_some())
    }

    /// Changes the Node with a JSON merge patch.
    pub(super) async fn patch_node(&self, node: &NodeName, patch: Value) -> Result<(), ApiError> {
        self.send(self.all::<Node>().patch(&node.to_string(), &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }

    /// Marks the node as unschedulable. Succeeds if it is not registered.
    pub async fn cordon(&self, node: &NodeName) -> Result<(), ApiError> {
        self.set_unschedulable(node, true).await
    }

    /// Marks the node as schedulable again. Succeeds if it is not registered.
    pub async fn uncordon(&self, node: &NodeName) -> Result<(), ApiError> {
        self.set_unschedulable(node, false).await
    }

    async fn set_unschedulable(&self, node: &NodeName, value: bool) -> Result<(), ApiError> {
        let patch = json!({ "metadata": { "annotations": { REMINDER: null } }, "spec": { "unschedulable": value } });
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

    /// Evicts the pods of a drain, as far as their PodDisruptionBudgets allow. Returns the pods that remain, which are none once
    /// the node is drained.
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
        let mut remaining = Vec::new();
        for pod in drain.own(found) {
            remaining.extend(self.evict_pod(pod).await?);
        }
        Ok(remaining)
    }

    /// Asks the API to evict a pod, unless it is already terminating. Returns why the pod is still there, or `None` if it is gone.
    async fn evict_pod(&self, pod: Pod) -> Result<Option<Remaining>, ApiError> {
        let name = full_name(&pod.metadata);
        let is_terminating = pod.metadata.deletion_timestamp.is_some();
        let evicted = if is_terminating { Ok(()) } else { self.request_eviction(&pod).await };
        let (why, is_permanent) = match evicted {
            Ok(()) => {
                let status = format!("{name} is terminating");
                return Ok(Some(Remaining { status, grace_period: Some(grace_period(&pod)), refusal: None }));
            }
            Err(ApiError::Status { status: TOO_MANY_REQUESTS, body, .. }) => (body, false),
            Err(ApiError::Status { body, .. }) if PERMANENT.iter().any(|part| body.contains(part)) => (body, true),
            Err(ApiError::Status { status: 404, .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let status = format!("{name} cannot be evicted{}: {why}", if is_permanent { "" } else { " yet" });
        let refusal = RefusedEviction { pod: Box::new(pod), why, is_permanent };
        Ok(Some(Remaining { status, grace_period: None, refusal: Some(refusal) }))
    }

    async fn request_eviction(&self, pod: &Pod) -> Result<(), ApiError> {
        let pods = self.namespaced::<Pod>(&pod.namespace().unwrap_or_default());
        let options = EvictParams { delete_options: Some(only_with_uid(pod.uid())), ..EvictParams::default() };
        self.send(pods.evict(&pod.name_any(), &options)).await.map(drop)
    }

    /// The budgets whose selectors match the pod.
    ///
    /// # Errors
    /// The [request errors](Api#errors). A budget with an invalid selector is skipped.
    pub async fn budgets_of(&self, pod: &Pod) -> Result<Budgets, ApiError> {
        let namespace = pod.namespace().unwrap_or_default();
        let mut names = Vec::new();
        let mut selectors = Vec::new();
        for budget in self.list_in::<PodDisruptionBudget>(&namespace).await? {
            let name = budget.name_any();
            let selector = budget.spec.and_then(|spec| Selector::try_from(spec.selector?).ok());
            if let Some(selector) = selector.filter(|selector| selector.matches(pod.labels())) {
                names.push(name);
                selectors.push(selector);
            }
        }
        let mut pods = self.pods_in(&namespace, "").await?;
        pods.retain(|other| !has_ended(other) && selectors.iter().any(|selector| selector.matches(other.labels())));
        Ok(Budgets { names, pods })
    }

    /// Begins the deletion of a pod. Succeeds if it is gone, and leaves a successor of the same name alone.
    pub async fn delete_pod(&self, namespace: &str, name: &str, uid: &str) -> Result<(), ApiError> {
        let only_this = only_with_uid(Some(uid.to_owned()));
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
        let only_this = only_with_uid(pod.uid()).grace_period(0);
        let pods = self.namespaced::<Pod>(&pod.namespace().unwrap_or_default());
        if_exists(self.send(pods.delete(&pod.name_any(), &only_this)).await).map(drop)
    }

    /// Deletes the node and its remaining pods (of DaemonSets): until Kubernetes garbage-collects them, Services would still send
    /// requests there. Succeeds if the node does not exist.
    ///
    /// # Errors
    /// The errors of [`Api::delete_pod_now`], and the [request errors](Api#errors). The Node may already be gone; another call deletes the
    /// remaining pods.
    pub async fn unregister(&self, node: &NodeName) -> Result<(), ApiError> {
        self.delete(&json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": node } })).await?;
        for pod in self.pods_on(node).await? {
            self.delete_pod_now(&pod).await?;
        }
        Ok(())
    }
}

/// Limits a deletion to the pod with this UID, because the successor of a StatefulSet's pod has the same name.
fn only_with_uid(uid: Option<String>) -> DeleteParams {
    DeleteParams::default().preconditions(Preconditions { uid, resource_version: None })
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
            let start = Instant::now();
            let drain = Drain::new(&NodeName::worker(0), Pods::All);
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
    fn a_grace_period_counts_from_the_first_round_and_ends_with_its_pod() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let terminating = Remaining { status: "a".to_owned(), grace_period: Some(Duration::from_secs(60)), refusal: None };
        let refused = Remaining { status: "b".to_owned(), grace_period: None, refusal: None };
        let mut progress = DrainProgress::new(start);
        for second in [1, 20] {
            progress.observe(&[terminating.clone(), refused.clone()], after(second));
            assert_eq!(progress.stalled_from(), after(61));
        }
        progress.observe(&[refused], after(30));
        assert_eq!(progress.stalled_from(), after(30));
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
