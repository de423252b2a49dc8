//! Computes the steps that take a cluster from its observed state to its plan, with their dependencies.

use crate::apply::action::{Action, ApplyStep, etcd_steps_of_members, is_joining};
use crate::apply::file_rollout::{RESTART_ETCD, required_restarts};
use crate::apply::inventory::{Inventory, ObservedNode};
use crate::apply::membership_steps;
use ktcw_model::event::Stage;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::{NodeName, quorum};
use ktcw_model::step::{ClusterStep, NodeStep, StepId};
use std::collections::BTreeSet;

const ETCD_UNITS: &[&str] = &["etcd.service"];
const APISERVER_UNITS: &[&str] = &["kube-apiserver.service"];
/// The units that move the virtual IP to a node whose API server is ready.
const VIP_UNITS: &[&str] = &["keepalived.service", "ktcw-apiserver-ready.service"];
/// The units of a control plane node that need an API server.
const API_CLIENT_UNITS: &[&str] = &["kube-controller-manager.service", "kube-scheduler.service", "kube-proxy.service"];
const RUNTIME_UNITS: &[&str] = &["containerd.service", "ktcw-pod-egress.service"];
const KUBELET_UNITS: &[&str] = &["kubelet.service", "kube-proxy.service"];

/// Returns the steps from the observed state to the plan. There are none if nothing is missing.
pub fn steps(plan: &Plan, seen: &Inventory) -> Vec<ApplyStep> {
    let mut list = Vec::new();
    host_steps(plan, seen, &mut list);
    for node in &plan.nodes {
        vm_steps(node, seen, &mut list);
        guest_steps(plan, node, seen, &mut list);
    }
    etcd_steps(plan, seen, &mut list);
    control_plane_steps(plan, seen, &mut list);
    worker_steps(plan, seen, &mut list);
    let rolled = membership_steps::roll_steps(plan, seen, &mut list);
    membership_steps::leaving_steps(plan, seen, &rolled, &mut list);
    skip_unreachable_hosts(plan, seen, &mut list);
    // Drop dependencies on steps that are not needed.
    let ids: BTreeSet<StepId> = list.iter().map(|step| step.id.clone()).collect();
    for step in &mut list {
        step.after.retain(|id| ids.contains(id));
    }
    list
}

/// The steps that boot the VMs which do not answer, until they do. They change nothing on the others, not even a clock.
/// They do not wait for the end of a boot, which a unit that cannot start delays for minutes.
pub(crate) fn boot_steps(plan: &Plan, seen: &Inventory) -> Vec<ApplyStep> {
    let mut list = steps(plan, seen);
    list.retain(|step| step.only_boots() && step.node.as_ref().is_none_or(|node| !seen.node(node).ssh));
    list.retain(|step| !matches!(step.action, Action::AwaitBoot | Action::InstallPackages));
    list
}

/// A VM on an unreachable host may still be running, so it is neither created nor waited for. Without a quorum of etcd members on the
/// other hosts, their VMs only boot.
fn skip_unreachable_hosts(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    if !plan.nodes.iter().any(|node| seen.is_unknown(&node.name)) {
        return;
    }
    let known_members = plan.controllers().filter(|node| !seen.is_unknown(&node.name)).count();
    let has_api =
        known_members >= quorum(plan.controllers().count()) && plan.control_planes().any(|node| !seen.is_unknown(&node.name));
    list.retain(|step| match &step.node {
        Some(node) if seen.is_unknown(node) => false,
        _ if step.action == Action::AwaitWorkloads => false,
        _ => has_api || step.only_boots(),
    });
}

/// Keeps the steps that start a single node: its own and those of the host. Without etcd quorum they only boot the VM, because
/// its services could not start.
pub(crate) fn only(plan: &Plan, seen: &Inventory, mut steps: Vec<ApplyStep>, node: &NodeName) -> Vec<ApplyStep> {
    let members_up = plan.controllers().filter(|member| member.name == *node || seen.is_running(&member.name)).count();
    let has_quorum = members_up >= quorum(plan.controllers().count());
    steps.retain(|step| match &step.node {
        Some(target) => target == node && (has_quorum || step.only_boots()),
        None => step.stage == Stage::Network,
    });
    steps
}

