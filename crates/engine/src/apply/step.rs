//! Computes the steps that take a cluster from its observed state to its plan, with their dependencies.

use crate::apply::action::{Action, ApplyStep, etcd_steps_of_members, is_joining};
use crate::apply::file_rollout::{RESTART_ETCD, required_restarts};
use crate::apply::inventory::Inventory;
use crate::apply::membership_steps;
use ktcw_model::event::Stage;
use ktcw_model::host::DomainState;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::{NodeName, quorum};
use ktcw_model::step::{ClusterStep, NodeStep, StepId};
use std::collections::BTreeSet;

/// The steps from the observed state to the plan. Empty if nothing is missing.
pub fn steps(plan: &Plan, seen: &Inventory) -> Vec<ApplyStep> {
    let mut list = Vec::new();
    host_steps(plan, seen, &mut list);
    for node in &plan.nodes {
        vm_steps(plan, node, seen, &mut list);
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
        _ => has_api || matches!(step.stage, Stage::Network | Stage::Vms),
    });
}

/// The steps that start a single node: its own and those of the host. Without etcd quorum they only boot the VM, because its
/// services could not start.
pub(crate) fn only(plan: &Plan, seen: &Inventory, steps: Vec<ApplyStep>, node: &NodeName) -> Vec<ApplyStep> {
    let running = |name: &NodeName| name == node || seen.node(name).domain == Some(DomainState::Running);
    let has_quorum = plan.controllers().filter(|member| running(&member.name)).count() >= quorum(plan.controllers().count());
    let wanted = |step: &ApplyStep| match &step.node {
        Some(of) => of == node && (has_quorum || matches!(step.stage, Stage::Network | Stage::Vms)),
        None => step.stage == Stage::Network,
    };
    steps.into_iter().filter(wanted).collect()
}

fn host_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let mut add = |id: ClusterStep, action, after: &[ClusterStep]| {
        let after = after.iter().map(|step| StepId::from(*step)).collect();
        list.push(ApplyStep { id: id.into(), stage: Stage::Network, node: None, action, after });
    };
    if !seen.network_active {
        add(ClusterStep::Network, Action::Network, &[]);
    }
    if !seen.pools_active {
        add(ClusterStep::Pools, Action::Pools, &[]);
    }
    let missing = |volume: &String| !seen.image_volumes.contains(volume);
    let storage = &plan.storage;
    if missing(&storage.base_volume) {
        add(ClusterStep::BaseImage, Action::BaseVolume, &[ClusterStep::Pools]);
    }
    if missing(&storage.kernel_volume) || storage.initrd_volume.as_ref().is_some_and(missing) {
        add(ClusterStep::Kernel, Action::KernelVolumes, &[ClusterStep::Pools]);
    }
}

fn vm_steps(plan: &Plan, node: &NodePlan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let name = &node.name;
    let mut add = |step: NodeStep, action, stage, after: Vec<StepId>| {
        list.push(ApplyStep { id: step.of(name), stage, node: Some(name.clone()), action, after });
    };
    let observed = seen.node(name);
    if node.domain.disks.iter().any(|disk| !seen.volumes.contains(&disk.volume)) {
        add(NodeStep::Disks, Action::Disks, Stage::Network, vec![ClusterStep::Pools.into(), ClusterStep::BaseImage.into()]);
    } else if matches!(observed.domain, Some(DomainState::ShutOff | DomainState::Crashed)) {
        // Write the seed again: a crash during an update may have truncated it, and the node would boot without keys.
        add(NodeStep::Seed, Action::Seed, Stage::Network, vec![ClusterStep::Pools.into()]);
    }
    if observed.domain.is_none() {
        let after = vec![ClusterStep::Network.into(), ClusterStep::Kernel.into(), NodeStep::Disks.of(name)];
        add(NodeStep::Define, Action::Define, Stage::Vms, after);
    }
    if observed.domain != Some(DomainState::Running) {
        let after = vec![
            ClusterStep::Network.into(),
            ClusterStep::Kernel.into(),
            NodeStep::Disks.of(name),
            NodeStep::Seed.of(name),
            NodeStep::Define.of(name),
        ];
        add(NodeStep::Start, Action::Start, Stage::Vms, after);
    }
    if !observed.ssh {
        add(NodeStep::Ssh, Action::AwaitSsh, Stage::Vms, vec![NodeStep::Start.of(name)]);
    }
    if observed.clock_off || node.units.iter().any(|unit| !observed.active_units.contains(unit)) {
        if plan.releases_of(name) != plan.resolved.image.releases() {
            add(NodeStep::Releases, Action::InstallReleases, Stage::Vms, vec![NodeStep::Ssh.of(name)]);
        }
        // All units start after this step.
        add(NodeStep::Clock, Action::SetClock, Stage::Vms, vec![NodeStep::Ssh.of(name), NodeStep::Releases.of(name)]);
    }
    if !observed.booted {
        add(NodeStep::Boot, Action::AwaitBoot, Stage::Vms, vec![NodeStep::Ssh.of(name)]);
    }
    if !plan.spec.settings.debian.is_empty() && !observed.has_packages {
        add(NodeStep::Packages, Action::InstallPackages, Stage::Vms, vec![NodeStep::Boot.of(name), NodeStep::Clock.of(name)]);
    }
}

