//! Creates, restores and deletes snapshots of a single VM, with memory and disks.
//! Snapshots whose name does not start with `ktcw.` were created by the user and are ignored.

use super::connection::{if_exists, libvirt_error, retry_schema_load};
use super::domains::{self, KIND};
use crate::libvirt::xml;
use ktcw_model::host::HostError;
use ktcw_model::host::{DomainState, Done, Owner};
use ktcw_model::plan::DomainPlan;
use virt::connect::Connect;
use virt::domain::Domain;
use virt::domain_snapshot::DomainSnapshot;
use virt::sys;

const PREFIX: &str = "ktcw.";

/// The snapshot's name in libvirt and in the qcow2 files.
pub(crate) fn full_name(name: &str) -> String {
    format!("{PREFIX}{name}")
}

pub(crate) fn list(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Vec<String>, HostError> {
    let domain = domains::required(conn, plan, owner)?;
    let all = domain.list_all_snapshots(0).map_err(|error| libvirt_error("list the snapshots of", KIND, &plan.name, &error))?;
    let mut names: Vec<String> =
        all.iter().filter_map(|snapshot| Some(snapshot.name().ok()?.strip_prefix(PREFIX)?.to_owned())).collect();
    names.sort();
    Ok(names)
}

/// Saves memory and all writable disks, inside the qcow2 files. The VM must be paused and stays paused.
pub(crate) fn ensure(conn: &Connect, plan: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let domain = domains::required(conn, plan, owner)?;
    if find(&domain, plan, name)?.is_some() {
        return Ok(Done::Unchanged);
    }
    let state = domains::required_state(&domain, &plan.name)?;
    if state != DomainState::Paused {
        return Err(not_paused("snapshot", &plan.name, state));
    }
    let text = xml::snapshot_xml(plan, &full_name(name), owner, None)?;
    let made = retry_schema_load(|| domain.create_snapshot_xml(&text, sys::VIR_DOMAIN_SNAPSHOT_CREATE_VALIDATE));
    made.map(|_| Done::Changed).map_err(|error| libvirt_error("snapshot", KIND, &plan.name, &error))
}

/// Creates libvirt's metadata for a snapshot that is already in the disks, as if this VM had saved it.
pub(crate) fn adopt(conn: &Connect, plan: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let domain = domains::required(conn, plan, owner)?;
    let failed = |error| libvirt_error("define a snapshot of", KIND, &plan.name, &error);
    let definition = domain.xml_desc(sys::VIR_DOMAIN_XML_INACTIVE).map_err(failed)?;
    let text = xml::snapshot_xml(plan, &full_name(name), owner, Some(&definition))?;
    domain.create_snapshot_xml(&text, sys::VIR_DOMAIN_SNAPSHOT_CREATE_REDEFINE).map(|_| Done::Changed).map_err(failed)
}

/// Restores the snapshot. The VM is paused afterwards, also if it was off.
pub(crate) fn revert(conn: &Connect, plan: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let domain = domains::required(conn, plan, owner)?;
    let Some(snapshot) = find(&domain, plan, name)? else {
        return Err(HostError::Missing { kind: "snapshot", name: format!("{name} of {}", plan.name) });
    };
    // Memory saved by `virsh managedsave`, or by a host that suspends its VMs on shutdown, does not match the restored disks.
    // libvirt would load it at the next start.
    if domain.has_managed_save(0).map_err(|error| libvirt_error("check for saved memory of", KIND, &plan.name, &error))? {
        domain.managed_save_remove(0).map_err(|error| libvirt_error("delete the saved memory of", KIND, &plan.name, &error))?;
    }
    // libvirt generates a new VM generation ID only for a VM that it starts, not for one that is running.
    domains::power_off(conn, plan, owner)?;
    snapshot.revert(sys::VIR_DOMAIN_SNAPSHOT_REVERT_PAUSED).map_err(|error| libvirt_error("revert", KIND, &plan.name, &error))?;
    match domains::required_state(&domain, &plan.name)? {
        DomainState::Paused => Ok(Done::Changed),
        other => Err(not_paused("revert", &plan.name, other)),
    }
}

/// Deletes one snapshot; later ones are kept.
pub(crate) fn remove(conn: &Connect, plan: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let domain = match domains::required(conn, plan, owner) {
        Err(HostError::Missing { .. }) => return Ok(Done::Unchanged),
        found => found?,
    };
    let Some(snapshot) = find(&domain, plan, name)? else { return Ok(Done::Unchanged) };
    match snapshot.delete(0) {
        Ok(()) => Ok(Done::Changed),
        // Another process deleted it first.
        Err(_) if find(&domain, plan, name)?.is_none() => Ok(Done::Changed),
        Err(error) => Err(libvirt_error("delete a snapshot of", KIND, &plan.name, &error)),
    }
}

fn find(domain: &Domain, plan: &DomainPlan, name: &str) -> Result<Option<DomainSnapshot>, HostError> {
    if_exists(Domain::lookup_snapshot_by_name(domain, &full_name(name), 0), KIND, &plan.name)
}

fn not_paused(action: &'static str, name: &str, state: DomainState) -> HostError {
    let reason = format!("the VM must be paused, but its state is {state:?}");
    HostError::Libvirt { action, kind: KIND, name: name.to_owned(), reason }
}