/// Adds the steps that create what all VMs share: the network, the storage pools and the image volumes.
fn host_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    if !seen.network_active {
        list.push(ApplyStep::for_cluster(ClusterStep::Network, Stage::Network, Action::Network));
    }
    if !seen.pools_active {
        list.push(ApplyStep::for_cluster(ClusterStep::Pools, Stage::Network, Action::Pools));
    }
    let storage = &plan.storage;
    if !seen.image_volumes.contains(&storage.base_volume) {
        list.push(ApplyStep::for_cluster(ClusterStep::BaseImage, Stage::Network, Action::BaseVolume).after([ClusterStep::Pools]));
    }
    let lacks_initrd = storage.initrd_volume.as_ref().is_some_and(|volume| !seen.image_volumes.contains(volume));
    if !seen.image_volumes.contains(&storage.kernel_volume) || lacks_initrd {
        list.push(ApplyStep::for_cluster(ClusterStep::Kernel, Stage::Network, Action::KernelVolumes).after([ClusterStep::Pools]));
    }
}

/// Adds the steps that create a node's disks, and define and start its VM.
fn vm_steps(node: &NodePlan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let name = &node.name;
    let observed = seen.node(name);
    if node.domain.disks.iter().any(|disk| !seen.volumes.contains(&disk.volume)) {
        let disks = ApplyStep::for_node(NodeStep::Disks, name, Stage::Network, Action::Disks);
        list.push(disks.after([ClusterStep::Pools, ClusterStep::BaseImage]));
    } else if matches!(observed.domain, Some(DomainState::ShutOff | DomainState::Crashed)) {
        // Write the seed again: a crash during an update may have truncated it, and the node would boot without keys.
        list.push(ApplyStep::for_node(NodeStep::Seed, name, Stage::Network, Action::Seed).after([ClusterStep::Pools]));
    }
    let on_host = [ClusterStep::Network, ClusterStep::Kernel];
    if observed.domain.is_none() {
        let define = ApplyStep::for_node(NodeStep::Define, name, Stage::Vms, Action::Define);
        list.push(define.after(on_host).after([NodeStep::Disks.of(name)]));
    }
    if observed.domain != Some(DomainState::Running) {
        let start = ApplyStep::for_node(NodeStep::Start, name, Stage::Vms, Action::Start);
        list.push(start.after(on_host).after(ids(name, &[NodeStep::Disks, NodeStep::Seed, NodeStep::Define])));
    }
}

/// Adds the steps that wait for a node's boot, and prepare it for its services: versions, clock and packages.
fn guest_steps(plan: &Plan, node: &NodePlan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let name = &node.name;
    let observed = seen.node(name);
    let mut add =
        |step, action, after: &[NodeStep]| list.push(ApplyStep::for_node(step, name, Stage::Vms, action).after(ids(name, after)));
    if !observed.ssh {
        add(NodeStep::Ssh, Action::AwaitSsh, &[NodeStep::Start]);
    }
    if observed.clock_off || node.units.iter().any(|unit| !observed.active_units.contains(unit)) {
        if plan.releases_of(name) != plan.resolved.image.releases() {
            add(NodeStep::Releases, Action::InstallReleases, &[NodeStep::Ssh]);
        }
        // All units start after this step.
        add(NodeStep::Clock, Action::SetClock, &[NodeStep::Ssh, NodeStep::Releases]);
    }
    if !observed.booted {
        add(NodeStep::Boot, Action::AwaitBoot, &[NodeStep::Ssh]);
    }
    if !plan.spec.settings.debian.is_empty() && !observed.has_packages {
        add(NodeStep::Packages, Action::InstallPackages, &[NodeStep::Boot, NodeStep::Clock]);
    }
}

/// The IDs of several steps of one node.
fn ids(node: &NodeName, steps: &[NodeStep]) -> Vec<StepId> {
    steps.iter().map(|step| step.of(node)).collect()
}

/// Units that one step starts together.
struct UnitGroup<'a> {
    stage: Stage,
    step: NodeStep,
    units: &'a [&'a str],
    after: Vec<StepId>,
}

/// Adds a step that starts those of the group's units that the node has, unless all of them are active.
fn start_units(node: &NodePlan, seen: &Inventory, group: UnitGroup<'_>, list: &mut Vec<ApplyStep>) {
    let observed = seen.node(&node.name);
    let units: Vec<String> = group.units.iter().map(ToString::to_string).filter(|unit| node.units.contains(unit)).collect();
    if units.iter().all(|unit| observed.active_units.contains(unit)) {
        return;
    }
    // Reload systemd only once per node, because it takes about a second.
    let is_reloaded =
        list.iter().any(|step| step.node.as_ref() == Some(&node.name) && matches!(step.action, Action::StartUnits { .. }));
    let action = Action::StartUnits { units, read: !is_reloaded };
    list.push(ApplyStep::for_node(group.step, &node.name, group.stage, action).after(group.after));
}