fn units(
    stage: Stage,
    step: NodeStep,
    node: &NodePlan,
    seen: &Inventory,
    wanted: &[&str],
    after: Vec<StepId>,
    list: &mut Vec<ApplyStep>,
) {
    let observed = seen.node(&node.name);
    let missing = |unit: &&str| node.units.iter().any(|u| u == unit) && !observed.active_units.contains(*unit);
    if wanted.iter().any(missing) {
        let units = wanted.iter().filter(|unit| node.units.iter().any(|u| u == **unit)).map(|&u| u.to_owned()).collect();
        // Reload systemd only once per node, because it takes about a second.
        let starts =
            |step: &ApplyStep| step.node.as_ref() == Some(&node.name) && matches!(step.action, Action::StartUnits { .. });
        let action = Action::StartUnits { units, read: !list.iter().any(starts) };
        list.push(ApplyStep { id: step.of(&node.name), stage, node: Some(node.name.clone()), action, after });
    }
}

/// Starts all existing members in parallel: the first one is not ready until there is quorum, so starting them one by one would
/// block. A joining node follows later as a learner, which does not count for quorum.
fn etcd_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    for node in plan.controllers() {
        let name = &node.name;
        let clock = NodeStep::Clock.of(name);
        // It may have failed because of its arguments. The rollout starts it once it has the corrected ones.
        let observed = seen.node(name);
        let is_restarted =
            observed.restarts.contains(RESTART_ETCD) || required_restarts(node, &observed.stale).contains(RESTART_ETCD);
        if is_restarted && !plan.spec.membership.is_changing() {
            continue;
        }
        if !is_joining(plan, node) {
            units(Stage::Etcd, NodeStep::Etcd, node, seen, &["etcd.service"], vec![clock], list);
            continue;
        }
        let mut add = |step: NodeStep, action, after| {
            list.push(ApplyStep { id: step.of(name), stage: Stage::Etcd, node: Some(name.clone()), action, after });
        };
        add(NodeStep::Learner, Action::AddMember, [etcd_steps_of_members(plan), vec![clock, NodeStep::Ssh.of(name)]].concat());
        add(NodeStep::Promote, Action::PromoteMember, vec![NodeStep::Learner.of(name), NodeStep::Etcd.of(name)]);
        units(Stage::Etcd, NodeStep::Etcd, node, seen, &["etcd.service"], vec![NodeStep::Learner.of(name)], list);
    }
}

/// The node whose API server must be ready before that of `node` starts.
fn predecessor<'a>(plan: &Plan, seen: &Inventory, existing: &[&'a NodePlan], node: &NodePlan) -> Option<&'a NodeName> {
    existing.iter().position(|other| other.name == node.name).filter(|&at| at >= 2)?;
    // Workers need only one API server, so it gets one of the host's CPUs first. A second one uses the other CPU of a small host.
    // During a repair, no node waits for one that may be broken.
    let all_are_starting = existing.iter().all(|other| !seen.node(&other.name).ssh);
    (all_are_starting && plan.spec.workers > 0).then(|| &existing[0].name)
}

