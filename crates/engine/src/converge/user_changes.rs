//! Saves what the user has changed by hand, before a change to the cluster could lose it. Nodes keep their edited files themselves: see
//! `apply::replace_files`.

use super::ConvergeRequest;
use super::run::Run;
use crate::certs::encryption::NodeKeys;
use crate::cluster::preconditions::Command;
use crate::error::OpError;
use crate::power::Vms;
use ktcw_model::event::Events;
use ktcw_pki::Keyring;
use std::path::PathBuf;

impl Run {
    /// Adopts the encryption keys of the running nodes. `vms`: with the plan that they were created from. Returns whether a control plane
    /// node was not running.
    pub(super) async fn adopt_keys(&self, request: &ConvergeRequest, vms: &Vms, events: &Events) -> Result<bool, OpError> {
        let (dir, plan, power) = (&request.dir, &vms.plan, vms.power().await?);
        let names: Vec<_> = plan.nodes.iter().map(|node| node.name.clone()).collect();
        // Keys are missing if `up` was interrupted before it created the VMs.
        let Some(ssh) = dir.ssh(&names).ok().filter(|_| power.runs()) else { return Ok(true) };
        let keys = NodeKeys::read(plan, &*self.env.systems.nodes(plan, &ssh)?, |node| power.is_running(node)).await;
        match keys.adopt(plan, &mut Keyring::load(&dir.pki(), &[], &[])?, |text| events.note(text)) {
            // A rotation may need its nodes to be started.
            Err(error) if request.command != Command::Start => Err(error),
            _ => Ok(plan.control_planes().any(|node| !power.is_running(&node.name))),
        }
    }
}

/// Tells the user about the copies of edited files in the cluster's directory, each a file and its copy.
pub fn report_copies(kept: Vec<(PathBuf, PathBuf)>, events: &Events) {
    for (file, copy) in kept {
        events.note(format!("{} was edited; your version is kept as {}", file.display(), copy.display()));
    }
}
