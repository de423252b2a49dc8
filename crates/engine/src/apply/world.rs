//! The clients and credentials that steps use.

use crate::apply::seeds;
use crate::apply::step_error::StepError;
use crate::images::containers::LoadedArchive;
use ktcw_adapters::kube::ApiServers;
use ktcw_adapters::libvirt::Host;
use ktcw_adapters::ssh::Guest;
use ktcw_model::host::Owner;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_pki::Keyring;
use ktcw_state::SshKeys;
use std::path::PathBuf;
use std::sync::Arc;

/// Clients and credentials for a run.
pub struct World {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) guest: Arc<dyn Guest>,
    pub(crate) api: Arc<dyn ApiServers>,
    pub(crate) keyring: Keyring,
    pub(crate) ssh: SshKeys,
    pub(crate) owner: Owner,
    /// This host's clock.
    pub clock: Arc<dyn Fn() -> jiff::Timestamp + Send + Sync>,
    /// Container images that the user has loaded, and the directory of their archives.
    pub(crate) images: Vec<LoadedArchive>,
    pub(crate) image_dir: PathBuf,
    /// Source files of the plan's image volumes.
    pub(crate) base: PathBuf,
    pub(crate) kernel: PathBuf,
    pub(crate) initrd: Option<PathBuf>,
}

impl World {
    /// Builds the node's cloud-init ISO.
    pub(crate) fn seed(&self, plan: &Plan, node: &NodePlan) -> Result<Vec<u8>, StepError> {
        seeds::iso(plan, node, &self.keyring, &self.ssh)
            .map_err(|error| StepError::Seed { node: node.name.clone(), reason: error.to_string() })
    }
}
