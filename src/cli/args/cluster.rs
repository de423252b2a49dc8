//! Options that describe a cluster, and the commands that create, change or delete clusters and nodes.
//! `SpecArgs` has the same settings as a config file; `spec` validates both.

use super::hosts::PlacementArgs;
use super::values::{count, path, setting};
use clap::{Args, Subcommand, ValueEnum};
use ktcw_model::spec::{AccelChoice, Cni, NodeName, RawSpec};
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm up
  ktcw-vm up -c small --etcd 1 --workers 1
  ktcw-vm up --config cluster.toml
  ktcw-vm up --hosts nuc1,nuc2,nuc3")]
pub(crate) struct Up {
    #[command(flatten)]
    pub spec: SpecArgs,
    /// Show how long each stage and node took
    #[arg(long)]
    pub timings: bool,
    /// Skip the final health check
    #[arg(long)]
    pub no_verify: bool,
    /// Do not take a golden snapshot (see `down --keep-golden`)
    #[arg(long)]
    pub no_golden: bool,
    /// Check host capacity and exit
    #[arg(long)]
    pub preflight: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Down {
    /// Keep only the golden snapshot, from which the next `up` restores the cluster
    ///
    /// Deletes everything written since that snapshot, all other snapshots of the VMs, and the progress of an open lab.
    #[arg(long)]
    pub keep_golden: bool,
    /// Delete all clusters whose names start with this
    #[arg(long, conflicts_with = "keep_golden", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub prefix: Option<String>,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Examples:
  ktcw-vm plan --etcd 5
  ktcw-vm plan --show controller-0:/etc/containers/systemd/etcd.container")]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    pub spec: SpecArgs,
    /// Print one file of one node
    #[arg(long, value_name = "NODE:PATH")]
    pub show: Option<String>,
    /// Print the JSON schema of the config file
    #[arg(long)]
    pub config_schema: bool,
}

/// Settings of a cluster. A config file has the same ones.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct SpecArgs {
    /// TOML file with these settings (options take precedence)
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub config: Option<PathBuf>,
    /// Number of control plane nodes, each with an etcd member: 1, 3, 5 or 7 [default: 3]
    #[arg(long, value_name = "N", value_parser = setting("etcd"), allow_negative_numbers = true)]
    pub etcd: Option<u64>,
    /// How many of them run the API server, controller manager and scheduler [default: all]
    #[arg(long, value_name = "N", value_parser = setting("control-planes"), allow_negative_numbers = true)]
    pub control_planes: Option<u64>,
    /// Number of workers, 0 to 50 [default: 2]
    #[arg(long, value_name = "N", value_parser = setting("workers"), allow_negative_numbers = true)]
    pub workers: Option<u64>,
    /// Kubernetes version, e.g. 1.36 or 1.37.2 [default: see `ktcw-vm versions`]
    #[arg(long, value_name = "VERSION")]
    pub kubernetes: Option<String>,
    /// etcd version, e.g. 3.6 or 3.7.4 [default: see `ktcw-vm versions`]
    #[arg(long, value_name = "VERSION")]
    pub etcd_version: Option<String>,
    /// Isolate the nodes from other networks
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub isolated: Option<bool>,
    /// Pod network, a /16 [default: 10.244.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pub pod_cidr: Option<String>,
    /// Service network [default: 10.96.0.0/16]
    #[arg(long, value_name = "CIDR")]
    pub service_cidr: Option<String>,
    /// Plugin for the pod network; with none, you install your own [default: bridge]
    #[arg(long, value_enum)]
    pub cni: Option<Cni>,
    /// Make the control plane nodes Nodes, with kubeadm's label and taint
    #[arg(long)]
    pub controller_kubelet: bool,
    /// Memory of each control plane node, in MiB or with a unit [default: 2048]
    #[arg(long, value_name = "MIB", value_parser = setting("controller-mem"), allow_negative_numbers = true)]
    pub controller_mem: Option<u64>,
    /// Memory of each worker, in MiB or with a unit [default: 1024]
    #[arg(long, value_name = "MIB", value_parser = setting("worker-mem"), allow_negative_numbers = true)]
    pub worker_mem: Option<u64>,
    /// Virtual CPUs of each node [default: 1, or 2 for a worker without KVM]
    #[arg(long, value_name = "N", value_parser = setting("cpus"), allow_negative_numbers = true)]
    pub cpus: Option<u64>,
    /// Size of each etcd disk, in GiB or with a unit [default: 2]
    #[arg(long, value_name = "GIB", value_parser = setting("etcd-disk"), allow_negative_numbers = true)]
    pub etcd_disk: Option<u64>,
    /// Size of each root disk, in GiB or with a unit [default: 10]
    #[arg(long, value_name = "GIB", value_parser = setting("root-disk"), allow_negative_numbers = true)]
    pub root_disk: Option<u64>,
    /// Size of each disk for the volumes of pods, in GiB or with a unit [default: 10]
    #[arg(long, value_name = "GIB", value_parser = setting("volume-disk"), allow_negative_numbers = true)]
    pub volume_disk: Option<u64>,
    /// Optional add-ons: storage, metrics, network-policies, load-balancer, ingress, or none [default: storage]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub addons: Option<Vec<String>>,
    /// Additional name or address of the API server (can be repeated)
    #[arg(long, value_name = "NAME")]
    pub api_name: Option<Vec<String>>,
    #[command(flatten)]
    pub host: HostArgs,
}

