//! Options of `fork` and `run`.

use super::values::count;
use clap::{ArgGroup, Args};
use ktcw_engine::records::snapshot::Name;
use ktcw_model::spec::ClusterName;
use std::ffi::OsString;

#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("names").args(["new", "count"]).required(true))]
pub(crate) struct ForkArgs {
    /// Snapshot to fork; `up` saves one called golden
    #[arg(value_name = "SNAPSHOT", value_parser = Name::parse)]
    pub name: Name,
    /// Name of the new cluster
    #[arg(long = "as", value_name = "CLUSTER", value_parser = ClusterName::parse)]
    pub new: Option<ClusterName>,
    /// Create this many clusters; keeps those that an earlier `fork` has created
    #[arg(long, value_name = "N", requires = "prefix", value_parser = |text: &str| count::<u8>(text, 1..=100))]
    pub count: Option<u8>,
    /// With --count: name the clusters PREFIX1, PREFIX2, …
    #[arg(long, conflicts_with = "new")]
    pub prefix: Option<String>,
    /// Pause each cluster when it is ready, so that it uses no CPU until `resume`
    #[arg(long)]
    pub paused: bool,
    /// Boot from the snapshot's disks, without its memory
    #[arg(long)]
    pub boot: bool,
    /// Do not switch on KSM, with which all VMs on this host share equal memory
    #[arg(long)]
    pub no_ksm: bool,
    /// Skip the final health check
    #[arg(long)]
    pub no_verify: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct RunArgs {
    /// Snapshot to fork
    #[arg(long, value_name = "SNAPSHOT", value_parser = Name::parse, default_value = "golden")]
    pub from: Name,
    /// Do not switch on KSM, with which all VMs on this host share equal memory
    #[arg(long)]
    pub no_ksm: bool,
    /// Skip the health check before the command
    #[arg(long)]
    pub no_verify: bool,
    /// Program and arguments; kubectl, etcdctl and ktcw-vm are set up for the fork
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}
