//! Steps that change a running cluster: update files node by node, remove a node, update seeds.

use crate::apply::action::{Action, ApplyStep, etcd_steps_of_members};
use crate::apply::file_rollout;
use crate::apply::inventory::Inventory;
use ktcw_adapters::kube::Pods;
use ktcw_model::event::Stage;
use ktcw_model::host::{DomainState, ObservedHost};
use ktcw_model::plan::{DiskKind, Plan};
use ktcw_model::spec::{NodeName, Role};
use ktcw_model::step::{ClusterStep, NodeStep, StepId};

/// Updates files and restarts services node by node, controllers first. A joining member is promoted before the files of the
/// other nodes change, and a leaving one is removed afterwards. Returns the last steps, for others to depend on.
///
/// If an API server is not ready, its certificate may have expired, and waiting for it would never end. New certificates then go
/// to all nodes at once, before anything else. Old and new certificates work together, because the CA stays the same. The same
/// goes for etcd's settings if no member runs, because a single corrected member would have no quorum.
pub(super) fn roll_steps(plan: &Plan, seen: &Inventory, list: &mut Vec<ApplyStep>) -> Vec<StepId> {
    let all_serve = seen.vip_ready && plan.control_planes().all(|node| seen.node(&node.name).apiserver_ready);
    let is_repair = !plan.spec.membership.is_changing() && !all_serve;
    let files_first = is_repair && needs_files_at_once(plan, seen);
    // The steps form a chain. `previous` is its end so far.
    let mut previous = if files_first {
        let stale = plan.nodes.iter().filter(|node| !seen.node(&node.name).stale.is_empty());
        stale.map(|node| NodeStep::Files.of(&node.name)).collect()
    } else if is_repair {
        // An API server may need these files, and the others must not get them before it works with them.
        Vec::new()
    } else {
        control_plane_ready(plan)
    };
    // A blocked drain cancels the removal, so nothing may change before it.
    previous.extend(plan.leaving.iter().filter(|node| node.control_plane).map(|node| NodeStep::Drain.of(&node.name)));
    // Stop keepalived on the leaving node first: once the others drop it as a peer, two nodes would hold the VIP.
    if let (Some(node), Some(observed)) = (&plan.leaving, &seen.leaving)
        && node.control_plane
        && observed.domain == Some(DomainState::Running)
    {
        let hand_over = ApplyStep::for_node(NodeStep::Address, &node.name, Stage::ControlPlane, Action::HandOver);
        list.push(chain(hand_over, &mut previous));
    }
    for node in &plan.nodes {
        let name = &node.name;
        let observed = seen.node(name);
        let stage = if node.role == Role::Worker { Stage::Workers } else { Stage::ControlPlane };
        let mut restarts = file_rollout::required_restarts(node, &observed.stale);
        restarts.extend(observed.restarts);
        let restarts: Vec<String> = restarts.into_iter().collect();
        if !observed.stale.is_empty() {
            let action = Action::PutFiles { paths: observed.stale.into_iter().collect(), restarts: restarts.clone() };
            let put_files = ApplyStep::for_node(NodeStep::Files, name, stage, action);
            list.push(if files_first { put_files.after([NodeStep::Ssh.of(name)]) } else { chain(put_files, &mut previous) });
        }
        if !restarts.is_empty() {
            list.push(chain(ApplyStep::for_node(NodeStep::Roll, name, stage, Action::Roll { restarts }), &mut previous));
        }
    }
    previous
}

/// Makes `step` depend on the steps in `previous`, and puts it in their place for the next step.
fn chain(step: ApplyStep, previous: &mut Vec<StepId>) -> ApplyStep {
    let dependencies = std::mem::replace(previous, vec![step.id.clone()]);
    step.after(dependencies)
}

/// Whether a broken control plane may recover only after all nodes have their new files. That is so for new credentials, and for
/// new settings of etcd while no member runs.
fn needs_files_at_once(plan: &Plan, seen: &Inventory) -> bool {
    let etcd_runs = plan.controllers().any(|node| seen.node(&node.name).active_units.contains("etcd.service"));
    plan.nodes.iter().any(|node| {
        let stale = seen.node(&node.name).stale;
        let changes_etcd = file_rollout::required_restarts(node, &stale).contains(file_rollout::RESTART_ETCD);
        stale.iter().any(|path| is_credential(path)) || (!etcd_runs && changes_etcd)
    })
}

/// Whether a file has a certificate, a key or a kubeconfig of the cluster.
fn is_credential(path: &str) -> bool {
    path.contains("/pki/") || path.ends_with(".kubeconfig")
}

