//! What a command asks for.

use crate::cluster::preconditions::Command;
use crate::env::Env;
use crate::error::OpError;
use crate::preflight::settings::SettingsFiles;
use crate::records::golden_record;
use crate::snapshot::restore::Verification;
use ktcw_model::spec::ClusterSpec;
use ktcw_state::ClusterDir;

/// Opens the cluster if it exists.
///
/// # Errors
/// `Kind::Failed` if its directory exists but is unreadable or damaged.
pub fn existing(env: &Env) -> Result<Option<ClusterDir>, OpError> {
    let exists = ClusterDir::exists(&env.state_dir, &env.cluster);
    Ok(exists.then(|| ClusterDir::open(&env.state_dir, &env.cluster)).transpose()?)
}

/// The wanted cluster, and the command that asks for it.
pub struct UpRequest<'a> {
    /// The whole cluster as it should be afterwards, not only the changes.
    pub spec: &'a ClusterSpec,
    /// Selects the preconditions, and names the run in the journal.
    pub command: Command,
    /// Wait for the health checks to pass at the end. Without that, no golden snapshot is saved.
    pub verify: bool,
    /// Save a golden snapshot once the cluster is verified.
    pub golden: bool,
    /// `--kernel` was given. For an existing cluster it must be the same file.
    pub has_kernel_flag: bool,
    /// Stop after the capacity checks, as `--preflight` asks.
    pub preflight_only: bool,
    /// The contents of the files that the new settings name.
    pub files: &'a SettingsFiles,
}

/// The request of `node add` for a cluster that should grow to `spec`. It renews the golden snapshot if the cluster has one.
pub fn request<'a>(
    dir: &ClusterDir,
    spec: &'a ClusterSpec,
    files: &'a SettingsFiles,
    verification: Verification,
) -> UpRequest<'a> {
    let golden = golden_record::is_kept(dir);
    let verify = verification == Verification::Run;
    UpRequest { spec, command: Command::AddNode, verify, golden, has_kernel_flag: false, preflight_only: false, files }
}
