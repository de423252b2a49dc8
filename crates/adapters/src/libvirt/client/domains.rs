//! Lists, defines, starts, stops and removes domains. Every change first checks the ownership mark.

use super::connection::{if_exists, invalid_xml, is_not_found, libvirt_error, retry_schema_load, sleep};
use crate::libvirt::{check_owner, xml};
use ktcw_model::host::HostError;
use ktcw_model::host::{DomainState, Done, ObservedDomain, Owner};
use ktcw_model::host_time;
use ktcw_model::plan::DomainPlan;
use std::time::Duration;
use uuid::Uuid;
use virt::connect::Connect;
use virt::domain::{self, Domain, DomainPausedReason, DomainStateReason};
use virt::enumutil::Enum;
use virt::error::{Error, ErrorNumber};
use virt::sys;

pub(crate) const KIND: &str = "domain";

/// How long to wait for a VM that is shutting down before starting it again.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// Lists all domains, including those that ktcw-vm did not create.
pub(crate) fn observe(conn: &Connect) -> Result<Vec<ObservedDomain>, HostError> {
    let all = conn.list_all_domains(0).map_err(|error| libvirt_error("list", KIND, "(all)", &error))?;
    let mut seen = Vec::with_capacity(all.len());
    for domain in all {
        if let (Some(described), Some(state)) = (describe(&domain)?, state(&domain)?) {
            let Some(info) = if_exists(domain.info(), KIND, &described.name)? else { continue };
            seen.push(ObservedDomain {
                name: described.name,
                uuid: described.uuid,
                state,
                memory_mib: info.max_mem >> 10,
                cpus: info.nr_virt_cpu,
                owner: described.owner,
                node: described.node,
            });
        }
    }
    seen.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(seen)
}

/// The XML of the cluster's domains. Without `VIR_DOMAIN_XML_SECURE` libvirt omits passwords.
pub(crate) fn definitions(conn: &Connect, owner: &Owner) -> Result<Vec<(String, String)>, HostError> {
    let all = conn.list_all_domains(0).map_err(|error| libvirt_error("list", KIND, "(all)", &error))?;
    let mut found = Vec::new();
    for domain in all {
        let Some(described) = describe(&domain)? else { continue };
        if described.owner.is_some_and(|theirs| owner.owns(&theirs))
            && let Some(text) = if_exists(domain.xml_desc(0), KIND, &described.name)?
        {
            found.push((format!("{KIND} {}", described.name), text));
        }
    }
    Ok(found)
}

/// Defines the domain, unless it was already defined from the same XML.
pub(crate) fn ensure(conn: &Connect, plan: &DomainPlan, text: &str, owner: &Owner) -> Result<Done, HostError> {
    check_uuid_owner(conn, plan, owner)?;
    if let Some((_, found)) = ours(conn, &plan.name, owner)? {
        let wanted = xml::domain(text).map_err(|reason| invalid_xml(KIND, &plan.name, reason))?;
        if found.digest == wanted.digest && found.uuid == plan.uuid {
            return Ok(Done::Unchanged);
        }
    }
    retry_schema_load(|| conn.define_domain_xml_flags(text, sys::VIR_DOMAIN_DEFINE_VALIDATE))
        .map_err(|error| libvirt_error("define", KIND, &plan.name, &error))?;
    Ok(Done::Changed)
}

/// Starts the VM, or resumes it if it is paused.
pub(crate) fn ensure_running(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
    let domain = required(conn, plan, owner)?;
    match wait_while_shutting_down(&domain, plan)? {
        DomainState::Running => Ok(Done::Unchanged),
        DomainState::Paused | DomainState::PausedIoError => {
            domain.resume().map_err(|error| libvirt_error("resume", KIND, &plan.name, &error))?;
            Ok(Done::Changed)
        }
        DomainState::ShutOff | DomainState::Crashed | DomainState::ShuttingDown | DomainState::Unknown => match domain.create() {
            Ok(()) => Ok(Done::Changed),
            // Another process started it first.
            Err(_) if state(&domain)? == Some(DomainState::Running) => Ok(Done::Unchanged),
            Err(error) => Err(libvirt_error("start", KIND, &plan.name, &error)),
        },
    }
}