// The settings that depend on the host. Not a doc comment, which clap would use as the help of a command.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct HostArgs {
    /// Node network, a /24 [default: an unused one]
    #[arg(long, value_name = "CIDR")]
    pub subnet: Option<String>,
    /// Accelerator; auto uses KVM if a test VM boots with it [default: auto]
    #[arg(long, value_enum)]
    pub accel: Option<AccelChoice>,
    /// Without KVM, run the VMs' clocks N times slower, 1 to 32 [default: chosen for this host]
    #[arg(long, value_name = "N", value_parser = setting("time-dilation"), allow_negative_numbers = true)]
    pub time_dilation: Option<u64>,
    /// Custom kernel for the VMs (ELF vmlinux or bzImage)
    #[arg(long, value_name = "PATH", value_parser = path())]
    pub kernel: Option<PathBuf>,
    /// Initial ramdisk for --kernel [default: none]
    #[arg(long, value_name = "PATH", value_parser = path())]
    pub initrd: Option<PathBuf>,
    /// Extra kernel command-line arguments
    #[arg(long, value_name = "ARGS", allow_hyphen_values = true)]
    pub kernel_args: Option<String>,
    #[command(flatten)]
    pub placement: PlacementArgs,
}

impl HostArgs {
    pub(crate) fn raw(&self) -> RawSpec {
        RawSpec {
            subnet: self.subnet.clone(),
            accel: self.accel,
            time_dilation: self.time_dilation,
            kernel: self.kernel.as_deref().map(absolute),
            initrd: self.initrd.as_deref().map(absolute),
            kernel_args: self.kernel_args.clone(),
            hosts: self.placement.hosts.clone(),
            place: self.placement.place,
            encrypt: self.placement.encrypt.then_some(true),
            allow_unsafe_placement: self.placement.allow_unsafe_placement.then_some(true),
            ..RawSpec::default()
        }
    }
}

/// The absolute path: it is stored with the cluster, and later commands may run in another directory.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

impl SpecArgs {
    pub(crate) fn raw(&self, cluster: Option<String>) -> RawSpec {
        RawSpec {
            cluster,
            etcd: self.etcd,
            control_planes: self.control_planes,
            workers: self.workers,
            kubernetes: self.kubernetes.clone(),
            etcd_version: self.etcd_version.clone(),
            isolated: self.isolated,
            pod_cidr: self.pod_cidr.clone(),
            service_cidr: self.service_cidr.clone(),
            cni: self.cni,
            controller_kubelet: self.controller_kubelet.then_some(true),
            controller_mem: self.controller_mem,
            worker_mem: self.worker_mem,
            cpus: self.cpus,
            etcd_disk: self.etcd_disk,
            root_disk: self.root_disk,
            volume_disk: self.volume_disk,
            addons: self.addons.clone(),
            api_name: self.api_name.clone(),
            ..self.host.raw()
        }
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    pub spec: SpecArgs,
    /// Check the cluster instead of this computer
    #[arg(long)]
    pub running: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Stop {
    /// Stop only this node
    #[arg(long, value_name = "NODE", value_parser = NodeName::parse)]
    pub node: Option<NodeName>,
    /// Stop the node even if etcd loses quorum
    #[arg(long, requires = "node")]
    pub force: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Start {
    /// Start only this node
    #[arg(long, value_name = "NODE", value_parser = NodeName::parse)]
    pub node: Option<NodeName>,
    /// Show how long each stage and node took
    #[arg(long)]
    pub timings: bool,
    /// Skip the final health check
    #[arg(long)]
    pub no_verify: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Pause {
    /// Pause only this node
    #[arg(long, value_name = "NODE", value_parser = NodeName::parse)]
    pub node: Option<NodeName>,
    /// Pause the node even if etcd loses quorum
    #[arg(long, requires = "node")]
    pub force: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Resume {
    /// Resume only this node
    #[arg(long, value_name = "NODE", value_parser = NodeName::parse)]
    pub node: Option<NodeName>,
    /// Skip the final health check
    #[arg(long)]
    pub no_verify: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    pub command: NodeCommand,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum NodeCommand {
    /// Add nodes. Older snapshots can no longer be restored
    Add(NodeAdd),
    /// Remove a node. Older snapshots can no longer be restored
    #[command(alias = "rm")]
    Remove(NodeRemove),
}

#[derive(Debug, Clone, Args)]
pub(crate) struct NodeAdd {
    /// Number of nodes to add
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = |text: &str| count::<u8>(text, 1..=50))]
    pub count: u8,
    /// Role of the new nodes (etcd: a control plane node)
    #[arg(long, value_enum, default_value_t = NodeRole::Worker)]
    pub role: NodeRole,
    /// On several hosts: accept that the loss of one host or zone costs etcd its quorum
    #[arg(long)]
    pub allow_unsafe_placement: bool,
    /// Show how long each stage and node took
    #[arg(long)]
    pub timings: bool,
    /// Skip the final health check
    #[arg(long)]
    pub no_verify: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum NodeRole {
    Worker,
    Etcd,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct NodeRemove {
    /// Node to remove
    #[arg(value_parser = NodeName::parse)]
    pub node: NodeName,
    /// Remove the node even if pods or data on it are lost
    #[arg(long)]
    pub force: bool,
    /// Show how long each stage and node took
    #[arg(long)]
    pub timings: bool,
    /// Skip the final health check
    #[arg(long)]
    pub no_verify: bool,
}
