//! Switches KSM on with the first fork, and off with the last one.

use crate::env::Env;
use ktcw_adapters::ksm::Ksm;
use ktcw_adapters::libvirt::Host;
use ktcw_model::host::ObservedNetwork;

/// Switches KSM on. A fork also works without it, so a failure is only reported.
pub fn begin(env: &Env) {
    match Ksm::of_host().switch_on() {
        Ok(true) => {
            env.status("switched on KSM, which merges equal memory of all VMs on this host, until the last fork is deleted")
        }
        Ok(false) => {}
        Err(error) => env.status(&format!("could not switch on KSM, so the forks share no memory: {error}")),
    }
}

/// Switches KSM off again if no fork is left. It asks libvirt, which also knows the forks of other state directories.
pub fn end_if_unused(env: &Env, host: &dyn Host) {
    let Ok(networks) = host.networks() else { return };
    if networks.iter().any(belongs_to_fork) {
        return;
    }
    match Ksm::of_host().restore() {
        Ok(true) => env.status("switched off KSM"),
        Ok(false) => {}
        Err(error) => env.status(&format!("could not switch off KSM: {error}")),
    }
}

/// Of all our networks, only those of forks have no address on the host.
fn belongs_to_fork(network: &ObservedNetwork) -> bool {
    network.owner.is_some() && network.subnets.is_empty()
}
