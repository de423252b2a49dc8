//! Whether this computer's packets can reach the VMs of a cluster.

use ktcw_adapters::hosts::route::{RouteConflict, route_conflict};
use ktcw_adapters::hosts::subnet::interface_exists;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_model::plan::Plan;
use std::sync::Arc;

/// Says so if the cluster runs on other hosts and this computer has lost its connection to the cluster's network, as after a reboot.
pub fn disconnected(plan: &Plan) -> Option<String> {
    (plan.network.overlay.is_some() && !interface_exists(&plan.network.bridge)).then(|| {
        format!("this computer is not connected to the cluster's network; to connect it: ktcw-vm start -c {}", plan.cluster)
    })
}

/// Finds a route that sends this host's packets for the VMs elsewhere. `uri` is the cluster's libvirt, or `None` for the default
/// one.
pub fn route(uri: Option<&str>, plan: &Plan) -> Option<RouteConflict> {
    let addresses: Vec<_> = plan.nodes.iter().map(|node| node.ip).chain([plan.network.vip]).collect();
    uri.is_none_or(is_local).then(|| route_conflict(&plan.network, &addresses)).flatten()
}

/// Like [`route`], but does not block the runtime.
pub(crate) async fn route_of(uri: Option<String>, plan: Arc<Plan>) -> Option<RouteConflict> {
    tokio::task::spawn_blocking(move || route(uri.as_deref(), &plan)).await.ok().flatten()
}
