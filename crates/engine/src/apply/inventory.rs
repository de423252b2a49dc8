//! Observes the current state of a cluster in libvirt, on its nodes and in the API.
//! A query that fails counts as "missing". That is safe, because the step that follows is idempotent.

use crate::apply::debian;
use crate::apply::world::World;
use crate::images::containers::missing_on;
use futures::future::{join, join_all};
use ktcw_adapters::libvirt::blocking;
use ktcw_adapters::ssh::{Cmd, clock};
use ktcw_health::thresholds::{self, Severity};
use ktcw_model::host::{DomainState, HostError, ObservedHost};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What exists of a cluster right now. Its difference from the plan decides which steps run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inventory {
    pub(crate) network_active: bool,
    pub(crate) pools_active: bool,
    pub(crate) image_volumes: BTreeSet<String>,
    /// Volumes of the cluster's own pool.
    pub(crate) volumes: BTreeSet<String>,
    /// One entry for each planned node, even if it has no VM yet.
    pub nodes: BTreeMap<NodeName, ObservedNode>,
    pub(crate) vip_ready: bool,
    /// The controller manager and the scheduler have elected leaders.
    pub(crate) leaders_elected: bool,
    pub(crate) addons_applied: bool,
    pub(crate) workloads_ready: bool,
    /// State of the node that is being removed.
    pub(crate) leaving: Option<ObservedLeavingNode>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ObservedLeavingNode {
    pub domain: Option<DomainState>,
    /// Its existing disks.
    pub volumes: Vec<String>,
    /// Has a node object in the API, or the API did not answer.
    pub registered: bool,
}

/// How far a node has come, from its VM to a Ready Kubernetes node. The default is a node of which nothing exists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedNode {
    /// `None`: not defined.
    pub(crate) domain: Option<DomainState>,
    /// The node has answered a command over SSH.
    pub ssh: bool,
    /// cloud-init has finished without errors.
    pub(crate) booted: bool,
    pub(crate) boot_id: Option<String>,
    /// Its clock differs from this host's enough for a warning.
    pub(crate) clock_off: bool,
    pub(crate) active_units: BTreeSet<String>,
    pub(crate) apiserver_ready: bool,
    /// The Kubernetes node is Ready.
    pub(crate) ready: bool,
    /// The Kubernetes node has its labels, taints and pod network.
    pub(crate) labelled: bool,
    /// It has the user's Debian packages and kernel modules.
    pub(crate) has_packages: bool,
    /// Archives with container images that a worker does not have.
    pub(crate) missing_images: BTreeSet<String>,
    /// Files that differ from the plan. Empty until `observe_files` has checked them.
    pub stale: BTreeSet<String>,
    /// Restarts that earlier file changes still require, e.g. `restart kubelet.service`.
    pub(crate) restarts: BTreeSet<String>,
}

impl Inventory {
    /// A copy of the node's entry. For a node without an entry, everything counts as missing.
    pub fn node(&self, name: &NodeName) -> ObservedNode {
        self.nodes.get(name).cloned().unwrap_or_default()
    }

    /// Whether the node's host is unreachable.
    pub(crate) fn is_unknown(&self, name: &NodeName) -> bool {
        self.nodes.get(name).is_some_and(|node| node.domain == Some(DomainState::Unknown))
    }

    /// The part of the state that libvirt shows.
    pub(crate) fn of_host(plan: &Plan, seen: &ObservedHost) -> Inventory {
        let pool = |name: &str| seen.pools.iter().find(|pool| pool.name == name && pool.active);
        let names = |name: &str| pool(name).map(|p| p.volumes.iter().map(|v| v.name.clone()).collect()).unwrap_or_default();
        let volumes: BTreeSet<String> = names(&plan.storage.pool);
        Inventory {
            network_active: seen.networks.iter().any(|network| network.name == plan.network.name && network.active),
            pools_active: pool(&plan.storage.pool).is_some() && pool(&plan.storage.image_pool).is_some(),
            image_volumes: names(&plan.storage.image_pool),
            nodes: plan
                .nodes
                .iter()
                .map(|node| (node.name.clone(), ObservedNode { domain: seen.state_of(&node.domain), ..ObservedNode::default() }))
                .collect(),
            leaving: plan.leaving.as_ref().map(|node| ObservedLeavingNode {
                domain: seen.state_of(&node.domain).filter(|_| !plan.spec.is_lost(&node.name)),
                volumes: node.domain.disks.iter().map(|disk| disk.volume.clone()).filter(|name| volumes.contains(name)).collect(),
                registered: node.has_kubelet(),
            }),
            volumes,
            ..Inventory::default()
        }
    }
}