/// Starts all existing members in parallel: the first one is not ready until there is quorum, so starting them one by one would
/// block. A joining node follows later as a learner, which does not count for quorum.
fn etcd_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    for node in plan.controllers() {
        let name = &node.name;
        // The member may have failed because of its arguments. The rollout starts it once it has the corrected ones.
        if needs_etcd_restart(node, &seen.node(name)) && !plan.spec.membership.is_changing() {
            continue;
        }
        let after = if is_joining(plan, node) {
            let learner = ApplyStep::for_node(NodeStep::Learner, name, Stage::Etcd, Action::AddMember);
            list.push(learner.after(etcd_steps_of_members(plan)).after(ids(name, &[NodeStep::Clock, NodeStep::Ssh])));
            let promote = ApplyStep::for_node(NodeStep::Promote, name, Stage::Etcd, Action::PromoteMember);
            list.push(promote.after(ids(name, &[NodeStep::Learner, NodeStep::Etcd])));
            vec![NodeStep::Learner.of(name)]
        } else {
            vec![NodeStep::Clock.of(name)]
        };
        start_units(node, seen, UnitGroup { stage: Stage::Etcd, step: NodeStep::Etcd, units: ETCD_UNITS, after }, list);
    }
}

/// Whether an earlier or a coming change of the node's files requires a restart of its etcd member.
fn needs_etcd_restart(node: &NodePlan, observed: &ObservedNode) -> bool {
    observed.restarts.contains(RESTART_ETCD) || required_restarts(node, &observed.stale).contains(RESTART_ETCD)
}

/// The node whose API server must be ready before that of `node` starts.
fn predecessor<'a>(plan: &Plan, seen: &Inventory, existing: &[&'a NodePlan], node: &NodePlan) -> Option<&'a NodeName> {
    existing.iter().position(|other| other.name == node.name).filter(|&index| index >= 2)?;
    // Workers need only one API server, so it gets one of the host's CPUs first. A second one uses the other CPU of a small host.
    // During a repair, no node waits for one that may be broken.
    let all_are_starting = existing.iter().all(|other| !seen.node(&other.name).ssh);
    (all_are_starting && plan.spec.workers > 0).then(|| &existing[0].name)
}

/// Adds the steps that start each control plane, wait for the virtual IP and the leaders, and apply the add-ons.
fn control_plane_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    // Existing nodes never wait for a joining one.
    let existing: Vec<&NodePlan> = plan.control_planes().filter(|node| !is_joining(plan, node)).collect();
    for node in plan.control_planes() {
        control_plane_node_steps(plan, node, predecessor(plan, seen, &existing, node), seen, list);
    }
    if !seen.vip_ready {
        // The VIP works with the first API server.
        let first_apiserver = existing.first().map(|node| NodeStep::ApiserverReady.of(&node.name));
        list.push(
            ApplyStep::for_cluster(ClusterStep::VirtualAddress, Stage::ControlPlane, Action::AwaitVip).after(first_apiserver),
        );
    }
    if !seen.leaders_elected {
        let candidates = existing.iter().map(|node| NodeStep::ControlPlane.of(&node.name));
        let leaders = ApplyStep::for_cluster(ClusterStep::Leaders, Stage::ControlPlane, Action::AwaitLeaders);
        list.push(leaders.after(candidates).after([ClusterStep::VirtualAddress]));
    }
    if !plan.addons.is_empty() && !seen.addons_applied {
        let images = plan.kubelets().map(|worker| NodeStep::Images.of(&worker.name));
        let addons = ApplyStep::for_cluster(ClusterStep::Addons, Stage::Workers, Action::Addons);
        list.push(addons.after(images).after([ClusterStep::VirtualAddress]));
    }
}