fn control_plane_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let members = etcd_steps_of_members(plan);
    // Existing nodes never wait for a joining one.
    let existing: Vec<&NodePlan> = plan.control_planes().filter(|node| !is_joining(plan, node)).collect();
    for node in plan.control_planes() {
        let name = &node.name;
        let observed = seen.node(name);
        let etcd = if is_joining(plan, node) { vec![NodeStep::Promote.of(name)] } else { members.clone() };
        let mut after = etcd.clone();
        if let Some(before) = predecessor(plan, seen, &existing, node) {
            after.extend([NodeStep::ApiserverReady.of(before), NodeStep::ControlPlane.of(before)]);
        }
        // Start keepalived together with the API server, so that the VIP works as soon as the first API server answers. On a
        // joining node it starts later.
        let (apiserver, address) = ("kube-apiserver.service", ["keepalived.service", "ktcw-apiserver-ready.service"]);
        let loops = ["kube-controller-manager.service", "kube-scheduler.service", "kube-proxy.service"];
        let (first, rest) = match is_joining(plan, node) {
            false => ([&[apiserver], &address[..]].concat(), loops.to_vec()),
            true => (vec![apiserver], [&address[..], &loops].concat()),
        };
        units(Stage::ControlPlane, NodeStep::Apiserver, node, seen, &first, after, list);
        if !observed.apiserver_ready {
            list.push(ApplyStep {
                id: NodeStep::ApiserverReady.of(name),
                stage: Stage::ControlPlane,
                node: Some(name.clone()),
                action: Action::AwaitApiserver,
                after: [etcd.clone(), vec![NodeStep::Apiserver.of(name)]].concat(),
            });
        }
        let mut after = vec![NodeStep::ApiserverReady.of(name)];
        if is_joining(plan, node) {
            // Before the others know it as a keepalived peer, two nodes would hold the VIP.
            after.extend(plan.nodes.iter().flat_map(|other| [NodeStep::Files.of(&other.name), NodeStep::Roll.of(&other.name)]));
        }
        units(Stage::ControlPlane, NodeStep::ControlPlane, node, seen, &rest, after, list);
    }
    if !seen.vip_ready {
        // The VIP works with the first API server.
        let after = existing.first().map(|node| NodeStep::ApiserverReady.of(&node.name)).into_iter().collect();
        let (id, action) = (ClusterStep::VirtualAddress.into(), Action::AwaitVip);
        list.push(ApplyStep { id, stage: Stage::ControlPlane, node: None, action, after });
    }
    if !seen.leaders_elected {
        let mut after: Vec<StepId> = existing.iter().map(|node| NodeStep::ControlPlane.of(&node.name)).collect();
        after.push(ClusterStep::VirtualAddress.into());
        let (id, action) = (ClusterStep::Leaders.into(), Action::AwaitLeaders);
        list.push(ApplyStep { id, stage: Stage::ControlPlane, node: None, action, after });
    }
    if !plan.addons.is_empty() && !seen.addons_applied {
        let images = plan.kubelets().map(|worker| NodeStep::Images.of(&worker.name));
        let after = images.chain([ClusterStep::VirtualAddress.into()]).collect();
        list.push(ApplyStep { id: ClusterStep::Addons.into(), stage: Stage::Workers, node: None, action: Action::Addons, after });
    }
}

fn worker_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) {
    let has_pod_network = plan.spec.network.cni.is_built_in();
    let mut ready = vec![ClusterStep::Addons.into()];
    for node in plan.kubelets() {
        let (name, observed) = (&node.name, seen.node(&node.name));
        let own = |steps: &[NodeStep]| -> Vec<StepId> { steps.iter().map(|step| step.of(name)).collect() };
        let with_api = |steps: &[NodeStep]| [own(steps), vec![ClusterStep::VirtualAddress.into()]].concat();
        let step = |id: NodeStep, action, after| ApplyStep {
            id: id.of(name),
            stage: Stage::Workers,
            node: Some(name.clone()),
            action,
            after,
        };

        // containerd needs no API, so it starts in parallel with the control plane. On a controller, the step for etcd reloads systemd,
        // and a rollout may bring containerd's files.
        let after = own(&[NodeStep::Clock, NodeStep::Packages, NodeStep::Etcd, NodeStep::Roll]);
        units(Stage::Workers, NodeStep::Runtime, node, seen, &["containerd.service", "ktcw-pod-egress.service"], after, list);
        // Before the kubelet, whose pods may need them.
        if !observed.missing_images.is_empty() {
            list.push(step(NodeStep::Images, Action::LoadImages, own(&[NodeStep::Ssh, NodeStep::Runtime, NodeStep::Roll])));
        }
        let after = with_api(&[NodeStep::Runtime, NodeStep::Clock, NodeStep::Images, NodeStep::ApiserverReady]);
        units(Stage::Workers, NodeStep::Kubelet, node, seen, &["kubelet.service", "kube-proxy.service"], after, list);

        let awaits_ready = has_pod_network && !observed.ready;
        // A running kubelet does not register its node again if the API has lost it.
        if (awaits_ready || !observed.labelled) && observed.active_units.contains("kubelet.service") {
            list.push(step(NodeStep::Register, Action::Register, with_api(&[])));
        }
        let registered = own(&[NodeStep::Kubelet, NodeStep::Register]);
        if !observed.labelled {
            list.push(step(NodeStep::Labels, Action::LabelNode, registered.clone()));
        }
        if awaits_ready {
            list.push(step(NodeStep::Ready, Action::AwaitNodeReady, registered));
        }
        ready.extend(own(&[NodeStep::Labels, NodeStep::Ready]));
    }
    if has_pod_network && !plan.addons.is_empty() && !seen.workloads_ready {
        let (id, action) = (ClusterStep::Workloads.into(), Action::AwaitWorkloads);
        list.push(ApplyStep { id, stage: Stage::Workers, node: None, action, after: ready });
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
}
