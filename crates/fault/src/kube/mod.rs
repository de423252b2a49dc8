//! What faults and drills read from Kubernetes. Clusters that consist of etcd only have no `Kube`.

mod load_balancer;
pub mod probes;
pub mod volume_claims;

use crate::model::clock::At;
use crate::model::error::FaultError;
use crate::model::view::{ClusterView, WorkerView};
use futures::future::BoxFuture;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An address of the Kubernetes API.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ApiEndpoint {
    /// The virtual address.
    Vip,
    /// One controller's own address.
    Direct(#[schemars(with = "String")] NodeName),
}

impl std::fmt::Display for ApiEndpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ApiEndpoint::Vip => f.pad("virtual address"),
            ApiEndpoint::Direct(node) => f.pad(&node.to_string()),
        }
    }
}

/// Cluster state according to the API, sampled about once a second.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KubeSample {
    /// When the answer or the error arrived.
    pub at: At,
    /// Leader-election leases by name.
    pub leases: BTreeMap<String, Lease>,
    /// `Ready` condition of each node: `True`, `False` or `Unknown`.
    pub nodes: BTreeMap<String, String>,
    /// Why the API could not be read. `leases` and `nodes` are empty then.
    pub error: Option<String>,
}

/// A leader-election lease at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lease {
    /// Identity of the holder.
    pub holder: String,
    /// How often it has changed its holder: `spec.leaseTransitions`.
    pub transitions: u64,
    /// Renewal time as the API returns it.
    pub renewed: String,
}

/// The parts of a pod that invariant I11 checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObservedPod {
    /// Tells the pod from a replacement with the same name.
    pub uid: String,
    /// `NAMESPACE/NAME`
    pub name: String,
    /// Empty until the pod is scheduled.
    pub node: String,
    /// The sum of the restart counts of its containers.
    pub restarts: u64,
    /// Not Ready or being deleted before the fault, so its later state says nothing about the fault.
    pub ailing: bool,
}

/// The state of Kubernetes before the fault.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct KubeView {
    /// Controllers that run an API server, a controller manager and a scheduler.
    pub control_planes: Vec<NodeName>,
    /// All workers of the plan, including those that are not Ready or not registered.
    pub workers: Vec<WorkerView>,
    /// The node that holds each lease, by the name of the lease. Leases without a holder are left out.
    pub lease_holders: BTreeMap<String, NodeName>,
    /// The controller with the API's virtual address, if a holder was found.
    pub vip_holder: Option<NodeName>,
    /// Problems, one line each: API servers or nodes that are not ready, and leases without a holder.
    pub unready: Vec<String>,
    /// Whether the controllers run kubelets too.
    pub controller_kubelets: bool,
    /// The volume claims whose data is not on a volume disk, as `NAMESPACE/NAME`.
    pub foreign_claims: BTreeSet<String>,
}

/// The connection that carries a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeConnection {
    /// A new one, as a client that has just started would open.
    Fresh,
    /// One that stays open between probes.
    Kept,
}

/// What a probe asks of the API server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiProbeRequest {
    /// It asks whether the server is ready.
    Read,
    /// It updates a ConfigMap.
    Write,
}

/// Access to Kubernetes from the host.
pub trait Kube: Send + Sync {
    /// Reads what is needed to choose targets. It also asks the controllers over SSH which of them has the virtual address.
    fn view(&self) -> BoxFuture<'_, Result<KubeView, FaultError>>;
    /// Reads only [`KubeView::unready`]. Unlike `view`, it runs nothing on the nodes, so a drill can poll it while it measures.
    fn unready(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>>;
    /// The addresses of the API to probe.
    fn endpoints(&self) -> Vec<ApiEndpoint>;
    /// Sends one probe. The implementation must limit its duration.
    fn probe<'a>(
        &'a self,
        endpoint: &'a ApiEndpoint,
        connection: ProbeConnection,
        request: ApiProbeRequest,
    ) -> BoxFuture<'a, Result<(), FaultError>>;
    /// Watches the object that write probes update through the virtual address, until the watch ends. Calls `on_event` for each event.
    fn watch<'a>(&'a self, _on_event: &'a (dyn Fn() + Sync)) -> BoxFuture<'a, Result<(), FaultError>> {
        Box::pin(async { Err(FaultError::ours("watches are not supported")) })
    }
    /// Reads the leases and the nodes once. The caller sets the time of the sample.
    fn sample(&self) -> BoxFuture<'_, Result<KubeSample, FaultError>>;
    /// Lists the pods that are meant to run permanently.
    fn pods(&self) -> BoxFuture<'_, Result<Vec<ObservedPod>, FaultError>>;
    /// Deletes all objects that write probes created, in this run or earlier ones.
    fn forget(&self) -> BoxFuture<'_, Result<(), FaultError>>;
}

impl KubeView {
    /// Puts what Kubernetes has shown into a view of the whole cluster.
    pub fn complete(self, view: ClusterView) -> ClusterView {
        let KubeView { control_planes, workers, lease_holders, vip_holder, controller_kubelets, foreign_claims, unready: _ } =
            self;
        ClusterView { control_planes, workers, lease_holders, vip_holder, controller_kubelets, foreign_claims, ..view }
    }
}
