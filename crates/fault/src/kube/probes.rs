//! Observes Kubernetes during drills: API servers, leases, nodes, pods and the holder of the VIP.

use super::load_balancer;
use crate::kube::{ApiEndpoint, ApiProbeRequest, Kube, KubeSample, KubeView, Lease, ObservedPod, ProbeConnection};
use crate::model::error::FaultError;
use crate::model::target::LOAD_BALANCER;
use crate::model::view::WorkerView;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use ktcw_adapters::kube::objects::{LIST_ADDRESSES, full_name, has_ended, has_vip, is_serving, ready_condition, vip_holder};
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_adapters::ssh::{Cmd, Guest};
use ktcw_model::plan::{ELECTIONS, Plan, lease_holder};
use ktcw_model::spec::NodeName;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// The name of the ConfigMap that probes write. Each endpoint has its own, because writers of one object would wait for each other.
fn probe_name(endpoint: &ApiEndpoint) -> String {
    match endpoint {
        ApiEndpoint::Vip => "ktcw-drill-probe".to_owned(),
        ApiEndpoint::Direct(node) => format!("ktcw-drill-probe-{node}"),
    }
}

/// The implementation of [`Kube`] for a cluster of VMs.
#[derive(Clone)]
pub struct ApiProbes {
    /// The plan provides the addresses of the API servers, and the timers from which timeouts derive.
    pub plan: Arc<Plan>,
    /// A client that reuses its connections.
    pub kept: Api,
    /// A client that opens a new connection for every request.
    pub fresh: Api,
    /// The SSH client for the controllers, to find the holder of the virtual address.
    pub guest: Arc<dyn Guest>,
    /// The clock of the host.
    pub clock: fn() -> Timestamp,
    /// The address of the service that `with_load_balancer` created.
    pub load_balancer: Option<Ipv4Addr>,
    /// Whether to probe only the virtual address, and not each API server at its own address.
    pub only_vip: bool,
}

impl ApiProbes {
    /// Creates a service of type LoadBalancer and watches its address too. `forget` deletes the service. Does nothing without the add-on.
    ///
    /// # Errors
    /// `Cause::Unhealthy` if the service cannot be created, or does not answer within two probe deadlines. It may exist all the same.
    pub async fn with_load_balancer(&self) -> Result<ApiProbes, FaultError> {
        let installed = self.plan.addons.iter().any(|addon| addon.name == "load-balancer");
        let load_balancer = if installed { Some(load_balancer::create(&self.plan, &self.fresh).await?) } else { None };
        Ok(ApiProbes { load_balancer, ..self.clone() })
    }

    /// The timeout of a probe.
    fn timeout(&self) -> Duration {
        self.plan.timers.etcd_election() * 2
    }

    fn address(&self, endpoint: &ApiEndpoint) -> Option<Ipv4Addr> {
        match endpoint {
            ApiEndpoint::Vip => Some(self.plan.network.vip),
            ApiEndpoint::Direct(node) => self.plan.node(node).map(|node| node.ip),
        }
    }

    /// Returns the first successful response, trying the VIP and then each API server.
    async fn ask_any<T, F>(&self, timeout: Duration, request: impl Fn(Api) -> F) -> Result<T, FaultError>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let mut answer = request(self.fresh.within(timeout)).await;
        for node in self.plan.control_planes() {
            if answer.is_err() {
                answer = request(self.fresh.within(timeout).at(node.ip)).await;
            }
        }
        answer.map_err(FaultError::unhealthy)
    }

    /// The status of each node's condition `Ready`, by the name of the node.
    async fn nodes(&self, timeout: Duration) -> Result<BTreeMap<String, String>, FaultError> {
        Ok(ready(&self.ask_any(timeout, async |api| api.nodes().await).await?))
    }

    /// The leases of the controller manager and the scheduler. The holder of the load balancer's address counts as a third one.
    async fn leases(&self, timeout: Duration) -> Result<BTreeMap<String, Lease>, FaultError> {
        let mut leases = BTreeMap::new();
        for (name, lease) in self.ask_any(timeout, async |api| api.leases().await).await? {
            let transitions = lease.lease_transitions.unwrap_or(0).unsigned_abs().into();
            let renewed = lease.renew_time.map(|time| format!("{:.6}", time.0)).unwrap_or_default();
            leases.insert(name.to_owned(), Lease { holder: lease.holder_identity.unwrap_or_default(), transitions, renewed });
        }
        if let Some(address) = self.load_balancer
            && let Some(holder) = load_balancer::holder(&self.plan, address).await
        {
            leases.insert(LOAD_BALANCER.to_owned(), Lease { holder: holder.to_string(), ..Lease::default() });
        }
        Ok(leases)
    }

    /// Asks each API server whether it is ready, and describes the servers, nodes and leases that are not.
    async fn unready_parts(
        &self,
        nodes: &BTreeMap<String, String>,
        leases: &BTreeMap<String, Lease>,
        timeout: Duration,
    ) -> Vec<String> {
        let api = &self.fresh.within(timeout);
        let queries = self
            .plan
            .control_planes()
            .map(|node| async move { (node.name.clone(), api.ready(node.ip).await.map_err(FaultError::unhealthy)) });
        let servers = join_all(queries).await;
        let kubelets: Vec<NodeName> = self.plan.kubelets().map(|node| node.name.clone()).collect();
        unready(&servers, &kubelets, nodes, leases)
    }

    /// Asks the control planes over SSH which of them has the API's virtual address. During a partition, this is the first of several.
    /// Returns `None` if none of those that answer has it.
    pub async fn vip_holder(&self) -> Option<NodeName> {
        let vip = self.plan.network.vip;
        let timeout = self.plan.timers.probe_deadline();
        let queries = self.plan.control_planes().map(|node| async move {
            let addresses = self.guest.run(&node.name, Cmd::new(LIST_ADDRESSES, timeout)).await;
            (node.name.clone(), addresses.is_ok_and(|output| has_vip(&output.stdout_text(), vip)))
        });
        vip_holder(join_all(queries).await)
    }
}

