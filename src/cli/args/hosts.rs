//! Options of `host` and `adopt`, and those that place a cluster on hosts.

use clap::{Args, Subcommand};
use ktcw_commands::hosts::host::SshUri;
use ktcw_model::spec::{HostName, Strategy};
use std::net::Ipv4Addr;
use std::path::PathBuf;

// Not a doc comment, which clap would use as the help of a command.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct PlacementArgs {
    /// Run the VMs on these hosts (see `host add`) [default: this computer]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub hosts: Option<Vec<String>>,
    /// How to use the hosts, or without --hosts all added hosts [default: spread]
    #[arg(long, value_enum, value_name = "HOW")]
    pub place: Option<Strategy>,
    /// Encrypt the traffic between hosts with WireGuard
    #[arg(long)]
    pub encrypt: bool,
    /// Accept that the loss of one host or zone costs etcd its quorum
    #[arg(long)]
    pub allow_unsafe_placement: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HostsArgs {
    #[command(subcommand)]
    pub command: HostCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum HostCommand {
    /// Check a host and add it, or change a known one
    Add(HostAdd),
    /// List hosts with their free capacity and clusters
    #[command(alias = "ls")]
    List,
    /// Replace a host's nodes with new nodes on other hosts
    Drain(HostDrain),
    /// Forget a host that no cluster uses, or one that is lost
    #[command(alias = "rm")]
    Remove(HostRemove),
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm host add nuc1 qemu+ssh://root@nuc1/system
  ktcw-vm host add nuc1 --power-off \"plug nuc1 off\" --power-on \"plug nuc1 on\"")]
pub(crate) struct HostAdd {
    /// Your name for the host
    #[arg(value_parser = HostName::parse)]
    pub name: HostName,
    /// qemu+ssh://[USER@]HOST[:PORT]/system[?keyfile=PATH]; not needed for a known host
    #[arg(value_parser = SshUri::parse)]
    pub uri: Option<SshUri>,
    /// Accept only the SSH host key with this fingerprint, without a question
    #[arg(long, value_name = "SHA256:…")]
    pub fingerprint: Option<String>,
    /// IPv4 address for the traffic between hosts [default: the one that SSH uses]
    #[arg(long, value_name = "IP")]
    pub address: Option<Ipv4Addr>,
    /// Name for hosts that may fail together [default: the host's name]
    #[arg(long, value_name = "NAME", value_parser = HostName::parse)]
    pub zone: Option<HostName>,
    /// Shell command that cuts the host's power, for `drill run --for-real`
    #[arg(long, value_name = "COMMAND")]
    pub power_off: Option<String>,
    /// Shell command that switches the host on again
    #[arg(long, value_name = "COMMAND")]
    pub power_on: Option<String>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HostDrain {
    /// Host to empty; `host add` makes it usable again
    #[arg(value_parser = HostName::parse)]
    pub name: HostName,
    /// Add this host to the affected clusters first; can be repeated
    #[arg(long, value_name = "HOST", value_parser = HostName::parse)]
    pub to: Vec<HostName>,
    /// Remove workers even if pods or data on them are lost
    #[arg(long)]
    pub force: bool,
    /// Accept that afterwards the loss of one host or zone costs etcd its quorum
    #[arg(long)]
    pub allow_unsafe_placement: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct HostRemove {
    /// Hosts to remove; name hosts that were lost together in one command
    #[arg(value_name = "NAME", required = true, value_parser = HostName::parse)]
    pub names: Vec<HostName>,
    /// The host is off for good: replace its nodes; their data is lost
    #[arg(long)]
    pub lost: bool,
    /// Add this host to the affected clusters first; can be repeated
    #[arg(long, value_name = "HOST", value_parser = HostName::parse, requires = "lost")]
    pub to: Vec<HostName>,
    /// Accept that afterwards the loss of one host or zone costs etcd its quorum
    #[arg(long, requires = "lost")]
    pub allow_unsafe_placement: bool,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  ktcw-vm host add nuc1 qemu+ssh://root@nuc1/system
  ktcw-vm adopt --key recovery.key")]
pub(crate) struct Adopt {
    /// The recovery key of the computer that created the cluster
    #[arg(long, value_name = "FILE")]
    pub key: PathBuf,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Purposes:
  run     libvirt, QEMU and their tools
  access  your use of libvirt, KVM and user namespaces
  image   the tools that build the VM image

It uses sudo, and prints only what it changes. Without apt, it names the packages instead.")]
pub(crate) struct SetupArgs {
    /// What to set this computer up for
    #[arg(value_name = "PURPOSE", default_values = ["run", "access"])]
    pub purposes: Vec<ktcw_host::setup::Purpose>,
}
