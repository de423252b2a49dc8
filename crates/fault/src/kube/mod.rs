//! What faults and drills read from Kubernetes. Clusters that consist of etcd only have no `Kube`.

pub mod claims;
mod load_balancer;
pub mod probes;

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
    pub at: At,
    /// Leader-election leases by name.
    pub leases: BTreeMap<String, Lease>,
    /// `Ready` condition of each node: `True`, `False` or `Unknown`.
    pub nodes: BTreeMap<String, String>,
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Lease {
    /// Identity of the holder.
    pub holder: String,
    pub transitions: u64,
    /// Renewal time as the API returns it.
    pub renewed: String,
}

/// The parts of a pod that invariant I11 checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObservedPod {
    pub uid: String,
    pub name: String,
    pub node: String,
    pub restarts: u64,
    /// Not Ready or being deleted before the fault, so its later state says nothing about the fault.
    #[serde(default)]
    pub ailing: bool,
}

/// State of Kubernetes before the fault.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct KubeView {
    /// Controllers that run an API server, a controller manager and a scheduler.
    pub control_planes: Vec<NodeName>,
    pub workers: Vec<WorkerView>,
    pub lease_holders: BTreeMap<String, NodeName>,
    pub vip_holder: Option<NodeName>,
    /// Problems, one line each: API servers or nodes that are not ready, and leases without a holder.
    pub unready: Vec<String>,
    pub controller_kubelets: bool,
    /// As in [`ClusterView`].
    pub has_old_disks: bool,
    pub foreign_claims: BTreeSet<String>,
}

/// Access to Kubernetes from the host.
pub trait Kube: Send + Sync {
    fn view(&self) -> BoxFuture<'_, Result<KubeView, FaultError>>;
    /// Only [`KubeView::unready`]. Unlike `view`, it runs nothing on the nodes, so a drill can poll it while it measures.
    fn unready(&self) -> BoxFuture<'_, Result<Vec<String>, FaultError>>;
    /// Addresses of the API to probe.
    fn endpoints(&self) -> Vec<ApiEndpoint>;
    /// Sends one probe. The implementation must limit its duration.
    fn probe<'a>(&'a self, endpoint: &'a ApiEndpoint, fresh: bool, write: bool) -> BoxFuture<'a, Result<(), FaultError>>;
    /// Watches the object that write probes update through the virtual address, until the watch ends. Calls `on_event` for each event.
    fn watch<'a>(&'a self, _on_event: &'a (dyn Fn() + Sync)) -> BoxFuture<'a, Result<(), FaultError>> {
        Box::pin(async { Err(FaultError::ours("watches are not supported")) })
    }
    fn sample(&self) -> BoxFuture<'_, Result<KubeSample, FaultError>>;
    /// Pods that are meant to run permanently.
    fn pods(&self) -> BoxFuture<'_, Result<Vec<ObservedPod>, FaultError>>;
    /// Deletes all objects that write probes created, in this run or earlier ones.
    fn forget(&self) -> BoxFuture<'_, Result<(), FaultError>>;
}

impl KubeView {
    /// Puts what Kubernetes has shown into a view of the whole cluster.
    pub fn complete(self, view: ClusterView) -> ClusterView {
        let KubeView {
            control_planes,
            workers,
            lease_holders,
            vip_holder,
            controller_kubelets,
            has_old_disks,
            foreign_claims,
            unready: _,
        } = self;
        ClusterView {
            control_planes,
            workers,
            lease_holders,
            vip_holder,
            controller_kubelets,
            has_old_disks,
            foreign_claims,
            ..view
        }
    }
}