impl Kube for ApiProbes {
    fn view(&self) -> BoxFuture<'_, Result<KubeView, FaultError>> {
        async move {
            let timeout = self.timeout() * 2;
            let nodes = self.nodes(timeout).await?;
            let pods = self.pods().await?;
            let leases = self.leases(timeout).await?;
            let unready = self.unready_parts(&nodes, &leases, timeout).await;
            Ok(KubeView {
                control_planes: self.plan.control_planes().map(|node| node.name.clone()).collect(),
                workers: self.plan.workers().map(|node| worker_view(&node.name, &nodes, &pods)).collect(),
                lease_holders: lease_holders(leases),
                vip_holder: self.vip_holder().await,
                controller_kubelets: self.plan.kubelets().count() > self.plan.workers().count(),
                foreign_claims: super::volume_claims::foreign_claims(&self.kept).await.map_err(FaultError::unhealthy)?,
                unready,
            })
        }
        .boxed()
    }

    fn unready(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>> {
        async move {
            let timeout = self.timeout() * 2;
            let nodes = self.nodes(timeout).await?;
            let leases = self.leases(timeout).await?;
            Ok(self.unready_parts(&nodes, &leases, timeout).await)
        }
        .boxed()
    }

    fn endpoints(&self) -> Vec<ApiEndpoint> {
        let direct = self.plan.control_planes().filter(|_| !self.only_vip).map(|node| ApiEndpoint::Direct(node.name.clone()));
        std::iter::once(ApiEndpoint::Vip).chain(direct).collect()
    }

    fn probe<'a>(
        &'a self,
        endpoint: &'a ApiEndpoint,
        connection: ProbeConnection,
        request: ApiProbeRequest,
    ) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            let address = self.address(endpoint).ok_or_else(|| FaultError::ours("the cluster has no such node"))?;
            let client = match connection {
                ProbeConnection::Fresh => &self.fresh,
                ProbeConnection::Kept => &self.kept,
            };
            let api = client.at(address).within(self.timeout());
            let asked = match request {
                ApiProbeRequest::Read => api.ready(address).await,
                ApiProbeRequest::Write => api.force_apply(&config_map(endpoint, (self.clock)())).await,
            };
            asked.map_err(FaultError::unhealthy)
        }
        .boxed()
    }

    fn watch<'a>(&'a self, on_event: &'a (dyn Fn() + Sync)) -> BoxFuture<'a, Result<(), FaultError>> {
        async move {
            self.fresh
                .within(self.timeout())
                .watch_config_map(&probe_name(&ApiEndpoint::Vip), on_event)
                .await
                .map_err(FaultError::unhealthy)
        }
        .boxed()
    }

    fn sample(&self) -> BoxFuture<'_, Result<KubeSample, FaultError>> {
        async move {
            let timeout = self.timeout();
            let (leases, nodes) = tokio::join!(self.leases(timeout), self.nodes(timeout));
            Ok(KubeSample { leases: leases?, nodes: nodes?, ..KubeSample::default() })
        }
        .boxed()
    }

    fn pods(&self) -> BoxFuture<'_, Result<Vec<ObservedPod>, FaultError>> {
        async move { Ok(pods(&self.ask_any(self.timeout() * 2, async |api| api.pods("").await).await?)) }.boxed()
    }

    fn forget(&self) -> BoxFuture<'_, Result<(), FaultError>> {
        async move {
            let mut objects = vec![load_balancer::service()];
            objects.extend(self.endpoints().iter().map(|endpoint| config_map(endpoint, (self.clock)())));
            for object in &objects {
                self.ask_any(self.timeout() * 2, |api| async move { api.delete(object).await }).await?;
            }
            Ok(())
        }
        .boxed()
    }
}

