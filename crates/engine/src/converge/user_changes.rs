//! Saves what the user has changed by hand, before a change to the cluster could lose it. Nodes keep their edited files themselves: see
//! `apply::replace_files`.

use super::ConvergeRequest;
use super::run::Run;
use crate::certs::encryption::NodeKeys;
use crate::cluster::preconditions::Command;
use crate::error::OpError;
use crate::power::Vms;
use crate::records::unfinished::settings_pending;
use ktcw_model::event::Events;
use ktcw_model::plan::Plan;
use ktcw_pki::Keyring;
use ktcw_state::ClusterDir;
use std::path::PathBuf;

impl Run {
    /// Adopts the encryption keys of the running nodes. `vms` must have the plan that they were created from. Returns whether a
    /// control plane node was not running, so that its keys are still unknown.
    pub(super) async fn adopt_keys(&self, request: &ConvergeRequest, vms: &Vms, events: &Events) -> Result<bool, OpError> {
        let dir = &request.dir;
        let plan = &vms.plan;
        let power = vms.power().await?;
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

    /// Copies the edited kubeconfigs and certificates in the cluster's directory that the change from `old` to `new` will replace.
    pub(super) fn keep_edited_credentials(
        &self,
        dir: &ClusterDir,
        old: &Plan,
        new: &Plan,
        events: &Events,
    ) -> Result<(), OpError> {
        if !dir.pki().exists() {
            return Ok(());
        }
        let keyring = Keyring::load(&dir.pki(), &old.certs, &old.kubeconfigs)?;
        let now = self.env.systems.now();
        report_copies(keyring.keep_edited_kubeconfigs(&old.kubeconfigs)?, events);
        // New settings may need certificates with other names. Once they are stored, the old ones would look like edits.
        if self.changes_settings && !settings_pending(&self.history) {
            let renamed = keyring.with_other_names(&new.certs, now);
            let replaced: Vec<_> = old.certs.iter().filter(|cert| renamed.iter().any(|new| new.id == cert.id)).cloned().collect();
            report_copies(keyring.keep_edited_certs(&replaced, now)?, events);
        }
        Ok(())
    }
}

/// Tells the user about the copies of edited files in the cluster's directory. Each pair is a file and its copy.
pub fn report_copies(kept: Vec<(PathBuf, PathBuf)>, events: &Events) {
    for (file, copy) in kept {
        events.note(format!("{} was edited; your version is kept as {}", file.display(), copy.display()));
    }
}
