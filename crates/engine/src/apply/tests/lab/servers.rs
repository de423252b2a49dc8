//! The simulated API servers. They answer only while their services are running and etcd has quorum.

use super::Lab;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use ktcw_clients::kube::{ApiError, ApiServers, Pods};
use ktcw_model::plan::{AddonPlan, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// A node's object at the API.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Registered {
    pub cordoned: bool,
    pub labelled: bool,
    pub pods: u8,
}

pub(super) struct Servers(pub(super) Arc<Lab>);

impl Servers {
    fn when(&self, holds: bool, what: &str) -> BoxFuture<'_, Result<(), ApiError>> {
        ready(if holds { Ok(()) } else { Err(ApiError::NotYet { what: format!("not yet: {what}") }) }).boxed()
    }

    /// Whether an API server answers at the address of a controller or at the VIP.
    fn answers(&self, address: Ipv4Addr) -> bool {
        match self.0.plan.control_planes().find(|node| node.ip == address) {
            Some(node) => self.0.serves(node),
            None => address == self.0.plan.network.vip && self.0.vip_answers(),
        }
    }

    fn present(&self) -> bool {
        let inside = self.0.lock();
        self.0.plan.addons.iter().all(|addon| inside.manifests.contains(&addon.manifest))
    }

    fn joined(&self, node: &NodePlan) -> bool {
        let known = self.0.lock().registered.contains_key(&node.name);
        known && self.0.active(node, "kubelet.service") && !self.0.broken(&format!("ready {}", node.name))
    }
}

impl ApiServers for Servers {
    fn ready(&self, address: Ipv4Addr, _: Duration) -> BoxFuture<'_, Result<(), ApiError>> {
        self.when(self.answers(address), "an API server")
    }
    fn node_ready<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, _: Duration) -> BoxFuture<'a, Result<(), ApiError>> {
        let joined = self.0.plan.node(node).is_some_and(|node| self.joined(node));
        self.when(self.answers(address) && joined, "the node")
    }
    fn leaders_elected(&self, address: Ipv4Addr, _: Duration) -> BoxFuture<'_, Result<(), ApiError>> {
        let somewhere = |unit: &str| self.0.plan.control_planes().any(|node| self.0.active(node, unit));
        let elected = somewhere("kube-controller-manager.service") && somewhere("kube-scheduler.service");
        self.when(self.answers(address) && elected && !self.0.broken("leaders"), "leaders")
    }
    fn workloads_ready<'a>(&'a self, address: Ipv4Addr, _: &'a Plan, _: Duration) -> BoxFuture<'a, Result<(), ApiError>> {
        let all = self.0.plan.kubelets().all(|node| self.joined(node));
        self.when(self.answers(address) && self.present() && all && !self.0.broken("workloads"), "workloads")
    }
    fn addons_present<'a>(&'a self, address: Ipv4Addr, _: &'a Plan, _: Duration) -> BoxFuture<'a, bool> {
        ready(self.answers(address) && self.present()).boxed()
    }
    fn is_labelled<'a>(&'a self, _: &'a Plan, node: &'a NodePlan, _: Duration) -> BoxFuture<'a, bool> {
        ready(self.0.lock().registered.get(&node.name).is_some_and(|known| known.labelled)).boxed()
    }
    fn label_node<'a>(&'a self, plan: &'a Plan, node: &'a NodePlan, _: Duration) -> BoxFuture<'a, Result<(), ApiError>> {
        let known = self.0.lock().registered.contains_key(&node.name);
        let answered = known
            && !self.0.broken(&format!("labels {}", node.name))
            && self.answers(plan.network.vip)
            && self.0.change(format!("label {}", node.name), |inside| {
                inside.registered.entry(node.name.clone()).and_modify(|known| known.labelled = true);
            });
        self.when(answered, "the node")
    }
    fn install_addon<'a>(
        &'a self,
        address: Ipv4Addr,
        addon: &'a AddonPlan,
        _: &'a str,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        if !self.answers(address) || self.0.broken("addons") {
            return self.when(false, "the namespace");
        }
        let answered = self.0.change("manifest".to_owned(), |inside| {
            inside.manifests.insert(addon.manifest.clone());
        });
        self.when(answered, "an answer")
    }
    fn registered<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, _: Duration) -> BoxFuture<'a, Result<bool, ApiError>> {
        let known = self.0.lock().registered.contains_key(node);
        ready(if self.answers(address) { Ok(known) } else { Err(ApiError::NotYet { what: "no API".to_owned() }) }).boxed()
    }
    fn cordon<'a>(
        &'a self,
        address: Ipv4Addr,
        node: &'a NodeName,
        cordoned: bool,
        _: Duration,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        let answered = self.answers(address)
            && self.0.change(format!("cordon {node}"), |inside| {
                if let Some(known) = inside.registered.get_mut(node) {
                    known.cordoned = cordoned;
                }
            });
        self.when(answered, "an answer")
    }
    /// Each call evicts one pod. More than two pods are protected by a budget and never evicted.
    fn evict<'a>(
        &'a self,
        address: Ipv4Addr,
        node: &'a NodeName,
        _: Pods,
        _: Duration,
    ) -> BoxFuture<'a, Result<Vec<String>, ApiError>> {
        let Some(known) = self.0.lock().registered.get(node).copied() else { return ready(Ok(Vec::new())).boxed() };
        let refused = ApiError::NotYet { what: "no API".to_owned() };
        if !self.answers(address) {
            return ready(Err(refused)).boxed();
        }
        assert!(known.cordoned, "{node} must be cordoned first");
        if known.pods > 2 {
            return ready(Ok(vec!["default/web may not go yet: its budget".to_owned()])).boxed();
        }
        if known.pods == 0 {
            return ready(Ok(Vec::new())).boxed();
        }
        let answered = self.0.change(format!("evict {node}"), |inside| {
            if let Some(known) = inside.registered.get_mut(node) {
                known.pods -= 1;
            }
        });
        ready(if answered { Ok(vec!["default/web is ending".to_owned()]) } else { Err(refused) }).boxed()
    }
    /// Has no effect while the VM is running, because the kubelet would register the node again.
    fn unregister<'a>(&'a self, address: Ipv4Addr, node: &'a NodeName, _: Duration) -> BoxFuture<'a, Result<(), ApiError>> {
        let still = self.0.runs(node);
        let answered = self.answers(address)
            && self.0.change(format!("unregister {node}"), |inside| {
                if !still {
                    inside.registered.remove(node);
                }
            });
        self.when(answered, "an answer")
    }
}

impl Lab {
    /// The node objects of workers.
    pub fn registered(&self) -> BTreeMap<NodeName, Registered> {
        self.lock().registered.clone()
    }

    /// Deletes a node object, as a user or an etcd restore may do.
    pub fn forget(&self, node: &NodeName) {
        self.lock().registered.remove(node).expect("known");
    }

    /// Sets the number of pods on a worker. More than two cannot be evicted.
    pub fn set_pods(&self, node: &NodeName, pods: u8) {
        let mut inside = self.lock();
        inside.registered.get_mut(node).expect("known").pods = pods;
        self.keep(&inside);
    }
}