/// Describes a worker, from the `Ready` status of all nodes and the list of all permanent pods.
fn worker_view(node: &NodeName, nodes: &BTreeMap<String, String>, pods: &[ObservedPod]) -> WorkerView {
    let name = node.to_string();
    WorkerView {
        ready: nodes.get(&name).is_some_and(|ready| ready == "True"),
        pods: pods.iter().filter(|pod| pod.node == name).count().try_into().unwrap_or(u32::MAX),
        node: node.clone(),
    }
}

/// The node that holds each lease. Leases whose holder is not a node are left out.
fn lease_holders(leases: BTreeMap<String, Lease>) -> BTreeMap<String, NodeName> {
    leases.into_iter().filter_map(|(name, lease)| Some((name, NodeName::parse(lease_holder(&lease.holder)).ok()?))).collect()
}

/// Why Kubernetes is not ready for a drill, one reason per entry. `kubelets` are all nodes that run one, whatever their role.
/// `nodes` has the status of each registered Node's condition `Ready`.
fn unready(
    servers: &[(NodeName, Result<(), FaultError>)],
    kubelets: &[NodeName],
    nodes: &BTreeMap<String, String>,
    leases: &BTreeMap<String, Lease>,
) -> Vec<String> {
    let mut reasons = Vec::new();
    for (node, readiness) in servers {
        if let Err(error) = readiness {
            reasons.push(format!("kube-apiserver on {node} is not ready: {error}"));
        }
    }
    for node in kubelets {
        match nodes.get(&node.to_string()).map(String::as_str) {
            Some("True") => {}
            Some(_) => reasons.push(format!("{node} is not Ready")),
            None => reasons.push(format!("{node} is not registered")),
        }
    }
    for name in ELECTIONS {
        if leases.get(name).is_none_or(|lease| lease.holder.is_empty()) {
            reasons.push(format!("the lease {name} has no holder"));
        }
    }
    reasons
}

/// The ConfigMap that a write probe applies.
fn config_map(endpoint: &ApiEndpoint, now: Timestamp) -> Value {
    let metadata = json!({ "name": probe_name(endpoint), "namespace": "default" });
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "written": now } })
}

/// The `Ready` condition of each node, or `Unknown` if it is missing.
fn ready(nodes: &[Node]) -> BTreeMap<String, String> {
    let status = |node| ready_condition(node).map_or_else(|| "Unknown".to_owned(), |ready| ready.status.clone());
    nodes.iter().map(|node| (node.metadata.name.clone().unwrap_or_default(), status(node))).collect()
}

/// The pods that should run permanently. Finished pods and pods of Jobs come and go without a fault, so they say nothing about one.
fn pods(all: &[Pod]) -> Vec<ObservedPod> {
    all.iter().filter(|pod| is_permanent(pod)).map(observe_pod).collect()
}

fn observe_pod(pod: &Pod) -> ObservedPod {
    let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    ObservedPod {
        uid: pod.metadata.uid.clone().unwrap_or_default(),
        name: full_name(&pod.metadata),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
        restarts: containers.map(|container| u64::from(container.restart_count.unsigned_abs())).sum(),
        ailing: !is_serving(pod),
    }
}

