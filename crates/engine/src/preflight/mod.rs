//! Checks whether this host can run a cluster: memory, disk space, names and subnets. Reports all problems at once.

pub mod component_args;
mod conflicts;
mod disk_space;
pub mod hosts;
pub mod memory;
pub mod network;
pub mod placement;
pub mod refusal;
pub mod resolve;
pub mod settings;
pub(crate) mod snapshot_space;

use crate::error::OpError;
use crate::error::reason::Reason;
use crate::preflight::memory::Measured;
use conflicts::{name_refusals, subnet_refusals};
use disk_space::disk_refusal;
pub use disk_space::golden;
use ktcw_adapters::faketime;
use ktcw_adapters::libvirt::HostFacts;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_host::distro;
use ktcw_model::host::{ObservedHost, Owner};
use ktcw_model::plan::{Accel, NodePlan, Plan};
pub use refusal::{Refusal, Subject};

/// Returns all reasons why the hosts cannot run the cluster. VMs that already run and volumes that exist need no further
/// resources. `base_mib` is the size of the base image, in case it still has to be uploaded.
pub fn judge(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    measured: &Measured,
    base_mib: u64,
    free_disk_mib: Option<u64>,
) -> Vec<Refusal> {
    if !facts.members.is_empty() {
        return hosts::on_each(plan, facts, seen, |plan, member, seen| {
            let capacity = judge(plan, &member.libvirt, seen, owner, measured, base_mib, member.system.free_disk_mib);
            [hosts::refusals(plan, member), capacity].concat()
        });
    }
    all_refusals(plan, facts, seen, owner, measured, None, disk_refusal(plan, seen, owner, base_mib, free_disk_mib))
}

/// Like `judge`, without the disk space check, for VMs that already have disks. It judges the start of the node `only`, or else
/// of all VMs that are off.
pub fn judge_start(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    measured: &Measured,
    only: Option<&NodePlan>,
) -> Vec<Refusal> {
    if !facts.members.is_empty() {
        return hosts::on_each(plan, facts, seen, |plan, member, seen| {
            judge_start(plan, &member.libvirt, seen, owner, measured, only)
        });
    }
    all_refusals(plan, facts, seen, owner, measured, only, None)
}

fn all_refusals(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    measured: &Measured,
    only: Option<&NodePlan>,
    disk: Option<Refusal>,
) -> Vec<Refusal> {
    let mut refusals = Vec::new();
    refusals.extend(remote_libvirt(facts).filter(|_| plan.spec.placement.is_none()));
    refusals.extend(no_bridges(facts));
    refusals.extend(no_faketime(facts).filter(|_| plan.nodes.iter().any(|node| !node.domain.dilation.is_none())));
    refusals.extend(memory::refusal(plan, facts, seen, owner, measured, only));
    refusals.extend(disk);
    refusals.extend(name_refusals(plan, seen, owner));
    refusals.extend(subnet_refusals(plan, seen));
    refusals
}

/// Refuses a libvirt on another host. Its VMs are behind its NAT, so SSH from here cannot reach them.
fn remote_libvirt(facts: &HostFacts) -> Option<Refusal> {
    (!is_local(&facts.uri)).then(|| Refusal {
        about: Subject::Libvirt,
        message: format!("{} is on another host, whose VMs cannot be reached from here", facts.uri),
        hint: "add the host with `ktcw-vm host add`, then use --hosts instead of --connect".to_owned(),
    })
}

/// Refuses a user session of libvirt. Without this check, creating the network would fail only after the directory and keys were
/// created.
fn no_bridges(facts: &HostFacts) -> Option<Refusal> {
    (!facts.bridges).then(|| Refusal {
        about: Subject::Libvirt,
        message: format!("{} is a user session, which cannot create the bridge that the VMs need", facts.uri),
        hint: "use --connect qemu:///system; members of the group libvirt have access".to_owned(),
    })
}

/// Refuses a host that cannot load libfaketime. This matters only for VMs with time dilation.
pub fn no_faketime(facts: &HostFacts) -> Option<Refusal> {
    (!facts.faketime).then(|| Refusal {
        about: Subject::Programs,
        message: format!(
            "without KVM, the VMs need libfaketime to slow their clocks, but {} cannot be loaded",
            faketime::LIBRARY
        ),
        hint: if is_local(&facts.uri) { distro::current() } else { distro::Family::Other }.install(&["libfaketime"]),
    })
}

/// Refuses TCG on an old QEMU, which crashes modern guests (double faults after cmpxchg16b).
pub(crate) fn judge_accel(accel: &Accel, qemu_refusal: Option<String>) -> Option<Refusal> {
    match (accel, qemu_refusal) {
        (Accel::Tcg, Some(message)) => Some(Refusal {
            about: Subject::Qemu,
            message,
            hint: "install QEMU 8.2 or later (Debian 12: from bookworm-backports), or use a host with KVM".to_owned(),
        }),
        _ => None,
    }
}

/// Turns the results of the checks into one error.
///
/// # Errors
/// `Reason::HostUnfit` unless `refusals` is empty. The message lists each refusal with its hint.
pub fn refuse(refusals: &[Refusal]) -> Result<(), OpError> {
    if refusals.is_empty() {
        return Ok(());
    }
    let all: Vec<String> = refusals.iter().map(ToString::to_string).collect();
    Err(OpError::host(format!("this host cannot run the cluster:\n{}", all.join("\n")))
        .reason(Reason::HostUnfit)
        .left("No changes were made."))
}

#[cfg(test)]
mod tests;
