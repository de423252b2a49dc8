//! The API requests that `apply` needs, as a trait, so that tests can replace `Api`.

use super::ApiError;
use crate::kube::Api;
use crate::kube::drain::{Drain, Remaining};
use async_trait::async_trait;
use jiff::Timestamp;
use ktcw_model::plan::{AddonPlan, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::net::Ipv4Addr;

/// See the methods of `Api`.
#[async_trait]
pub trait ApiServers: Send + Sync {
    async fn ready(&self, address: Ipv4Addr) -> Result<(), ApiError>;
    async fn node_ready(&self, node: &NodeName) -> Result<(), ApiError>;
    async fn leaders_elected(&self) -> Result<(), ApiError>;
    async fn lease_renewals(&self) -> Result<Vec<Timestamp>, ApiError>;
    async fn workloads_ready(&self, plan: &Plan) -> Result<(), ApiError>;
    async fn addons_present(&self, plan: &Plan) -> bool;
    async fn install_addon(&self, addon: &AddonPlan, definitions: &str) -> Result<(), ApiError>;
    async fn is_labelled(&self, plan: &Plan, node: &NodePlan) -> bool;
    async fn label_node(&self, plan: &Plan, node: &NodePlan) -> Result<(), ApiError>;
    async fn registered(&self, node: &NodeName) -> Result<bool, ApiError>;
    async fn cordon(&self, node: &NodeName, cordoned: bool) -> Result<(), ApiError>;
    async fn evict(&self, drain: &Drain) -> Result<Vec<Remaining>, ApiError>;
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
    async fn cordon(&self, node: &NodeName, cordoned: bool) -> Result<(), ApiError> {
        Api::cordon(self, node, cordoned).await
    }
    async fn evict(&self, drain: &Drain) -> Result<Vec<Remaining>, ApiError> {
        Api::evict(self, drain).await
    }
    async fn unregister(&self, node: &NodeName) -> Result<(), ApiError> {
        Api::unregister(self, node).await
    }
}