pub(crate) fn power_off(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
    let domain = required(conn, plan, owner)?;
    destroy(&domain, &plan.name)
}

pub(crate) fn shutdown(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
    let domain = required(conn, plan, owner)?;
    if is_off(&domain, &plan.name)? {
        return Ok(Done::Unchanged);
    }
    match domain.shutdown_flags(sys::VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN) {
        Ok(()) => Ok(Done::Changed),
        Err(error) if is_not_running(&error) => Ok(Done::Unchanged),
        Err(error) => Err(libvirt_error("shut down", KIND, &plan.name, &error)),
    }
}

pub(crate) fn suspend(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
    let domain = required(conn, plan, owner)?;
    match required_state(&domain, &plan.name)? {
        DomainState::Paused | DomainState::PausedIoError => Ok(Done::Unchanged),
        _ => domain.suspend().map(|()| Done::Changed).map_err(|error| libvirt_error("suspend", KIND, &plan.name, &error)),
    }
}

pub(crate) fn resume(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
    let domain = required(conn, plan, owner)?;
    match required_state(&domain, &plan.name)? {
        DomainState::Running => Ok(Done::Unchanged),
        _ => domain.resume().map(|()| Done::Changed).map_err(|error| libvirt_error("resume", KIND, &plan.name, &error)),
    }
}

/// Powers the VM off and undefines it with its snapshots and saved memory.
pub(crate) fn remove(conn: &Connect, name: &str, uuid: Uuid, owner: &Owner) -> Result<Done, HostError> {
    let Some((domain, found)) = ours(conn, name, owner)? else { return Ok(Done::Unchanged) };
    if found.uuid != uuid {
        // Another process has recreated the domain since the caller listed it.
        return Err(HostError::Differs {
            kind: KIND,
            name: name.to_owned(),
            what: format!("its UUID is {}, not {uuid}", found.uuid),
        });
    }
    destroy(&domain, name)?;
    let flags = sys::VIR_DOMAIN_UNDEFINE_MANAGED_SAVE | sys::VIR_DOMAIN_UNDEFINE_SNAPSHOTS_METADATA;
    match domain.undefine_flags(flags) {
        Ok(()) => Ok(Done::Changed),
        // A transient domain disappears when it is powered off, or another process removed it first.
        Err(error) if is_not_found(&error) => Ok(Done::Changed),
        Err(error) => Err(libvirt_error("undefine", KIND, name, &error)),
    }
}

/// Returns the resident memory of the VM's QEMU process in bytes, or 0 if the VM is off.
pub(crate) fn resident_bytes(conn: &Connect, plan: &DomainPlan) -> Result<u64, HostError> {
    let Some(domain) = if_exists(conn.lookup_domain_by_name(&plan.name), KIND, &plan.name)? else {
        return Err(HostError::Missing { kind: KIND, name: plan.name.clone() });
    };
    match domain.memory_stats(0) {
        Ok(stats) => {
            let kib = stats.iter().find(|stat| stat.tag == sys::VIR_DOMAIN_MEMORY_STAT_RSS).map_or(0, |stat| stat.val);
            Ok(kib.saturating_mul(1024))
        }
        Err(error) if is_not_running(&error) => Ok(0),
        Err(error) => Err(libvirt_error("measure", KIND, &plan.name, &error)),
    }
}

