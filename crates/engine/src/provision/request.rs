//! What a command asks for.

use crate::cluster::preconditions::Command;
use crate::env::Env;
use crate::error::OpError;
use crate::preflight::settings::SettingsFiles;
use crate::records::golden_record;
use ktcw_model::spec::ClusterSpec;
use ktcw_state::ClusterDir;

/// Opens the cluster if it exists.
pub fn existing(env: &Env) -> Result<Option<ClusterDir>, OpError> {
    let exists = ClusterDir::exists(&env.state_dir, &env.cluster);
    Ok(exists.then(|| ClusterDir::open(&env.state_dir, &env.cluster)).transpose()?)
}

/// The wanted cluster, and the command that asks for it.
pub struct UpRequest<'a> {
    pub spec: &'a ClusterSpec,
    pub command: Command,
    pub verify: bool,
    /// Save a golden snapshot once the cluster is verified.
    pub golden: bool,
    /// `--kernel` was given. For an existing cluster it must be the same file.
    pub kernel_given: bool,
    /// `--preflight`: stop after the capacity checks.
    pub preflight_only: bool,
    /// New files of the settings.
    pub files: &'a SettingsFiles,
}

pub fn request<'a>(dir: &ClusterDir, spec: &'a ClusterSpec, files: &'a SettingsFiles, verify: bool) -> UpRequest<'a> {
    let golden = golden_record::is_kept(dir);
    UpRequest { spec, command: Command::AddNode, verify, golden, kernel_given: false, preflight_only: false, files }
}
