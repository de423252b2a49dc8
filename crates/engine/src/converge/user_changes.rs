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
    /// Adopts the encryption keys of the running nodes. `vms`: with the plan that they were created from.
    pub(super) async fn adopt_keys(&self, request: &ConvergeRequest, vms: &Vms, events: &Events) -> Result<(), OpError> {
        let (dir, plan, power) = (&request.dir, &vms.plan, vms.power().await?);
        let names: Vec<_> = plan.nodes.iter().map(|node| node.name.clone()).collect();
        // Keys are missing if `up` was interrupted before it created the VMs.
        let Some(ssh) = dir.ssh(&names).ok().filter(|_| power.runs()) else { return Ok(()) };
        // A node with a broken file can still be removed.
        let stays = |node: &_| request.plans.last().is_some_and(|goal| goal.node(node).is_some());
        let keys =
            NodeKeys::read(plan, &*self.env.systems.nodes(plan, &ssh)?, |node| power.is_running(node) && stays(node)).await;
        let mut keyring = Keyring::load(&dir.pki(), &[], &[])?;
        match keys.adopt(plan, &mut keyring, |text| events.note(text)) {
            // A rotation may need its nodes to be started.
            Err(_) if request.command == Command::Start => Ok(()),
            result => result,
        }
    }
}

/// Tells the user about the copies of edited files in the cluster's directory, each a file and its copy.
pub fn report_copies(kept: Vec<(PathBuf, PathBuf)>, events: &Events) {
    for (file, copy) in kept {
        events.note(format!("{} was edited; your version is kept as {}", file.display(), copy.display()));
    }
}
