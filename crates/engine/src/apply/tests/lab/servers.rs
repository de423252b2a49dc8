//! The simulated API servers. They answer only while their services are running and etcd has quorum.

use super::Lab;
use ktcw_adapters::kube::{ApiError, ApiServers, Drain, Remaining};
use ktcw_model::plan::{AddonPlan, NodePlan, Plan};
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// A node's object at the API.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Registered {
    pub cordoned: bool,
    pub labelled: bool,
    pub pods: u8,
}

pub(super) struct Servers(pub(super) Arc<Lab>);

impl Servers {
    fn set_cordoned(&self, node: &NodeName, cordoned: bool) -> Result<(), ApiError> {
        let answered = self.0.vip_answers()
            && self.0.change(format!("cordon {node}"), |inside| {
                if let Some(known) = inside.registered.get_mut(node) {
                    known.cordoned = cordoned;
                }
            });
        self.when(answered, "an answer")
    }

    fn when(&self, holds: bool, what: &str) -> Result<(), ApiError> {
        if holds { Ok(()) } else { Err(ApiError::NotYet { what: format!("not yet: {what}") }) }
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

#[async_trait::async_trait]
impl ApiServers for Servers {
    async fn ready(&self, address: Ipv4Addr) -> Result<(), ApiError> {
        self.when(self.answers(address), "an API server")
    }
    async fn node_ready(&self, node: &NodeName) -> Result<(), ApiError> {
        let joined = self.0.plan.node(node).is_some_and(|node| self.joined(node));
        self.when(self.0.vip_answers() && joined, "the node")
    }
    async fn leaders_elected(&self) -> Result<(), ApiError> {
        let somewhere = |unit: &str| self.0.plan.control_planes().any(|node| self.0.active(node, unit));
        let elected = somewhere("kube-controller-manager.service") && somewhere("kube-scheduler.service");
        self.when(self.0.vip_answers() && elected && !self.0.broken("leaders"), "leaders")
    }
    /// Leaders renew their leases between any two requests, unless that is broken.
    async fn lease_renewals(&self) -> Result<Vec<jiff::Timestamp>, ApiError> {
        let renewed = if self.0.broken("renewals") { jiff::Timestamp::UNIX_EPOCH } else { jiff::Timestamp::now() };
        self.leaders_elected().await.map(|()| vec![renewed; 2])
    }

    async fn workloads_ready(&self, _: &Plan) -> Result<(), ApiError> {
        let all = self.0.plan.kubelets().all(|node| self.joined(node));
        self.when(self.0.vip_answers() && self.present() && all && !self.0.broken("workloads"), "workloads")
    }
    async fn addons_present(&self, _: &Plan) -> bool {
        self.0.vip_answers() && self.present()
    }
    async fn is_labelled(&self, _: &Plan, node: &NodePlan) -> bool {
        self.0.lock().registered.get(&node.name).is_some_and(|known| known.labelled)
    }
    async fn label_node(&self, plan: &Plan, node: &NodePlan) -> Result<(), ApiError> {
        let known = self.0.lock().registered.contains_key(&node.name);
        let answered = known
            && !self.0.broken(&format!("labels {}", node.name))
            && self.answers(plan.network.vip)
            && self.0.change(format!("label {}", node.name), |inside| {
                inside.registered.entry(node.name.clone()).and_modify(|known| known.labelled = true);
            });
        self.when(answered, "the node")
    }
    async fn install_addon(&self, addon: &AddonPlan, _: &str) -> Result<(), ApiError> {
        if !self.0.vip_answers() || self.0.broken("addons") {
            return self.when(false, "the namespace");
        }
        let answered = self.0.change("manifest".to_owned(), |inside| {
            inside.manifests.insert(addon.manifest.clone());
        });
        self.when(answered, "an answer")
    }
    async fn registered(&self, node: &NodeName) -> Result<bool, ApiError> {
        let known = self.0.lock().registered.contains_key(node);
        if self.0.vip_answers() { Ok(known) } else { Err(ApiError::NotYet { what: "no API".to_owned() }) }
    }
    async fn cordon(&self, node: &NodeName) -> Result<(), ApiError> {
        self.set_cordoned(node, true)
    }
    async fn uncordon(&self, node: &NodeName) -> Result<(), ApiError> {
        self.set_cordoned(node, false)
    }
    /// Each call evicts one pod. More than two pods are protected by a budget and never evicted.
    async fn evict(&self, Drain { node, .. }: &Drain) -> Result<Vec<Remaining>, ApiError> {
        let remaining = |status: &str| vec![Remaining { status: status.to_owned(), grace_period: None, refusal: None }];
        let Some(known) = self.0.lock().registered.get(node).copied() else { return Ok(Vec::new()) };
        let refused = ApiError::NotYet { what: "no API".to_owned() };
        if !self.0.vip_answers() {
            return Err(refused);
        }
        assert!(known.cordoned, "{node} must be cordoned first");
        if known.pods > 2 {
            return Ok(remaining("default/web may not go yet: its budget"));
        }
        if known.pods == 0 {
            return Ok(Vec::new());
        }
        let answered = self.0.change(format!("evict {node}"), |inside| {
            if let Some(known) = inside.registered.get_mut(node) {
                known.pods -= 1;
            }
        });
        if answered { Ok(remaining("default/web is ending")) } else { Err(refused) }
    }
    /// Has no effect while the VM is running, because the kubelet would register the node again.
    async fn unregister(&self, node: &NodeName) -> Result<(), ApiError> {
        let is_running = self.0.runs(node);
        let answered = self.0.vip_answers()
            && self.0.change(format!("unregister {node}"), |inside| {
                if !is_running {
                    inside.registered.remove(node);
                }
            });
        self.when(answered, "an answer")
    }
}

impl Lab {
    /// The node objects of workers.
    pub(crate) fn registered(&self) -> BTreeMap<NodeName, Registered> {
        self.lock().registered.clone()
    }

    /// Deletes a node object, as a user or an etcd restore may do.
    pub(crate) fn forget(&self, node: &NodeName) {
        self.lock().registered.remove(node).expect("known");
    }

    /// Sets the number of pods on a worker. More than two cannot be evicted.
    pub(crate) fn set_pods(&self, node: &NodeName, pods: u8) {
        let mut inside = self.lock();
        inside.registered.get_mut(node).expect("known").pods = pods;
        self.keep(&inside);
    }
}
