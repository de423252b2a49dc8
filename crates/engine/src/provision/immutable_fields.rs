//! Refuses changes that `up` cannot make in place. VMs are never rebuilt without being asked for.

use crate::cluster::session::MIGRATE;
use crate::converge::resize::is_resizable;
use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::ClusterSpec;
use std::path::Path;

/// Checks that an existing cluster can change from the plan `old` to `new` in place.
///
/// `stored` is the specification on disk. Nodes that are missing from it are already being removed.
///
/// # Errors
/// `Reason::CannotChange`, with every difference that cannot be applied, such as another subnet, a smaller disk or fewer nodes.
pub fn check(old: &Plan, stored: &ClusterSpec, new: &Plan) -> Result<(), OpError> {
    let mut problems = changed_settings(old, new);
    // The files of another version of ktcw-vm may not work with the cluster's image.
    let same_version = ktcw_model::plan::plan(&old.spec, &old.resolved).nodes == old.nodes;
    let files_may_change = same_version && updates_files_on_running_nodes(old, new);
    let mut removed = Vec::new();
    for node in &old.nodes {
        let name = &node.name;
        match new.node(name) {
            None if !stored.nodes_of(name.role()).contains(name) => {}
            None => removed.push(name.clone()),
            Some(same) if same == node => {}
            Some(changed) if !is_resizable(&node.domain, &changed.domain) => {
                problems.push(format!("{name}: its VM would change"))
            }
            Some(changed) if changed.control_plane != node.control_plane => {
                problems.push(format!("{name}: its role would change"))
            }
            Some(changed) if files_may_change || has_same_files(node, changed) => {}
            Some(_) => problems.push(format!("{name}: its files would change")),
        }
    }
    problems.extend(removed.iter().map(|node| format!("{node}: it would be removed")));
    if problems.is_empty() {
        return Ok(());
    }
    let name = &old.cluster;
    let text = format!("cluster {name} already exists, and these changes are not possible:\n  {}", problems.join("\n  "));
    let hint = if !removed.is_empty() {
        let commands: Vec<String> = removed.iter().rev().map(|node| format!("ktcw-vm node remove {node} -c {name}")).collect();
        format!("to remove nodes: {}", commands.join(", then "))
    } else if same_version {
        "use the same flags as before".to_owned()
    } else {
        format!("it was created by another version of ktcw-vm; to run it unchanged: ktcw-vm start -c {name}; {MIGRATE}")
    };
    Err(OpError::usage(text).reason(Reason::CannotChange).hint(format!("{hint}; to delete the cluster: ktcw-vm down -c {name}")))
}

/// Whether `up` rolls out new files for this change. It does so for new settings, and when a member joins or leaves, because
/// files on many nodes list the etcd members.
fn updates_files_on_running_nodes(old: &Plan, new: &Plan) -> bool {
    let same_members = old.controllers().map(|node| &node.name).eq(new.controllers().map(|node| &node.name));
    !same_members || old.spec.membership.joined != new.spec.membership.joined || old.spec.settings != new.spec.settings
}

fn has_same_files(old: &NodePlan, new: &NodePlan) -> bool {
    old.files == new.files && old.units == new.units
}

/// Lists the changed settings that affect every VM or the network, each with its flag and current value.
/// Each entry is a reason to refuse the change, so allowed changes, such as a larger root disk, are not listed.
fn changed_settings(old: &Plan, new: &Plan) -> Vec<String> {
    let current = &old.spec;
    let wanted = &new.spec;
    let network = &current.network;
    let subnet = old.resolved.subnet;
    let etcd_disk = current.vms.etcd_disk_gib;
    let kernel =
        current.kernel.as_ref().map_or_else(|| "the image's kernel".to_owned(), |kernel| kernel.path.display().to_string());
    // Each row has the flag, whether its value stays the same, and the current value.
    let fixed = [
        ("subnet", wanted.network.subnet.is_none_or(|wanted| wanted == subnet), subnet.to_string()),
        ("pod-cidr", wanted.network.pod_cidr == network.pod_cidr, network.pod_cidr.to_string()),
        ("service-cidr", wanted.network.service_cidr == network.service_cidr, network.service_cidr.to_string()),
        ("etcd-disk", wanted.vms.etcd_disk_gib == etcd_disk, format!("{etcd_disk} GiB")),
        ("isolated", wanted.network.isolated == network.isolated, network.isolated.to_string()),
        ("cni", wanted.network.cni == network.cni, format!("{:?}", network.cni).to_lowercase()),
        ("accel", wanted.accel == current.accel, format!("{:?}", current.accel).to_lowercase()),
        ("time-dilation", wanted.time_dilation == current.time_dilation, old.resolved.dilation.to_string()),
        ("kernel, --initrd", kernel_files(wanted) == kernel_files(current), kernel),
        ("kernel-args", kernel_args(wanted) == kernel_args(current), kernel_args(current).unwrap_or("empty").to_owned()),
    ];
    let mut problems = Vec::new();
    for (flag, is_same, value) in fixed {
        if !is_same {
            problems.push(format!("--{flag} cannot be changed (currently {value})"));
        }
    }
    if wanted.vms.root_disk_gib < current.vms.root_disk_gib {
        problems.push(format!("--root-disk can only grow (currently {} GiB)", current.vms.root_disk_gib));
    }
    if wanted.vms.volume_disk_gib < current.vms.volume_disk_gib {
        problems.push(format!("--volume-disk can only grow (currently {} GiB)", current.vms.volume_disk_gib));
    }
    problems
}

/// The paths of the user's own kernel and initrd.
fn kernel_files(spec: &ClusterSpec) -> Option<(&Path, Option<&Path>)> {
    spec.kernel.as_ref().map(|kernel| (kernel.path.as_path(), kernel.initrd.as_deref()))
}

fn kernel_args(spec: &ClusterSpec) -> Option<&str> {
    spec.kernel.as_ref()?.args.as_deref()
}