/// Adds the steps that start a node's API server, wait until it is ready, and then start its clients. The API server starts after
/// etcd, and after the control plane of the node `predecessor`.
/// A predecessor only spares the host's CPUs while all control planes boot. Without one, the node waits only for etcd.
fn control_plane_node_steps(
    plan: &Plan,
    node: &NodePlan,
    predecessor: Option<&NodeName>,
    seen: &Inventory,
    list: &mut Vec<ApplyStep>,
) {
    let name = &node.name;
    let stage = Stage::ControlPlane;
    let is_joining = is_joining(plan, node);
    let etcd = if is_joining { vec![NodeStep::Promote.of(name)] } else { etcd_steps_of_members(plan) };
    // Start keepalived together with the API server, so that the VIP works as soon as the first API server answers. On a
    // joining node it starts later.
    let first_units = if is_joining { APISERVER_UNITS.to_vec() } else { [APISERVER_UNITS, VIP_UNITS].concat() };
    let later_units = if is_joining { [VIP_UNITS, API_CLIENT_UNITS].concat() } else { API_CLIENT_UNITS.to_vec() };

    let mut after = etcd.clone();
    if let Some(predecessor) = predecessor {
        after.extend(ids(predecessor, &[NodeStep::ApiserverReady, NodeStep::ControlPlane]));
    }
    start_units(node, seen, UnitGroup { stage, step: NodeStep::Apiserver, units: &first_units, after }, list);

    if !seen.node(name).apiserver_ready {
        let ready = ApplyStep::for_node(NodeStep::ApiserverReady, name, stage, Action::AwaitApiserver);
        list.push(ready.after(etcd).after([NodeStep::Apiserver.of(name)]));
    }

    let mut after = vec![NodeStep::ApiserverReady.of(name)];
    if is_joining {
        // Before the others know it as a keepalived peer, two nodes would hold the VIP.
        after.extend(plan.nodes.iter().flat_map(|other| ids(&other.name, &[NodeStep::Files, NodeStep::Roll])));
    }
    start_units(node, seen, UnitGroup { stage, step: NodeStep::ControlPlane, units: &later_units, after }, list);
}

/// Adds the steps that turn each node with a kubelet into a Kubernetes node, and then wait for the pods of the add-ons.
fn worker_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    for node in plan.kubelets() {
        kubelet_steps(node, seen, list);
        registration_steps(plan, node, seen, list);
    }
    if plan.spec.network.cni.is_built_in() && !plan.addons.is_empty() && !seen.workloads_ready {
        let nodes_ready = plan.kubelets().flat_map(|node| ids(&node.name, &[NodeStep::Labels, NodeStep::Ready]));
        let workloads = ApplyStep::for_cluster(ClusterStep::Workloads, Stage::Workers, Action::AwaitWorkloads);
        list.push(workloads.after([ClusterStep::Addons]).after(nodes_ready));
    }
}

/// Adds the steps that start containerd on a node, load its container images, and start its kubelet.
fn kubelet_steps(node: &NodePlan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let name = &node.name;
    let stage = Stage::Workers;
    // containerd needs no API, so it starts in parallel with the control plane. On a controller, the step for etcd reloads
    // systemd,
    // and a rollout may bring containerd's files.
    let after = ids(name, &[NodeStep::Clock, NodeStep::Packages, NodeStep::Etcd, NodeStep::Roll]);
    start_units(node, seen, UnitGroup { stage, step: NodeStep::Runtime, units: RUNTIME_UNITS, after }, list);

    // The images come before the kubelet, whose pods may need them.
    if !seen.node(name).missing_images.is_empty() {
        let images = ApplyStep::for_node(NodeStep::Images, name, stage, Action::LoadImages);
        list.push(images.after(ids(name, &[NodeStep::Ssh, NodeStep::Runtime, NodeStep::Roll])));
    }

    let mut after = ids(name, &[NodeStep::Runtime, NodeStep::Clock, NodeStep::Images, NodeStep::ApiserverReady]);
    after.push(ClusterStep::VirtualAddress.into());
    start_units(node, seen, UnitGroup { stage, step: NodeStep::Kubelet, units: KUBELET_UNITS, after }, list);
}

/// Adds the steps that register a node in the API, label it, and wait until it is Ready. Without the built-in pod network, it
/// cannot become Ready yet.
fn registration_steps(plan: &Plan, node: &NodePlan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let name = &node.name;
    let observed = seen.node(name);
    let awaits_ready = plan.spec.network.cni.is_built_in() && !observed.ready;
    // A running kubelet does not register its node again if the API has lost it.
    if (awaits_ready || !observed.labelled) && observed.active_units.contains("kubelet.service") {
        list.push(
            ApplyStep::for_node(NodeStep::Register, name, Stage::Workers, Action::Register).after([ClusterStep::VirtualAddress]),
        );
    }
    let registered = ids(name, &[NodeStep::Kubelet, NodeStep::Register]);
    if !observed.labelled {
        list.push(ApplyStep::for_node(NodeStep::Labels, name, Stage::Workers, Action::LabelNode).after(registered.clone()));
    }
    if awaits_ready {
        list.push(ApplyStep::for_node(NodeStep::Ready, name, Stage::Workers, Action::AwaitNodeReady).after(registered));
    }
}

