//! Observes the current state of a cluster in libvirt, on its nodes and in the API.
//! A query that fails counts as "missing". That is safe, because the step that follows is idempotent.

use crate::apply::debian;
use crate::apply::world::World;
use crate::images::containers::missing_on;
use futures::future::{join, join_all};
use ktcw_adapters::libvirt::blocking;
use ktcw_adapters::ssh::{Cmd, clock};
use ktcw_health::thresholds::{self, Severity};
use ktcw_model::host::{DomainState, HostError, ObservedHost, ObservedPool};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The timeout of a query to a node. Queries run in parallel, so unreachable nodes cost this time only once.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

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
    /// The node's disks that still exist.
    pub volumes: Vec<String>,
    /// The API has a Node object for it, or did not answer.
    pub registered: bool,
}

/// How far a node has come, from its VM to a Ready Kubernetes node. The default is a node of which nothing exists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedNode {
    /// The state of the node's VM, or `None` if the VM is not defined.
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
    /// The files that differ from the plan. The set is empty until `observe_files` has checked them.
    pub stale: BTreeSet<String>,
    /// Restarts that earlier file changes still require, e.g. `restart kubelet.service`.
    pub(crate) restarts: BTreeSet<String>,
}

impl Inventory {
    /// A copy of the node's entry. For a node without an entry, everything counts as missing.
    pub fn node(&self, name: &NodeName) -> ObservedNode {
        self.nodes.get(name).cloned().unwrap_or_default()
    }

    /// Whether the node's VM is known to run.
    pub(super) fn is_running(&self, name: &NodeName) -> bool {
        self.nodes.get(name).is_some_and(|node| node.domain == Some(DomainState::Running))
    }

    /// The node's entry, which is created if it is missing.
    fn node_mut(&mut self, name: &NodeName) -> &mut ObservedNode {
        self.nodes.entry(name.clone()).or_default()
    }

    /// Whether the node's host is unreachable.
    pub(crate) fn is_unknown(&self, name: &NodeName) -> bool {
        self.nodes.get(name).is_some_and(|node| node.domain == Some(DomainState::Unknown))
    }