/// Steps that must be done before files on a running node change.
fn control_plane_ready(plan: &Plan) -> Vec<StepId> {
    let mut after = vec![ClusterStep::VirtualAddress.into(), ClusterStep::Leaders.into()];
    if plan.spec.membership.joining.is_none() {
        after.extend(plan.control_planes().map(|node| NodeStep::ControlPlane.of(&node.name)));
    }
    after.extend(plan.spec.membership.joining.iter().map(|node| NodeStep::Promote.of(node)));
    after
}

/// Whether all etcd disks are missing, for example after an interrupted `down`. `false` if the pool is inactive or a host
/// is unreachable, because the volumes are then unknown.
pub(crate) fn etcd_data_lost(plan: &Plan, seen: &ObservedHost) -> bool {
    if !seen.unreachable.is_empty() {
        return false;
    }
    let Some(pool) = seen.pools.iter().find(|pool| pool.name == plan.storage.pool) else { return true };
    let disks = plan.controllers().flat_map(|node| &node.domain.disks);
    let mut etcd_disks = disks.filter(|disk| matches!(disk.kind, DiskKind::Etcd { .. }));
    pool.active && !etcd_disks.any(|disk| pool.volumes.iter().any(|volume| volume.name == disk.volume))
}

/// Steps that update the seed of every node, so that recreated nodes also get files that were changed on running ones.
pub(crate) fn seed_steps(plan: &Plan) -> Vec<ApplyStep> {
    let nodes = plan.nodes.iter().filter(|node| !plan.spec.is_lost(&node.name));
    nodes.map(|node| ApplyStep::for_node(NodeStep::Seed, &node.name, Stage::Network, Action::Seed)).collect()
}

/// The steps that must run before a membership change or a certificate update, if a node is down: all existing nodes must be up,
/// so that their files can be compared. For a certificate update these are only the steps that boot VMs, because services may
/// need the new certificates. Returns `None` if all nodes are up.
pub(crate) fn steps_before_change(plan: &Plan, seen: &Inventory, steps: &[ApplyStep]) -> Option<Vec<ApplyStep>> {
    let mut staying = plan.nodes.iter().map(|node| &node.name).filter(|node| !joins_or_leaves(plan, node));
    let some_node_is_down = staying.any(|node| !seen.node(node).ssh && !seen.is_unknown(node));
    if !some_node_is_down {
        return None;
    }
    let membership_changes = plan.spec.membership.is_changing();
    let of_staying_nodes = steps.iter().filter(|step| step.node.as_ref().is_none_or(|node| !joins_or_leaves(plan, node)));
    Some(of_staying_nodes.filter(|step| membership_changes || step.only_boots()).cloned().collect())
}

fn joins_or_leaves(plan: &Plan, node: &NodeName) -> bool {
    let membership = &plan.spec.membership;
    membership.joining.as_ref() == Some(node) || membership.leaving.as_ref().is_some_and(|leaving| leaving.node == *node)
}

