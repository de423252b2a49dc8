//! The API requests that `apply` needs, as a trait, so that tests can replace `Api`.

use super::{Api, ApiError, Pods};
use futures::FutureExt;
use futures::future::BoxFuture;
use ktcw_model::plan::{AddonPlan, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::net::Ipv4Addr;
use std::time::Duration;

pub type Answer<'a, T = Result<(), ApiError>> = BoxFuture<'a, T>;

/// See the methods of `Api`.
pub trait ApiServers: Send + Sync {
    fn ready(&self, address: Ipv4Addr, deadline: Duration) -> Answer<'_>;
    fn node_ready<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, deadline: Duration) -> Answer<'a>;
    fn leaders_elected(&self, address: Ipv4Addr, deadline: Duration) -> Answer<'_>;
    fn workloads_ready<'a>(&'a self, address: Ipv4Addr, plan: &'a Plan, deadline: Duration) -> Answer<'a>;
    fn addons_present<'a>(&'a self, address: Ipv4Addr, plan: &'a Plan, deadline: Duration) -> Answer<'a, bool>;
    fn install_addon<'a>(
        &'a self,
        address: Ipv4Addr,
        addon: &'a AddonPlan,
        definitions: &'a str,
        deadline: Duration,
    ) -> Answer<'a>;
    fn is_labelled<'a>(&'a self, plan: &'a Plan, node: &'a NodePlan, deadline: Duration) -> Answer<'a, bool>;
    fn label_node<'a>(&'a self, plan: &'a Plan, node: &'a NodePlan, deadline: Duration) -> Answer<'a>;
    fn registered<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, deadline: Duration) -> Answer<'a, Result<bool, ApiError>>;
    fn cordon<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, cordoned: bool, deadline: Duration) -> Answer<'a>;
    fn evict<'a>(
        &'a self,
        address: Ipv4Addr,
        node: &'a NodeName,
        pods: Pods,
        deadline: Duration,
    ) -> Answer<'a, Result<Vec<String>, ApiError>>;
    fn unregister<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, deadline: Duration) -> Answer<'a>;
}

impl ApiServers for Api {
    fn ready(&self, address: Ipv4Addr, deadline: Duration) -> Answer<'_> {
        Api::ready(self, address, deadline).boxed()
    }
    fn node_ready<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, deadline: Duration) -> Answer<'a> {
        Api::node_ready(self, address, node, deadline).boxed()
    }
    fn leaders_elected(&self, address: Ipv4Addr, deadline: Duration) -> Answer<'_> {
        Api::leaders_elected(self, address, deadline).boxed()
    }
    fn workloads_ready<'a>(&'a self, address: Ipv4Addr, plan: &'a Plan, deadline: Duration) -> Answer<'a> {
        Api::workloads_ready(self, address, plan, deadline).boxed()
    }
    fn addons_present<'a>(&'a self, address: Ipv4Addr, plan: &'a Plan, deadline: Duration) -> Answer<'a, bool> {
        Api::addons_present(self, address, plan, deadline).boxed()
    }
    fn install_addon<'a>(
        &'a self,
        address: Ipv4Addr,
        addon: &'a AddonPlan,
        definitions: &'a str,
        deadline: Duration,
    ) -> Answer<'a> {
        Api::install_addon(self, address, addon, definitions, deadline).boxed()
    }
    fn is_labelled<'a>(&'a self, plan: &'a Plan, node: &'a NodePlan, deadline: Duration) -> Answer<'a, bool> {
        Api::is_labelled(self, plan, node, deadline).boxed()
    }
    fn label_node<'a>(&'a self, plan: &'a Plan, node: &'a NodePlan, deadline: Duration) -> Answer<'a> {
        Api::label_node(self, plan, node, deadline).boxed()
    }
    fn registered<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, deadline: Duration) -> Answer<'a, Result<bool, ApiError>> {
        Api::registered(self, address, node, deadline).boxed()
    }
    fn cordon<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, cordoned: bool, deadline: Duration) -> Answer<'a> {
        Api::cordon(self, address, node, cordoned, deadline).boxed()
    }
    fn evict<'a>(
        &'a self,
        address: Ipv4Addr,
        node: &'a NodeName,
        pods: Pods,
        deadline: Duration,
    ) -> Answer<'a, Result<Vec<String>, ApiError>> {
        Api::evict(self, address, node, pods, deadline).boxed()
    }
    fn unregister<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, deadline: Duration) -> Answer<'a> {
        Api::unregister(self, address, node, deadline).boxed()
    }
}
