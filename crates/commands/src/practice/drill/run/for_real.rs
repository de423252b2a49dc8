//! `drill run --for-real`: checks that the power of every host can be cut and restored, and asks the user.

use ktcw_adapters::libvirt::Fleet;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::faults::DrillContext;
use ktcw_fault::model::fault::Fault;
use ktcw_judge::file::drill::Drill;

pub(crate) fn confirm(context: &DrillContext, drills: &[Drill]) -> Result<(), OpError> {
    if !drills.iter().flat_map(Drill::faults).any(|(fault, target)| target.is_host() && matches!(fault, Fault::PowerOff { .. })) {
        return Err(
            OpError::usage("--for-real needs a drill that cuts the power of a host").hint("ktcw-vm drill run host-power-off")
        );
    }
    // The drill itself refuses a cluster that has no hosts.
    let Some(fleet) = context.vms.host.fleet() else { return Ok(()) };
    check(fleet)?;
    if !context.env.frontend.approves("cut the power of a host? Everything else that runs on it stops too")? {
        return Err(OpError::failed("the drill was not run"));
    }
    Ok(())
}

/// Fails unless every host has both power commands, and this computer is none of them. The target is not known yet.
fn check(fleet: &Fleet) -> Result<(), OpError> {
    let mut entries = fleet.members().iter().map(|member| &member.entry);
    if let Some(entry) = entries.find(|entry| entry.power_off.is_none() || entry.power_on.is_none()) {
        return Err(OpError::usage(format!("--for-real: host {} has no power commands", entry.name))
            .reason(Reason::InvalidSettings)
            .hint(format!("ktcw-vm host add {} --power-off 'COMMAND' --power-on 'COMMAND'", entry.name)));
    }
    match fleet.own_endpoint()? {
        Some(_) => Ok(()),
        None => Err(OpError::usage("--for-real: this computer is one of the hosts, so the drill could switch itself off")
            .hint("to move the cluster's administration, run this on another computer: ktcw-vm adopt --key FILE")),
    }
}