/// Returns the cluster's domain. Fails with `Missing` if it does not exist.
pub(crate) fn required(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<Domain, HostError> {
    match ours(conn, &plan.name, owner)? {
        Some((domain, _)) => Ok(domain),
        None => Err(HostError::Missing { kind: KIND, name: plan.name.clone() }),
    }
}

/// Returns the cluster's domain, if it exists. Fails with `NotOurs` if the domain of that name belongs to another owner.
fn ours(conn: &Connect, name: &str, owner: &Owner) -> Result<Option<(Domain, xml::DomainXml)>, HostError> {
    let Some(domain) = if_exists(conn.lookup_domain_by_name(name), KIND, name)? else { return Ok(None) };
    let Some(found) = describe(&domain)? else { return Ok(None) };
    check_owner(KIND, name, found.owner.as_ref(), owner)?;
    Ok(Some((domain, found)))
}

/// Fails with `NotOurs` if a domain with another name and another owner already uses the planned UUID.
fn check_uuid_owner(conn: &Connect, plan: &DomainPlan, owner: &Owner) -> Result<(), HostError> {
    let Some(domain) = if_exists(conn.lookup_domain_by_uuid(plan.uuid), KIND, &plan.name)? else { return Ok(()) };
    match describe(&domain)? {
        Some(found) if found.name != plan.name => check_owner(KIND, &found.name, found.owner.as_ref(), owner),
        _ => Ok(()),
    }
}

/// Returns the persistent definition, or `None` if the domain no longer exists.
fn describe(domain: &Domain) -> Result<Option<xml::DomainXml>, HostError> {
    let name = domain.name().unwrap_or_default();
    match if_exists(domain.xml_desc(sys::VIR_DOMAIN_XML_INACTIVE), KIND, &name)? {
        Some(text) => xml::domain(&text).map(Some).map_err(|reason| invalid_xml(KIND, &name, reason)),
        None => Ok(None),
    }
}

/// Returns the VM's state, or `None` if the domain no longer exists.
/// The `virt` crate reports that as an unknown state, not as an error.
fn state(domain: &Domain) -> Result<Option<DomainState>, HostError> {
    let name = domain.name().unwrap_or_default();
    let (state, reason) = domain.state().map_err(|error| libvirt_error("query", KIND, &name, &error))?;
    let io_error =
        matches!(reason, Enum::Known(DomainStateReason::Paused(paused)) if paused == Enum::Known(DomainPausedReason::IOError));
    Ok(state.known().map(|state| match state {
        domain::DomainState::Running | domain::DomainState::Blocked => DomainState::Running,
        domain::DomainState::Paused if io_error => DomainState::PausedIoError,
        domain::DomainState::Paused | domain::DomainState::PMSuspended => DomainState::Paused,
        domain::DomainState::Shutdown => DomainState::ShuttingDown,
        domain::DomainState::Shutoff | domain::DomainState::NoState => DomainState::ShutOff,
        domain::DomainState::Crashed => DomainState::Crashed,
    }))
}

pub(crate) fn required_state(domain: &Domain, name: &str) -> Result<DomainState, HostError> {
    state(domain)?.ok_or_else(|| HostError::Missing { kind: KIND, name: name.to_owned() })
}

fn is_off(domain: &Domain, name: &str) -> Result<bool, HostError> {
    Ok(matches!(required_state(domain, name)?, DomainState::ShutOff | DomainState::Crashed))
}

/// The VM's state after a running shutdown has finished. Returns `ShuttingDown` if that takes longer than `SHUTDOWN_TIMEOUT`.
fn wait_while_shutting_down(domain: &Domain, plan: &DomainPlan) -> Result<DomainState, HostError> {
    let deadline = host_time::now() + SHUTDOWN_TIMEOUT;
    loop {
        let state = required_state(domain, &plan.name)?;
        if state != DomainState::ShuttingDown || host_time::now() >= deadline {
            return Ok(state);
        }
        sleep(Duration::from_millis(100));
    }
}

/// Powers the VM off, unless it is off or gone already.
fn destroy(domain: &Domain, name: &str) -> Result<Done, HostError> {
    match state(domain)? {
        None | Some(DomainState::ShutOff | DomainState::Crashed) => Ok(Done::Unchanged),
        Some(_) => match domain.destroy() {
            Ok(()) => Ok(Done::Changed),
            Err(error) if is_not_running(&error) || is_not_found(&error) => Ok(Done::Unchanged),
            Err(error) => Err(libvirt_error("power off", KIND, name, &error)),
        },
    }
}

/// Whether a call failed because the VM is off. libvirt uses this code for all invalid states, but for our calls it means that.
fn is_not_running(error: &Error) -> bool {
    error.code().is(ErrorNumber::OperationInvalid)
}