#[cfg(test)]
pub(super) use tests::applied;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::inventory::ObservedNode;
    use ktcw_model::plan::Accel;
    use ktcw_model::plan::samples::{self, kvm};

    /// The state that `observe` returns after a complete run.
    pub(crate) fn applied(plan: &Plan) -> Inventory {
        let storage = &plan.storage;
        Inventory {
            network_active: true,
            pools_active: true,
            image_volumes: [Some(&storage.base_volume), Some(&storage.kernel_volume), storage.initrd_volume.as_ref()]
                .into_iter()
                .flatten()
                .cloned()
                .collect(),
            volumes: plan.nodes.iter().flat_map(|n| &n.domain.disks).map(|d| d.volume.clone()).collect(),
            nodes: plan
                .nodes
                .iter()
                .map(|node| {
                    let observed = ObservedNode {
                        domain: Some(DomainState::Running),
                        ssh: true,
                        booted: true,
                        clock_off: false,
                        boot_id: Some("x".into()),
                        active_units: node.units.iter().cloned().collect(),
                        apiserver_ready: node.control_plane,
                        ready: node.has_kubelet(),
                        labelled: node.has_kubelet(),
                        ..ObservedNode::default()
                    };
                    (node.name.clone(), observed)
                })
                .collect(),
            vip_ready: true,
            leaders_elected: true,
            addons_applied: true,
            workloads_ready: true,
            leaving: None,
        }
    }

    #[test]
    fn an_applied_plan_needs_no_steps() {
        for (etcd, workers) in [(1, 0), (3, 2), (5, 3)] {
            let plan = samples::plan("ktcw", etcd, workers, kvm());
            assert_eq!(steps(&plan, &applied(&plan)), []);
        }
    }

    #[test]
    fn a_node_on_an_unreachable_host_gets_no_step() {
        let plan = ktcw_model::plan::plan(&samples::spread(3, 3, &["a", "b", "c"]), &samples::resolved(kvm()));
        let steps_without = |hosts: &[&str]| {
            let is_unknown = |node: &&NodePlan| hosts.iter().any(|host| node.domain.host == Some(samples::host(host)));
            let unknown = ObservedNode { domain: Some(DomainState::Unknown), ..ObservedNode::default() };
            let nodes = plan.nodes.iter().filter(is_unknown).map(|node| (node.name.clone(), unknown.clone())).collect();
            let seen = Inventory { nodes, ..Inventory::default() };
            let list = steps(&plan, &seen);
            assert!(list.iter().filter_map(|step| step.node.as_ref()).all(|node| !seen.is_unknown(node)), "{list:?}");
            list.iter().map(|step| step.stage).max()
        };
        assert_eq!(steps_without(&["b"]), Some(Stage::Workers));
        assert_eq!(steps_without(&["a", "b"]), Some(Stage::Vms), "etcd has no quorum");
    }

    #[test]
    fn steps_of_a_new_cluster_have_unique_ids_and_no_dependency_cycle() {
        for accel in [kvm(), Accel::Tcg] {
            let plan = samples::plan("ktcw", 3, 2, accel);
            let list = steps(&plan, &Inventory::default());
            let mut done: Vec<&StepId> = Vec::new();
            let mut left: Vec<&ApplyStep> = list.iter().collect();
            while !left.is_empty() {
                let (ready, later): (Vec<&ApplyStep>, Vec<&ApplyStep>) =
                    left.iter().partition(|s| s.after.iter().all(|a| done.contains(&a) || !list.iter().any(|s| &s.id == a)));
                assert!(!ready.is_empty(), "a cycle among {:?}", later.iter().map(|s| &s.id).collect::<Vec<_>>());
                done.extend(ready.iter().map(|s| &s.id));
                left = later;
            }
            done.sort_unstable();
            let count = done.len();
            done.dedup();
            assert_eq!(done.len(), count);
        }
    }

    #[test]
    fn only_two_api_servers_start_at_first_if_workers_wait_for_them() {
        let awaited = |accel, workers| -> Vec<Option<u32>> {
            let list = steps(&samples::plan("ktcw", 5, workers, accel), &Inventory::default());
            let of = |node: u32| {
                let step =
                    list.iter().find(|step| step.id.to_string() == format!("apiserver controller-{node}")).expect("planned");
                (0..5).find(|before| step.after.iter().any(|id| id.to_string() == format!("apiserver ready controller-{before}")))
            };
            (0..5).map(of).collect()
        };
        assert_eq!(awaited(kvm(), 0), [None; 5]);
        assert_eq!(awaited(kvm(), 2), [None, None, Some(0), Some(0), Some(0)]);
    }

    #[test]
    fn emulated_clusters_have_the_same_steps() {
        let of = |accel| steps(&samples::plan("ktcw", 3, 2, accel), &Inventory::default());
        assert_eq!(of(Accel::Tcg), of(kvm()));
    }

    #[test]
    fn a_stopped_unit_needs_only_the_steps_that_start_it() {
        let plan = samples::plan("ktcw", 3, 2, kvm());
        let mut seen = applied(&plan);
        let worker = seen.nodes.get_mut(&NodeName::worker(1)).expect("there");
        worker.active_units.remove("kubelet.service");
        let ids: Vec<String> = steps(&plan, &seen).into_iter().map(|s| s.id.to_string()).collect();
        assert_eq!(ids, ["clock worker-1", "kubelet worker-1"]);
    }

    #[test]
    fn a_running_kubelet_with_an_unready_node_gets_a_register_step() {
        let plan = samples::plan("ktcw", 3, 2, kvm());
        let mut seen = applied(&plan);
        seen.nodes.get_mut(&NodeName::worker(1)).expect("there").ready = false;
        let list = steps(&plan, &seen);
        assert_eq!(list.iter().map(|s| s.id.to_string()).collect::<Vec<_>>(), ["register worker-1", "ready worker-1"]);
        assert!(list[1].after.contains(&list[0].id));
    }

    #[test]
    fn a_vm_that_is_off_is_started_and_keeps_its_disks() {
        let plan = samples::plan("ktcw", 3, 2, kvm());
        let mut seen = applied(&plan);
        let off = ObservedNode { domain: Some(DomainState::ShutOff), ..ObservedNode::default() };
        seen.nodes.insert(NodeName::controller(2), off);
        let ids: Vec<String> = steps(&plan, &seen).into_iter().map(|s| s.id.to_string()).collect();
        let expected = ["seed", "start", "ssh", "clock", "boot", "etcd", "apiserver", "apiserver ready", "control plane"];
        assert_eq!(ids, expected.map(|verb| format!("{verb} controller-2")));
    }

    #[test]
    fn starting_one_node_starts_its_services_only_if_there_is_quorum() {
        let plan = samples::plan("ktcw", 3, 2, kvm());
        let off = || ObservedNode { domain: Some(DomainState::ShutOff), ..ObservedNode::default() };
        let ids = |seen: &Inventory, node: NodeName| -> Vec<String> {
            only(&plan, seen, steps(&plan, seen), &node).into_iter().map(|step| step.id.to_string()).collect()
        };
        let mut seen = applied(&plan);
        seen.nodes.insert(NodeName::controller(2), off());
        seen.nodes.insert(NodeName::worker(0), off());
        let started = ids(&seen, NodeName::controller(2));
        assert!(
            started.contains(&"etcd controller-2".to_owned()) && !started.iter().any(|id| id.ends_with("worker-0")),
            "{started:?}"
        );
        seen.network_active = false;
        seen.nodes.insert(NodeName::controller(1), off());
        seen.nodes.insert(NodeName::controller(0), off());
        let alone =
            ["network", "seed controller-2", "start controller-2", "ssh controller-2", "clock controller-2", "boot controller-2"];
        assert_eq!(ids(&seen, NodeName::controller(2)), alone);
    }

    #[test]
    fn in_a_lab_only_the_vms_that_are_off_get_steps_and_none_waits_for_a_service() {
        let plan = samples::plan("ktcw", 3, 0, Accel::Tcg);
        let mut seen = applied(&plan);
        let broken = seen.nodes.get_mut(&NodeName::controller(0)).expect("there");
        broken.active_units.clear();
        broken.clock_off = true;
        assert!(!steps(&plan, &seen).is_empty() && boot_steps(&plan, &seen).is_empty());
        seen.nodes
            .insert(NodeName::controller(1), ObservedNode { domain: Some(DomainState::ShutOff), ..ObservedNode::default() });
        let ids: Vec<String> = boot_steps(&plan, &seen).iter().map(|step| step.id.to_string()).collect();
        assert_eq!(ids, ["seed controller-1", "start controller-1", "ssh controller-1", "clock controller-1"]);
    }
}