    /// The part of the state that libvirt shows.
    pub(crate) fn of_host(plan: &Plan, seen: &ObservedHost) -> Inventory {
        let own_pool = active_pool(seen, &plan.storage.pool);
        let image_pool = active_pool(seen, &plan.storage.image_pool);
        let volumes = volume_names(own_pool);
        Inventory {
            network_active: seen.networks.iter().any(|network| network.name == plan.network.name && network.active),
            pools_active: own_pool.is_some() && image_pool.is_some(),
            image_volumes: volume_names(image_pool),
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

fn active_pool<'a>(seen: &'a ObservedHost, name: &str) -> Option<&'a ObservedPool> {
    seen.pools.iter().find(|pool| pool.name == name && pool.active)
}

fn volume_names(pool: Option<&ObservedPool>) -> BTreeSet<String> {
    pool.iter().flat_map(|pool| &pool.volumes).map(|volume| volume.name.clone()).collect()
}

/// Queries libvirt, then every running node and the API, with short timeouts.
pub(crate) async fn observe(plan: &Plan, world: &World) -> Result<Inventory, HostError> {
    let mut inventory = observe_vms(plan, world).await?;
    observe_images(plan, world, &mut inventory).await;
    if plan.nodes.iter().any(|node| inventory.is_running(&node.name)) {
        observe_control_plane(plan, world, &mut inventory).await;
        if inventory.vip_ready {
            observe_api_objects(plan, world, &mut inventory).await;
        }
    }
    Ok(inventory)
}

/// Asks only libvirt and the nodes' operating systems, which answer quickly even if Kubernetes is broken.
pub(crate) async fn observe_vms(plan: &Plan, world: &World) -> Result<Inventory, HostError> {
    let host = world.host.clone();
    let seen = blocking(move || host.observe()).await?;
    let mut inventory = Inventory::of_host(plan, &seen);
    observe_guests(plan, world, &mut inventory).await;
    Ok(inventory)
}

/// What a node has answered over SSH.
struct Inspection {
    /// The output for [`read_inspection`].
    output: String,
    is_clock_off: bool,
}

/// Asks a node about its boot, its units and its clock. Returns `None` if it does not answer.
async fn inspect(plan: &Plan, node: &NodePlan, world: &World) -> Option<Inspection> {
    let script = format!("{INSPECT}\nsystemctl is-active {} | paste -sd' '\n{RESULT}\n", node.units.join(" "));
    let output = world.guest.run(&node.name, Cmd::script(script, QUERY_TIMEOUT)).await.ok()?.stdout_text();
    let clock = clock::read(&*world.guest, &node.name, &*world.clock, QUERY_TIMEOUT).await.ok().and_then(Result::ok);
    let is_clock_off = clock.is_some_and(|clock| thresholds::clock(&clock, plan.resolved.dilation) != Severity::Pass);
    Some(Inspection { output, is_clock_off })
}

/// Records the boot, units, clock and packages of each running node.
async fn observe_guests(plan: &Plan, world: &World, inventory: &mut Inventory) {
    let running: Vec<&NodePlan> = plan.nodes.iter().filter(|node| inventory.is_running(&node.name)).collect();
    let inspections = join_all(running.iter().map(|node| inspect(plan, node, world))).await;
    let wanted = &plan.spec.settings.debian;
    for (node, inspection) in running.into_iter().zip(inspections) {
        let Some(inspection) = inspection else { continue };
        let entry = inventory.node_mut(&node.name);
        entry.clock_off = inspection.is_clock_off;
        read_inspection(&inspection.output, &node.units, entry);
        entry.has_packages = wanted.is_empty() || debian::is_installed(wanted, &*world.guest, &node.name, QUERY_TIMEOUT).await;
    }
}

/// Records which container images each node with a kubelet lacks. A node that does not answer lacks all of them.
async fn observe_images(plan: &Plan, world: &World, inventory: &mut Inventory) {
    let queries = plan.kubelets().map(|worker| {
        let answers = inventory.node(&worker.name).ssh;
        async move {
            if answers {
                missing_on(&*world.guest, &worker.name, &world.images, QUERY_TIMEOUT).await
            } else {
                world.images.iter().map(|archive| archive.file.clone()).collect()
            }
        }
    });
    let answers = join_all(queries).await;
    for (worker, missing) in plan.kubelets().zip(answers) {
        inventory.node_mut(&worker.name).missing_images = missing;
    }
}

/// Records which API servers are ready, whether the virtual IP works, and whether leaders are elected.
async fn observe_control_plane(plan: &Plan, world: &World, inventory: &mut Inventory) {
    let servers: Vec<&NodePlan> = plan.control_planes().filter(|node| inventory.is_running(&node.name)).collect();
    let answers = join_all(servers.iter().map(|node| world.api.ready(node.ip))).await;
    for (node, answer) in servers.into_iter().zip(answers) {
        inventory.node_mut(&node.name).apiserver_ready = answer.is_ok();
    }
    inventory.vip_ready = world.api.ready(plan.network.vip).await.is_ok();
    inventory.leaders_elected = inventory.vip_ready && world.api.leaders_elected().await.is_ok();
}

/// Records what the API knows about the leaving node, the add-ons and the nodes with a kubelet.
async fn observe_api_objects(plan: &Plan, world: &World, inventory: &mut Inventory) {
    if let (Some(node), Some(leaving)) = (&plan.leaving, &mut inventory.leaving)
        && leaving.registered
    {
        leaving.registered = world.api.registered(&node.name).await.unwrap_or(true);
    }
    if plan.addons.is_empty() {
        return;
    }
    // The requests run in parallel: just after an etcd member has lost power, any of them can stall.
    let (workloads, addons_applied, workers) = tokio::join!(
        world.api.workloads_ready(plan),
        world.api.addons_present(plan),
        join_all(plan.kubelets().map(|node| join(world.api.node_ready(&node.name), world.api.is_labelled(plan, node)))),
    );
    inventory.workloads_ready = addons_applied && workloads.is_ok();
    inventory.addons_applied = addons_applied;
    for (node, (ready, labelled)) in plan.kubelets().zip(workers) {
        let entry = inventory.node_mut(&node.name);
        entry.ready = ready.is_ok();
        entry.labelled = labelled;
    }
}

/// Prints the boot ID, and on a second line whether cloud-init has finished.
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

/// Parses the four lines of an inspection: the boot ID, the state of cloud-init, the states of `units`, and cloud-init's report.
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
