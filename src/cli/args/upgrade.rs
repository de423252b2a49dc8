//! Options of `upgrade`.

use clap::Args;
use ktcw_commands::cluster::upgrade::Wanted;
use ktcw_model::version::VersionRequest;
use std::num::NonZeroUsize;

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Without a version, both Kubernetes and etcd go to the next tested one.

Examples:
  ktcw-vm upgrade --check
  ktcw-vm upgrade --kubernetes 1.37 --etcd-version 3.7
  ktcw-vm upgrade --back")]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    pub versions: VersionArgs,
    /// List the steps and obstacles, and change nothing
    #[arg(long)]
    pub check: bool,
    /// Restore the snapshot from before the last upgrade; discards everything written since
    #[arg(long, conflicts_with_all = ["kubernetes", "etcd_version"])]
    pub back: bool,
    /// With --back: downgrade node by node instead, and keep etcd's data
    #[arg(long, requires = "back", conflicts_with_all = ["kubernetes", "etcd_version"])]
    pub keep_data: bool,
    /// Stop after N steps, to examine a cluster with mixed versions
    #[arg(long, value_name = "N")]
    pub stop_after: Option<NonZeroUsize>,
    /// Drill: cut the power of one node in each phase
    #[arg(long)]
    pub cut_power: bool,
    /// Upgrade although clients have used APIs that the new version lacks
    #[arg(long)]
    pub ignore_requests: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct VersionArgs {
    /// Kubernetes version, e.g. 1.37 or 1.37.2
    #[arg(long, value_name = "VERSION")]
    pub kubernetes: Option<VersionRequest>,
    /// etcd version, e.g. 3.7 or 3.7.4
    #[arg(long, value_name = "VERSION")]
    pub etcd_version: Option<VersionRequest>,
}

impl VersionArgs {
    pub(crate) fn wanted(&self) -> Wanted {
        Wanted { kubernetes: self.kubernetes, etcd: self.etcd_version }
    }
}
