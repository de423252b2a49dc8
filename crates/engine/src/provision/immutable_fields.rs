//! Refuses changes that `up` cannot make in place. VMs are never rebuilt without being asked for.

use crate::cluster::session::MIGRATE;
use crate::converge::resize::is_resizable;
use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{ClusterSpec, KernelSpec, NodeName};

/// Checks that an existing cluster can change from the plan `old` to `new` in place.
///
/// `stored`: the specification on disk. Nodes that are missing from it are already being removed.
///
/// # Errors
/// `Reason::CannotChange`, with every difference that cannot be applied, such as another subnet, a smaller disk or fewer nodes.
pub fn check(old: &Plan, stored: &ClusterSpec, new: &Plan) -> Result<(), OpError> {
    let mut problems = settings(old, new);
    let is_leaving = |node: &NodeName| !stored.nodes_of(node.role()).contains(node);
    let members = |plan: &Plan| plan.controllers().map(|node| node.name.clone()).collect::<Vec<_>>();
    // Files on many nodes list the etcd members. They are updated on running nodes when a member joins or leaves.
    let members_changed = members(old) != members(new) || old.spec.membership.joined != new.spec.membership.joined;
    // The same for the settings that can change. But the files of another version of ktcw-vm may not work with the cluster's image.
    let same_version = ktcw_model::plan::plan(&old.spec, &old.resolved).nodes == old.nodes;
    let files_change = same_version && (members_changed || old.spec.settings != new.spec.settings);
    let mut removed = Vec::new();
    for node in &old.nodes {
        match new.node(&node.name) {
            None if is_leaving(&node.name) => {}
            None => removed.push(node.name.clone()),
            Some(same) if same == node => {}
            Some(changed) if !is_resizable(&node.domain, &changed.domain) => {
                problems.push(format!("{}: its VM would change", node.name))
            }
            Some(changed) if changed.control_plane != node.control_plane => {
                problems.push(format!("{}: its role would change", node.name));
            }
            Some(changed) if files_change || changed.files == node.files && changed.units == node.units => {}
            Some(_) => problems.push(format!("{}: its files would change", node.name)),
        }
    }
    problems.extend(removed.iter().map(|node| format!("{node}: it would be removed")));
    if problems.is_empty() {
        return Ok(());
    }
    let name = &old.cluster;
    let text = format!("cluster {name} already exists, and these changes are not possible:\n  {}", problems.join("\n  "));
    let hint = match removed.as_slice() {
        [] if !same_version => {
            format!("it was created by another version of ktcw-vm; to run it unchanged: ktcw-vm start -c {name}; {MIGRATE}")
        }
        [] => "use the same flags as before".to_owned(),
        gone => {
            let each: Vec<String> = gone.iter().rev().map(|node| format!("ktcw-vm node remove {node} -c {name}")).collect();
            format!("to remove nodes: {}", each.join(", then "))
        }
    };
    Err(OpError::usage(text).reason(Reason::CannotChange).hint(format!("{hint}; to delete the cluster: ktcw-vm down -c {name}")))
}

/// Changed settings that affect every VM or the network, each with its flag and current value.
fn settings(old: &Plan, new: &Plan) -> Vec<String> {
    let (current, wanted) = (&old.spec, &new.spec);
    let mut problems = Vec::new();
    let mut check = |same: bool, flag: &str, value: String| {
        if !same {
            problems.push(format!("--{flag} cannot be changed (currently {value})"));
        }
    };
    let subnet = old.resolved.subnet;
    check(wanted.network.subnet.is_none_or(|wanted| wanted == subnet), "subnet", subnet.to_string());
    let (pods, services, disk) = (current.network.pod_cidr, current.network.service_cidr, current.vms.etcd_disk_gib);
    check(wanted.network.pod_cidr == pods, "pod-cidr", pods.to_string());
    check(wanted.network.service_cidr == services, "service-cidr", services.to_string());
    check(wanted.vms.etcd_disk_gib == disk, "etcd-disk", format!("{disk} GiB"));
    check(wanted.network.isolated == current.network.isolated, "isolated", current.network.isolated.to_string());
    check(wanted.network.cni == current.network.cni, "cni", format!("{:?}", current.network.cni).to_lowercase());
    check(wanted.accel == current.accel, "accel", format!("{:?}", current.accel).to_lowercase());
    check(wanted.time_dilation == current.time_dilation, "time-dilation", old.resolved.dilation.to_string());
    let image = || "the image's kernel".to_owned();
    let (old, new) = (current.kernel.as_ref(), wanted.kernel.as_ref());
    let files = |kernel: &KernelSpec| (kernel.path.clone(), kernel.initrd.clone());
    let args = |kernel: &KernelSpec| kernel.args.clone();
    let shown = old.map_or_else(image, |kernel| kernel.path.display().to_string());
    check(new.map(files) == old.map(files), "kernel, --initrd", shown);
    check(new.and_then(args) == old.and_then(args), "kernel-args", old.and_then(args).unwrap_or_else(|| "empty".to_owned()));
    if wanted.vms.root_disk_gib < current.vms.root_disk_gib {
        problems.push(format!("--root-disk can only grow (currently {} GiB)", current.vms.root_disk_gib));
    }
    if wanted.vms.volume_disk_gib < current.vms.volume_disk_gib {
        problems.push(format!("--volume-disk can only grow (currently {} GiB)", current.vms.volume_disk_gib));
    }
    problems
}