/// Queries libvirt, then every running node and the API, with short timeouts.
pub(crate) async fn observe(plan: &Plan, world: &World) -> Result<Inventory, HostError> {
    let host = world.host.clone();
    let seen = blocking(move || host.observe()).await?;
    let mut inventory = Inventory::of_host(plan, &seen);
    let guest = &world.guest;
    let running: Vec<_> =
        plan.nodes.iter().filter(|node| inventory.node(&node.name).domain == Some(DomainState::Running)).collect();
    let any_running = !running.is_empty();
    // Queries run in parallel, so unreachable nodes cost this time only once.
    let timeout = Duration::from_secs(15);

    let asked = running.into_iter().map(|node| async move {
        let script = format!("{INSPECT}\nsystemctl is-active {} | paste -sd' '\n{RESULT}\n", node.units.join(" "));
        let text = guest.run(&node.name, Cmd::script(script, timeout)).await.ok().map(|output| output.stdout_text());
        let clock = match &text {
            Some(_) => clock::read(&**guest, &node.name, &*world.clock, timeout).await.ok().and_then(Result::ok),
            None => None,
        };
        (node, text, clock.is_some_and(|clock| thresholds::clock(&clock, plan.resolved.dilation) != Severity::Pass))
    });
    for (node, text, clock_off) in join_all(asked).await {
        let entry = inventory.nodes.entry(node.name.clone()).or_default();
        entry.clock_off = clock_off;
        if let Some(text) = text {
            read_inspection(&text, &node.units, entry);
            let wanted = &plan.spec.settings.debian;
            entry.has_packages = wanted.is_empty() || debian::is_installed(wanted, &**guest, &node.name, timeout).await;
        }
    }
    let images = plan.kubelets().map(|worker| {
        let running = inventory.node(&worker.name).ssh;
        async move {
            let missing = match running {
                true => missing_on(&**guest, &worker.name, &world.images, timeout).await,
                false => world.images.iter().map(|archive| archive.file.clone()).collect(),
            };
            (worker.name.clone(), missing)
        }
    });
    for (name, missing) in join_all(images).await {
        inventory.nodes.entry(name).or_default().missing_images = missing;
    }
    if !any_running {
        return Ok(inventory);
    }
    let servers = plan.control_planes().filter(|node| inventory.node(&node.name).domain == Some(DomainState::Running));
    let checks = servers.map(|node| async move { (node, world.api.ready(node.ip).await.is_ok()) });
    for (node, ready) in join_all(checks).await {
        inventory.nodes.entry(node.name.clone()).or_default().apiserver_ready = ready;
    }
    inventory.vip_ready = world.api.ready(plan.network.vip).await.is_ok();
    inventory.leaders_elected = inventory.vip_ready && world.api.leaders_elected().await.is_ok();
    if let (Some(node), Some(leaving), true) = (&plan.leaving, &mut inventory.leaving, inventory.vip_ready)
        && leaving.registered
    {
        leaving.registered = world.api.registered(&node.name).await.unwrap_or(true);
    }
    if inventory.vip_ready && !plan.addons.is_empty() {
        // In parallel: just after an etcd member has lost power, any of these requests can stall.
        let (workloads, addons_applied, workers) = tokio::join!(
            world.api.workloads_ready(plan),
            world.api.addons_present(plan),
            join_all(plan.kubelets().map(|node| join(world.api.node_ready(&node.name), world.api.is_labelled(plan, node)))),
        );
        inventory.workloads_ready = addons_applied && workloads.is_ok();
        inventory.addons_applied = addons_applied;
        for (node, (ready, labelled)) in plan.kubelets().zip(workers) {
            let entry = inventory.nodes.entry(node.name.clone()).or_default();
            (entry.ready, entry.labelled) = (ready.is_ok(), labelled);
        }
    }
    Ok(inventory)
}

/// First line: boot id; second: whether cloud-init has finished.
pub(super) const INSPECT: &str = "cat /proc/sys/kernel/random/boot_id
test -e /run/cloud-init/result.json && echo finished || echo running";

/// Prints cloud-init's report on one line.
const RESULT: &str = "tr -d '\\n' < /run/cloud-init/result.json";

/// Fails if cloud-init's report lists errors or cannot be read.
pub(super) fn cloud_init_errors(report: &[u8]) -> Result<(), String> {
    let report: serde_json::Value = serde_json::from_slice(report).map_err(|_| "no result.json".to_owned())?;
    match report.pointer("/v1/errors") {
        Some(serde_json::Value::Array(list)) if list.is_empty() => Ok(()),
        Some(errors) => Err(errors.to_string()),
        None => Err("result.json has no list of errors".to_owned()),
    }
}

fn read_inspection(text: &str, units: &[String], into: &mut ObservedNode) {
    let mut lines = text.lines();
    let Some(boot_id) = lines.next() else { return };
    into.ssh = true;
    into.boot_id = Some(boot_id.trim().to_owned());
    let finished = lines.next() == Some("finished");
    let states = lines.next().unwrap_or_default().split_whitespace();
    into.active_units = units.iter().zip(states).filter(|(_, state)| *state == "active").map(|(unit, _)| unit.clone()).collect();
    into.booted = finished && cloud_init_errors(lines.next().unwrap_or_default().as_bytes()).is_ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_inspection_does_not_count_as_booted() {
        let units = ["etcd.service".to_owned(), "keepalived.service".to_owned()];
        let mut node = ObservedNode::default();
        read_inspection("4b3c\nfinished\nactive inactive\n{ \"v1\": { \"errors\": [] } }", &units, &mut node);
        assert!(node.ssh && node.booted && node.active_units.contains("etcd.service"));
        assert_eq!(node.active_units.len(), 1);
        let mut cut = ObservedNode::default();
        read_inspection("4b3c\n", &units, &mut cut);
        assert!(cut.ssh && !cut.booted && cut.active_units.is_empty());
        for report in ["", "{}", r#"{"v1": {"errors": ["write_files"]}}"#] {
            let mut failed = ObservedNode::default();
            read_inspection(&format!("4b3c\nfinished\nactive active\n{report}"), &units, &mut failed);
            assert!(failed.ssh && !failed.booted && failed.active_units.len() == 2, "{report}");
        }
        let mut empty = ObservedNode::default();
        read_inspection("", &units, &mut empty);
        assert_eq!(empty, ObservedNode::default());
    }
}