/// Whether a pod should run permanently and has not ended. `restartPolicy` is always set, because the API fills in the default.
fn is_permanent(pod: &Pod) -> bool {
    let of_a_job = pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "Job");
    let may_end = pod.spec.as_ref().is_some_and(|spec| matches!(spec.restart_policy.as_deref(), Some("Never" | "OnFailure")));
    !has_ended(pod) && !of_a_job && !may_end
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_node_without_a_ready_condition_is_unknown() {
        let nodes = json!({"items": [
            {"metadata": {"name": "worker-0"}, "status": {"conditions": [{"type": "DiskPressure", "status": "False"}, {"type": "Ready", "status": "True"}]}},
            {"metadata": {"name": "worker-1"}},
        ]});
        assert_eq!(ready(&items(&nodes)).into_values().collect::<Vec<_>>(), ["True", "Unknown"]);
    }

    #[test]
    fn a_pod_sums_its_restarts_and_ails_unless_it_serves() {
        let list = json!({"items": [{"metadata": {"uid": "u", "namespace": "n", "name": "p"}, "spec": {"nodeName": "worker-0"},
            "status": {"containerStatuses": [{"restartCount": 1}, {"restartCount": 2}],
                "conditions": [{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": "True"}]}}]});
        let expected = ObservedPod { uid: "u".into(), name: "n/p".into(), node: "worker-0".into(), restarts: 3, ailing: false };
        assert_eq!(pods(&list), std::slice::from_ref(&expected));
        // A pod that is not ready, such as one that crashes repeatedly, and a deleted one.
        let ailing = ObservedPod { ailing: true, ..expected };
        for (place, value) in [
            ("/items/0/status/conditions/1/status", json!("False")),
            (
                "/items/0/metadata",
                json!({"uid": "u", "namespace": "n", "name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z"}),
            ),
        ] {
            let mut list = list.clone();
            *list.pointer_mut(place).expect("there") = value;
            assert_eq!(pods(&list), std::slice::from_ref(&ailing), "{place}");
        }
    }

    /// A pod as in a response of the API.
    fn listed(name: &str, owner: &str, policy: &str, phase: &str, restarts: u64) -> Value {
        json!({
            "metadata": {"uid": format!("uid-{name}"), "namespace": "shop", "name": name,
                "ownerReferences": [{"apiVersion": "v1", "kind": owner, "name": "x", "uid": "o", "controller": true}]},
            "spec": {"nodeName": "worker-0", "restartPolicy": policy},
            "status": {"phase": phase, "containerStatuses": [{"name": "c", "restartCount": restarts}]},
        })
    }

    #[test]
    fn finished_pods_and_jobs_are_ignored() {
        let names = |items: &[Value]| pods(&json!({"items": items})).into_iter().map(|pod| pod.name).collect::<Vec<_>>();
        let stay = [
            listed("web", "ReplicaSet", "Always", "Running", 0),
            listed("agent", "DaemonSet", "Always", "Pending", 0),
            json!({"metadata": {"uid": "u", "namespace": "shop", "name": "alone"}, "spec": {"nodeName": "worker-0"}}),
        ];
        assert_eq!(names(&stay), ["shop/web", "shop/agent", "shop/alone"]);
        let others = [
            listed("backup-1", "Job", "Never", "Succeeded", 0),
            listed("backup-2", "Job", "OnFailure", "Running", 3),
            listed("backup-3", "Job", "", "Pending", 0),
            listed("build", "Workflow", "Never", "Running", 0),
            listed("evicted", "ReplicaSet", "Always", "Failed", 0),
            listed("done", "ReplicaSet", "Always", "Succeeded", 0),
        ];
        assert_eq!(names(&others), Vec::<String>::new());
    }

    /// One run of a CronJob ends and another begins during the drill. Only the permanent pod counts.
    #[test]
    fn a_cron_job_does_not_affect_a_drill() {
        let web = |restarts| listed("web", "ReplicaSet", "Always", "Running", restarts);
        let before = pods(&json!({"items": [web(0), listed("tick-1", "Job", "OnFailure", "Running", 0)]}));
        let ended = listed("tick-1", "Job", "OnFailure", "Succeeded", 0);
        let begun = listed("tick-2", "Job", "Never", "Running", 0);
        let after = pods(&json!({"items": [web(1), ended, begun]}));
        let uids = |pods: &[ObservedPod]| pods.iter().map(|pod| pod.uid.clone()).collect::<Vec<_>>();
        assert_eq!(uids(&before), ["uid-web"]);
        assert_eq!(uids(&after), uids(&before));
        assert!(before.iter().zip(&after).all(|(old, new)| new.restarts > old.restarts));
    }

    #[test]
    fn every_reason_against_a_drill_is_listed() {
        let servers = |second: Result<(), FaultError>| [(NodeName::controller(0), Ok(())), (NodeName::controller(1), second)];
        let workers = [NodeName::worker(0)];
        let nodes = |ready: &str| BTreeMap::from([("worker-0".to_owned(), ready.to_owned())]);
        let held = |holder: &str| {
            let lease = |name: &&str| ((*name).to_owned(), Lease { holder: holder.to_owned(), ..Lease::default() });
            ELECTIONS.iter().map(lease).collect::<BTreeMap<_, _>>()
        };
        assert_eq!(unready(&servers(Ok(())), &workers, &nodes("True"), &held("x")), Vec::<String>::new());
        let reasons = unready(&servers(Err(FaultError::unhealthy("refused"))), &workers, &nodes("Unknown"), &held(""));
        assert_eq!(reasons.len(), 2 + ELECTIONS.len(), "{reasons:?}");
        let bare = unready(&servers(Ok(())), &workers, &BTreeMap::new(), &BTreeMap::new());
        assert_eq!(bare.len(), 1 + ELECTIONS.len(), "{bare:?}");
        insta::assert_snapshot!([reasons, bare].concat().join("\n"));
    }

    fn items<K: serde::de::DeserializeOwned>(list: &Value) -> Vec<K> {
        serde_json::from_value(list["items"].clone()).expect("a list")
    }

    fn pods(list: &Value) -> Vec<ObservedPod> {
        super::pods(&items(list))
    }
}
