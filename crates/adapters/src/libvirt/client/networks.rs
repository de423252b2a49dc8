//! Lists, defines, starts and removes libvirt networks.
//! An active network is never restarted, because that would disconnect its VMs.

use super::connection::{if_exists, invalid_xml, is_not_found, libvirt_error, retry_schema_load};
use crate::libvirt::{check_owner, xml};
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, ObservedNetwork, Owner};
use ktcw_model::plan::NetworkPlan;
use virt::connect::Connect;
use virt::error::ErrorNumber;
use virt::network::Network;
use virt::sys;

const KIND: &str = "network";

/// Lists all networks, including those that ktcw-vm did not create.
pub(crate) fn observe(conn: &Connect) -> Result<Vec<ObservedNetwork>, HostError> {
    let all = conn.list_all_networks(0).map_err(|error| libvirt_error("list", KIND, "(all)", &error))?;
    let mut seen = Vec::with_capacity(all.len());
    for network in all {
        let name = network.name().unwrap_or_default();
        if let (Some(found), Some(active)) = (describe(&network)?, if_exists(network.is_active(), KIND, &name)?) {
            let xml::NetworkXml { name, uuid, bridge, subnets, owner, .. } = found;
            seen.push(ObservedNetwork { name, uuid, active, bridge, subnets, owner });
        }
    }
    seen.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(seen)
}

/// The XML of the cluster's networks.
pub(crate) fn definitions(conn: &Connect, owner: &Owner) -> Result<Vec<(String, String)>, HostError> {
    let all = conn.list_all_networks(0).map_err(|error| libvirt_error("list", KIND, "(all)", &error))?;
    let mut found = Vec::new();
    for network in all {
        let Some(described) = describe(&network)? else { continue };
        if described.owner.is_some_and(|theirs| owner.owns(&theirs))
            && let Some(text) = if_exists(network.xml_desc(0), KIND, &described.name)?
        {
            found.push((format!("{KIND} {}", described.name), text));
        }
    }
    Ok(found)
}

/// Defines and starts the network. Fails with `Differs` if it is active with another subnet or bridge: a new definition would not
/// take effect without a restart.
pub(crate) fn ensure(conn: &Connect, plan: &NetworkPlan, owner: &Owner) -> Result<Done, HostError> {
    check_uuid_owner(conn, plan, owner)?;
    let text = xml::network_xml(plan, owner)?;
    let wanted = xml::network(&text).map_err(|reason| invalid_xml(KIND, &plan.name, reason))?;
    let network = match ours(conn, &plan.name, owner)? {
        Some((network, found)) if found.digest == wanted.digest && found.uuid == plan.uuid => {
            if is_active(&network, &plan.name)? {
                return Ok(Done::Unchanged);
            }
            network
        }
        Some((network, found)) => {
            if is_active(&network, &plan.name)? && (found.subnets != wanted.subnets || found.bridge != wanted.bridge) {
                let what =
                    format!("it is active with {} on {}", ranges(&found.subnets), found.bridge.as_deref().unwrap_or("no bridge"));
                return Err(HostError::Differs { kind: KIND, name: plan.name.clone(), what });
            }
            define(conn, &text, plan)?
        }
        None => define(conn, &text, plan)?,
    };
    start(&network, &plan.name)?;
    Ok(Done::Changed)
}

/// Fails with `NotOurs` if a network with another name and another owner already uses the planned UUID.
fn check_uuid_owner(conn: &Connect, plan: &NetworkPlan, owner: &Owner) -> Result<(), HostError> {
    let Some(network) = if_exists(conn.lookup_network_by_uuid(plan.uuid), KIND, &plan.name)? else { return Ok(()) };
    match describe(&network)? {
        Some(found) if found.name != plan.name => check_owner(KIND, &found.name, found.owner.as_ref(), owner),
        _ => Ok(()),
    }
}

/// Starts the network, unless it is active.
fn start(network: &Network, name: &str) -> Result<(), HostError> {
    if is_active(network, name)? {
        return Ok(());
    }
    match network.create() {
        Ok(()) => Ok(()),
        // Another process started it first.
        Err(_) if is_active(network, name)? => Ok(()),
        Err(error) => Err(libvirt_error("start", KIND, name, &error)),
    }
}

/// Stops and undefines the network, if it exists.
pub(crate) fn remove(conn: &Connect, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let Some((network, _)) = ours(conn, name, owner)? else { return Ok(Done::Unchanged) };
    if is_active(&network, name)? {
        match network.destroy() {
            Ok(()) => {}
            Err(error) if is_not_found(&error) || !is_active(&network, name)? => {}
            Err(error) => return Err(libvirt_error("stop", KIND, name, &error)),
        }
    }
    match network.undefine() {
        Ok(()) => Ok(Done::Changed),
        Err(error) if is_not_found(&error) => Ok(Done::Changed),
        Err(error) => Err(libvirt_error("undefine", KIND, name, &error)),
    }
}

fn ranges(subnets: &[ipnet::Ipv4Net]) -> String {
    subnets.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn define(conn: &Connect, text: &str, plan: &NetworkPlan) -> Result<Network, HostError> {
    retry_schema_load(|| define_validated(conn, text)).map_err(|error| libvirt_error("define", KIND, &plan.name, &error))
}

/// Calls `virNetworkDefineXMLFlags` to have the XML validated. The `virt` crate does not wrap it.
#[expect(unsafe_code, reason = "the virt crate does not wrap this function")]
fn define_validated(conn: &Connect, text: &str) -> Result<Network, virt::error::Error> {
    let text = std::ffi::CString::new(text)?;
    // SAFETY: both pointers are valid for the call; a non-null result carries one reference, which `from_ptr` takes over.
    unsafe {
        let network = sys::virNetworkDefineXMLFlags(conn.as_ptr(), text.as_ptr(), sys::VIR_NETWORK_DEFINE_VALIDATE);
        if network.is_null() { Err(virt::error::Error::last_error()) } else { Ok(Network::from_ptr(network)) }
    }
}

/// Returns the cluster's network, if it exists. Fails with `NotOurs` if the network of that name belongs to another owner.
fn ours(conn: &Connect, name: &str, owner: &Owner) -> Result<Option<(Network, xml::NetworkXml)>, HostError> {
    let Some(network) = if_exists(conn.lookup_network_by_name(name), KIND, name)? else { return Ok(None) };
    let Some(found) = describe(&network)? else { return Ok(None) };
    check_owner(KIND, name, found.owner.as_ref(), owner)?;
    Ok(Some((network, found)))
}

/// Returns the persistent definition, or the live one if the driver has no other. Returns `None` if the network no longer exists.
fn describe(network: &Network) -> Result<Option<xml::NetworkXml>, HostError> {
    let name = network.name().unwrap_or_default();
    let persistent = network
        .xml_desc(sys::VIR_NETWORK_XML_INACTIVE)
        .or_else(|error| if error.code().is(ErrorNumber::InvalidArg) { network.xml_desc(0) } else { Err(error) });
    match if_exists(persistent, KIND, &name)? {
        Some(text) => xml::network(&text).map(Some).map_err(|reason| invalid_xml(KIND, &name, reason)),
        None => Ok(None),
    }
}

fn is_active(network: &Network, name: &str) -> Result<bool, HostError> {
    Ok(if_exists(network.is_active(), KIND, name)?.unwrap_or(false))
}
