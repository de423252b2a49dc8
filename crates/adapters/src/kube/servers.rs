//! The API requests that `apply` needs, as a trait, so that tests can replace `Api`.

use super::ApiError;
use crate::kube::Api;
use crate::kube::drain::{Drain, Remaining};
use async_trait::async_trait;
use jiff::Timestamp;
use ktcw_model::plan::{AddonPlan, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::net::Ipv4Addr;

/// The part of [`Api`] that tests can replace. Its methods have the same [request errors](Api#errors).
#[async_trait]
pub trait ApiServers: Send + Sync {
    /// Succeeds if the server at `address` is ready: see [`Api::ready`].
    async fn ready(&self, address: Ipv4Addr) -> Result<(), ApiError>;
    /// Succeeds if the node is registered and Ready: see [`Api::node_ready`].
    async fn node_ready(&self, node: &NodeName) -> Result<(), ApiError>;
    /// Succeeds if the controller manager and the scheduler have a leader: see [`Api::leaders_elected`].
    async fn leaders_elected(&self) -> Result<(), ApiError>;
    /// When the leases of the controller manager and the scheduler were last renewed. Fails if one has no holder.
    async fn lease_renewals(&self) -> Result<Vec<Timestamp>, ApiError>;
    /// Succeeds if all add-ons are ready, except those whose workload the user has deleted: see [`Api::addon_ready`].
    async fn workloads_ready(&self, plan: &Plan) -> Result<(), ApiError>;
    /// Whether all add-ons were installed from their planned manifests. A failed request counts as `false`.
    async fn addons_present(&self, plan: &Plan) -> bool;
    /// Installs or updates an add-on: see [`Api::install_addon`].
    async fn install_addon(&self, addon: &AddonPlan, definitions: &str) -> Result<(), ApiError>;
    /// Whether the Node exists and `label_node` would change nothing. A failed request counts as `false`.
    async fn is_labelled(&self, plan: &Plan, node: &NodePlan) -> bool;
    /// Sets the planned labels, taints and pod network: see [`Api::label_node`].
    async fn label_node(&self, plan: &Plan, node: &NodePlan) -> Result<(), ApiError>;
    /// Whether the Node object exists, Ready or not.
    async fn registered(&self, node: &NodeName) -> Result<bool, ApiError>;
    /// Forbids the scheduling of pods on the node: see [`Api::cordon`].
    async fn cordon(&self, node: &NodeName) -> Result<(), ApiError>;
    /// Allows the scheduling of pods on the node again: see [`Api::uncordon`].
    async fn uncordon(&self, node: &NodeName) -> Result<(), ApiError>;
    /// Makes one round of evictions, and returns the pods that remain: see [`Api::evict`].
    async fn evict(&self, drain: &Drain) -> Result<Vec<Remaining>, ApiError>;
    /// Deletes the Node object and its pods: see [`Api::unregister`].
    async fn unregister(&self, node: &NodeName) -> Result<(), ApiError>;
}

#[async_trait]
impl ApiServers for Api {
    async fn ready(&self, address: Ipv4Addr) -> Result<(), ApiError> {
        Api::ready(self, address).await
    }
    async fn node_ready(&self, node: &NodeName) -> Result<(), ApiError> {
        Api::node_ready(self, node).await
    }
    async fn leaders_elected(&self) -> Result<(), ApiError> {
        Api::leaders_elected(self).await
    }
    async fn lease_renewals(&self) -> Result<Vec<Timestamp>, ApiError> {
        Api::lease_renewals(self).await
    }
    async fn workloads_ready(&self, plan: &Plan) -> Result<(), ApiError> {
        Api::workloads_ready(self, plan).await
    }
    async fn addons_present(&self, plan: &Plan) -> bool {
        Api::addons_present(self, plan).await
    }
    async fn install_addon(&self, addon: &AddonPlan, definitions: &str) -> Result<(), ApiError> {
        Api::install_addon(self, addon, definitions).await
    }
    async fn is_labelled(&self, plan: &Plan, node: &NodePlan) -> bool {
        Api::is_labelled(self, plan, node).await
    }
    async fn label_node(&self, plan: &Plan, node: &NodePlan) -> Result<(), ApiError> {
        Api::label_node(self, plan, node).await
    }
    async fn registered(&self, node: &NodeName) -> Result<bool, ApiError> {
        Api::registered(self, node).await
    }
    async fn cordon(&self, node: &NodeName) -> Result<(), ApiError> {
        Api::cordon(self, node).await
    }
    async fn uncordon(&self, node: &NodeName) -> Result<(), ApiError> {
        Api::uncordon(self, node).await
    }
    async fn evict(&self, drain: &Drain) -> Result<Vec<Remaining>, ApiError> {
        Api::evict(self, drain).await
    }
    async fn unregister(&self, node: &NodeName) -> Result<(), ApiError> {
        Api::unregister(self, node).await
    }
}