/// Steps that remove a node: drain it, remove its etcd member, delete the VM, then delete the node object. The object goes
/// last, because a restarted kubelet would register it again. `rolled` is the result of [`roll_steps`].
/// A dependency on a step that is not in the list counts as done.
pub(super) fn leaving_steps(plan: &Plan, seen: &Inventory, rolled: &[StepId], list: &mut Vec<ApplyStep>) {
    let (Some(node), Some(observed), Some(leaving)) = (&plan.leaving, &seen.leaving, &plan.spec.membership.leaving) else {
        return;
    };
    let name = &node.name;
    let mut add =
        |step, action, after: Vec<StepId>| list.push(ApplyStep::for_node(step, name, Stage::Workers, action).after(after));
    if node.has_kubelet() && observed.registered && observed.domain.is_some() {
        // A VM that is off cannot confirm that its pods have ended.
        let awaited = observed.domain == Some(DomainState::Running);
        let mut after = vec![ClusterStep::VirtualAddress.into(), ClusterStep::Leaders.into()];
        // Add-ons that ran on a failed worker become ready only after it is gone.
        if awaited && !leaving.force && node.role == Role::Worker {
            after.push(ClusterStep::Workloads.into());
        }
        add(NodeStep::Drain, Action::Drain { awaited, force: leaving.force, pods: Pods::All }, after);
    }
    if node.role == Role::Controller {
        add(
            NodeStep::Leave,
            Action::RemoveMember,
            [etcd_steps_of_members(plan), rolled.to_vec(), vec![NodeStep::Drain.of(name)]].concat(),
        );
    }
    if observed.domain.is_some() || !observed.volumes.is_empty() {
        add(NodeStep::Remove, Action::RemoveVm, vec![NodeStep::Drain.of(name), NodeStep::Leave.of(name)]);
    }
    if node.has_kubelet() && observed.registered {
        add(NodeStep::Unregister, Action::Unregister, vec![NodeStep::Remove.of(name), ClusterStep::VirtualAddress.into()]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::inventory::ObservedLeavingNode;
    use crate::apply::step::applied;
    use crate::apply::steps;
    use ktcw_model::host::{ObservedPool, ObservedVolume};
    use ktcw_model::plan::plan;
    use ktcw_model::plan::samples::{self, kvm};

    /// All direct and indirect dependencies of a step.
    fn before(list: &[ApplyStep], id: &str) -> Vec<String> {
        let mut found: Vec<String> = Vec::new();
        let mut todo = vec![id.to_owned()];
        while let Some(next) = todo.pop() {
            for after in list.iter().filter(|step| step.id.to_string() == next).flat_map(|step| &step.after) {
                if list.iter().any(|step| step.id == *after) && !found.contains(&after.to_string()) {
                    found.push(after.to_string());
                    todo.push(after.to_string());
                }
            }
        }
        found
    }

    fn comes_before(list: &[ApplyStep], first: &str, then: &str) {
        assert!(
            list.iter().any(|step| step.id.to_string() == first),
            "{first} is not in {:?}",
            list.iter().map(|s| &s.id).collect::<Vec<_>>()
        );
        assert!(before(list, then).contains(&first.to_owned()), "{first} before {then}: {:?}", before(list, then));
    }

    /// A running cluster of three controllers that gets a fourth.
    fn joining() -> (Plan, Inventory) {
        let three = samples::plan("ktcw", 3, 1, kvm());
        let mut spec = three.spec.with_one_more(Role::Controller).expect("room");
        spec.membership.joining = Some(NodeName::controller(3));
        let mut seen = applied(&three);
        for node in seen.nodes.values_mut() {
            node.stale.insert("/etc/hosts".to_owned());
        }
        for i in 0..3 {
            let node = seen.nodes.get_mut(&NodeName::controller(i)).expect("there");
            node.stale.insert("/etc/containers/systemd/kube-apiserver.container".to_owned());
            node.stale.insert("/etc/keepalived/keepalived.conf".to_owned());
        }
        (plan(&spec, &three.resolved), seen)
    }

    #[test]
    fn a_joining_controller_is_a_learner_first_and_starts_keepalived_last() {
        let (plan, seen) = joining();
        let list = steps(&plan, &seen);
        comes_before(&list, "learner controller-3", "etcd controller-3");
        comes_before(&list, "etcd controller-3", "promote controller-3");
        comes_before(&list, "promote controller-3", "apiserver controller-3");
        comes_before(&list, "promote controller-3", "files controller-0");
        for pair in [("roll controller-0", "files controller-1"), ("roll controller-1", "files controller-2")] {
            comes_before(&list, pair.0, pair.1);
        }
        comes_before(&list, "roll controller-2", "control plane controller-3");
        comes_before(&list, "roll controller-2", "files worker-0");
        assert!(!list.iter().any(|step| step.id.to_string() == "roll worker-0"), "/etc/hosts needs no restart");
        assert_eq!(steps_before_change(&plan, &seen, &list), None);
    }

    #[test]
    fn existing_nodes_are_started_before_a_node_joins() {
        let (plan, mut seen) = joining();
        seen.nodes.get_mut(&NodeName::controller(1)).expect("there").ssh = false;
        let list = steps(&plan, &seen);
        let first = steps_before_change(&plan, &seen, &list).expect("one is down");
        assert!(first.iter().any(|step| step.id.to_string() == "ssh controller-1"));
        assert!(!first.iter().any(|step| step.id.to_string().ends_with("controller-3")), "{first:?}");
    }

    #[test]
    fn expired_certificates_are_replaced_on_all_nodes_before_any_wait() {
        let plan = samples::plan("ktcw", 3, 1, kvm());
        let mut seen = applied(&plan);
        seen.vip_ready = false;
        seen.leaders_elected = false;
        for node in ["controller-0", "controller-2", "worker-0"] {
            let name = NodeName::parse(node).expect("a name");
            let path = if name.role() == Role::Worker { "kubelet-server.pem" } else { "apiserver.pem" };
            seen.nodes.get_mut(&name).expect("there").stale.insert(format!("/etc/kubernetes/pki/{path}"));
        }
        let list = steps(&plan, &seen);
        assert!(list.iter().any(|step| step.id.to_string() == "virtual address"), "the API is waited for in this run");
        for node in ["controller-0", "controller-2", "worker-0"] {
            assert_eq!(before(&list, &format!("files {node}")), Vec::<String>::new(), "{node}");
            comes_before(&list, &format!("files {node}"), "roll controller-0");
        }
        comes_before(&list, "roll controller-0", "roll controller-2");
        comes_before(&list, "roll controller-2", "roll worker-0");

        seen.nodes.get_mut(&NodeName::controller(1)).expect("there").ssh = false;
        let first = steps_before_change(&plan, &seen, &steps(&plan, &seen)).expect("one is down");
        assert!(first.iter().any(|step| step.id.to_string() == "ssh controller-1"), "{first:?}");
        assert!(first.iter().all(|step| matches!(step.stage, Stage::Network | Stage::Vms)), "{first:?}");
    }

    #[test]
    fn a_setting_that_stopped_an_api_server_does_not_reach_the_others() {
        let plan = samples::plan("ktcw", 3, 1, kvm());
        let mut seen = applied(&plan);
        for node in seen.nodes.values_mut() {
            node.stale.insert("/etc/containers/systemd/kube-apiserver.container".to_owned());
        }
        seen.nodes.get_mut(&NodeName::controller(0)).expect("there").apiserver_ready = false;
        let list = steps(&plan, &seen);
        assert_eq!(before(&list, "files controller-0"), Vec::<String>::new());
        comes_before(&list, "roll controller-0", "files controller-1");
    }

    #[test]
    fn certificates_are_replaced_first_even_if_only_one_api_server_is_down() {
        let plan = samples::plan("ktcw", 3, 1, kvm());
        let mut seen = applied(&plan);
        for node in seen.nodes.values_mut() {
            node.stale.insert("/etc/kubernetes/pki/apiserver-etcd-client.pem".to_owned());
        }
        let first = |seen: &Inventory| before(&steps(&plan, seen), "files controller-2");
        assert!(first(&seen).contains(&"roll controller-1".to_owned()), "node by node if all are healthy");
        seen.nodes.get_mut(&NodeName::controller(2)).expect("there").apiserver_ready = false;
        assert!(seen.vip_ready);
        assert_eq!(first(&seen), Vec::<String>::new());
    }

    #[test]
    fn other_nodes_are_updated_before_a_leaving_node_is_deleted() {
        let four = samples::plan("ktcw", 3, 2, kvm());
        let spec = four.spec.without(&NodeName::controller(2), false).expect("it can");
        let plan = plan(&spec, &four.resolved);
        let mut seen = applied(&four);
        seen.nodes.get_mut(&NodeName::controller(0)).expect("there").stale.insert("/etc/keepalived/keepalived.conf".to_owned());
        let volumes = vec!["controller-2-root.qcow2".to_owned()];
        seen.leaving = Some(ObservedLeavingNode { domain: Some(DomainState::Running), volumes, registered: false });
        let list = steps(&plan, &seen);
        comes_before(&list, "roll controller-0", "leave controller-2");
        comes_before(&list, "leave controller-2", "remove controller-2");
        // Before the first file update.
        let first =
            list.iter().find(|step| ["files", "roll"].iter().any(|verb| step.id.to_string().starts_with(verb))).expect("there");
        comes_before(&list, "address controller-2", &first.id.to_string());
        comes_before(&list, "address controller-2", "leave controller-2");
        let worker = plan_without_worker(&four);
        seen.leaving = Some(ObservedLeavingNode { domain: Some(DomainState::ShutOff), volumes: Vec::new(), registered: true });
        let list = steps(&worker, &seen);
        comes_before(&list, "drain worker-0", "remove worker-0");
        comes_before(&list, "remove worker-0", "unregister worker-0");
        let drain = list.iter().find(|step| step.id.to_string() == "drain worker-0").expect("there");
        assert_eq!(drain.action, Action::Drain { awaited: false, force: false, pods: Pods::All }, "the VM is off");
        seen.leaving = Some(ObservedLeavingNode::default());
        assert_eq!(
            steps(&worker, &seen).iter().filter(|step| step.id.to_string().ends_with("worker-0")).count(),
            0,
            "nothing is left to do"
        );
    }

    #[test]
    fn etcd_data_is_lost_only_if_all_its_disks_are_missing() {
        let plan = samples::plan("ktcw", 3, 0, kvm());
        let volume = |name: &str| ObservedVolume { name: name.to_owned(), capacity: 1, allocation: 1, path: String::new() };
        let pool = |active: bool, volumes: Vec<ObservedVolume>| ObservedHost {
            pools: vec![ObservedPool {
                name: plan.storage.pool.clone(),
                uuid: plan.storage.pool_uuid,
                active,
                volumes,
                available: None,
                owner: None,
            }],
            ..ObservedHost::default()
        };
        assert!(
            etcd_data_lost(&plan, &ObservedHost::default())
                && etcd_data_lost(&plan, &pool(true, vec![volume("controller-0-root.qcow2")]))
        );
        assert!(!etcd_data_lost(&plan, &pool(true, vec![volume("controller-2-etcd.qcow2")])));
        assert!(!etcd_data_lost(&plan, &pool(false, Vec::new())), "pools are inactive after a host reboot");
    }

    fn plan_without_worker(of: &Plan) -> Plan {
        plan(&of.spec.without(&NodeName::worker(0), false).expect("it can"), &of.resolved)
    }
}
