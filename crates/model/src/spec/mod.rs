//! The cluster specification: validates flags and the `--config` file and reports all problems at once.
//! Does not look at the host; the preflight checks do that.

mod components;
mod membership;
mod names;
mod nodes;
mod placement;
mod problem;
mod quorum;
mod quota;
mod ranges;
mod raw;
mod schema;
pub mod settings;
mod sizes;
mod validate;
pub mod versions;

pub use components::Component;
pub use membership::{Leaving, Membership, RemovalError};
pub use names::{ClusterName, HostName, NodeName, Role};
pub use nodes::{CONTROL_PLANE_ROLE, NodeSettings, Taint};
pub use placement::{EvacuationError, HostState, MAX_HOSTS, Move, PlacedHost, Placement, Strategy, Unallocated, UnsafeZone};
pub use problem::Problem;
pub use quorum::{failure_tolerance, quorum};
pub(crate) use quota::largest_etcd_quota;
pub(crate) use ranges::EMULATED_WORKER_CPUS;
pub use ranges::{accepted, parse_number};
pub use raw::{RawSpec, line_of, parse_config};
pub use schema::schema;
pub use settings::{Settings, UserFile};
pub use validate::{validate, validate_existing};

use crate::dilation::Dilation;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use versions::VersionSpec;

/// Maximum number of controllers. etcd recommends at most seven members.
pub const MAX_ETCD: u8 = 7;
/// Maximum number of workers. The address plan reserves this many addresses.
pub const MAX_WORKERS: u8 = 50;
/// Disk size of the node image, and so the minimum size of a root disk.
pub const BASE_DISK_GIB: u64 = 10;

/// A validated cluster specification. Every field is within its range, so later code does not check again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    /// The cluster's name, set by `--cluster`. The default is `ktcw`.
    pub name: ClusterName,
    /// Number of etcd members, 1–7. Each runs on its own controller. Even numbers result only from adding or removing a node.
    pub etcd: u8,
    /// Number of controllers that also run the control plane, 1–`etcd`. These are the first ones.
    pub control_planes: u8,
    /// Number of workers, 0–50.
    pub workers: u8,
    /// Address ranges, isolation and the plugin for the pod network.
    pub network: NetworkSpec,
    /// Memory, CPUs and disk sizes.
    #[serde(rename = "machines")] // existing snapshots record a digest of the stored form
    pub vms: VmSpec,
    /// What the user asked for. The plan records which accelerator was chosen.
    pub accel: AccelChoice,
    /// The time dilation of emulated VMs. If it is `None`, one is chosen that suits the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_dilation: Option<Dilation>,
    /// Guest kernel to boot instead of the image's.
    pub kernel: Option<KernelSpec>,
    /// Settings that `up` can also change on a running cluster.
    #[serde(default, skip_serializing_if = "Settings::is_default")]
    pub settings: Settings,
    /// Versions of Kubernetes and etcd. Only `upgrade` and the restore of a snapshot change them.
    #[serde(default, skip_serializing_if = "VersionSpec::is_default")]
    pub versions: VersionSpec,
    /// Nodes added or removed since the cluster was created.
    #[serde(default, rename = "lineage", skip_serializing_if = "Membership::is_empty")]
    pub membership: Membership,
    /// The hosts that run the nodes. `None`: this computer's own libvirt runs all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<Placement>,
}

/// Address ranges of the cluster. They never overlap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    /// The VM network, a /24. If it is `None`, a free one is chosen.
    pub subnet: Option<Ipv4Net>,
    /// Whether the VMs have no access to other networks, not even through NAT.
    pub isolated: bool,
    /// Pod addresses, a /16. Each worker gets a /24 of it.
    pub pod_cidr: Ipv4Net,
    /// Service (ClusterIP) addresses, /12 to /24.
    pub service_cidr: Ipv4Net,
    /// Whether ktcw-vm or the user sets up the pod network.
    #[serde(default, skip_serializing_if = "Cni::is_built_in")]
    pub cni: Cni,
}

/// The plugin for the pod network. With `none`, the user installs one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Cni {
    /// A bridge on each node, with static routes between the nodes.
    #[default]
    Bridge,
    /// No plugin; Nodes become Ready after you install one.
    None,
}

impl Cni {
    /// Whether ktcw-vm sets up the pod network. If not, Nodes become Ready and add-ons start only after the user has installed a
    /// plugin, so no command may wait for that.
    pub fn is_built_in(&self) -> bool {
        *self == Cni::Bridge
    }
}

/// Size of the VMs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSpec {
    pub(crate) controller_mem_mib: u32,
    pub(crate) worker_mem_mib: u32,
    /// Virtual CPUs of every VM, 1–16. `None`: the plan chooses.
    pub(crate) cpus: Option<u8>,
    /// Virtual size of the etcd data disk, 1–64.
    pub etcd_disk_gib: u16,
    /// Virtual size of the root disk, 10–512. It is an overlay: only written blocks use space on the host.
    pub root_disk_gib: u16,
    /// Virtual size of the disk for the volumes of pods, 1–512.
    pub volume_disk_gib: u16,
}

impl VmSpec {
    /// Memory of a VM with this role, in MiB.
    pub fn memory_mib(&self, role: Role) -> u32 {
        match role {
            Role::Controller => self.controller_mem_mib,
            Role::Worker => self.worker_mem_mib,
        }
    }
}

/// Requested virtualization type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AccelChoice {
    /// KVM if a test guest boots with it, otherwise TCG.
    Auto,
    /// Hardware virtualization.
    Kvm,
    /// Emulation, which works without KVM but is much slower.
    Tcg,
}

/// A guest kernel chosen by the user. Its digest is computed when the plan is made.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelSpec {
    /// An ELF vmlinux or a bzImage on this computer.
    pub path: PathBuf,
    /// Its initial ramdisk. `None`: it boots without one.
    pub initrd: Option<PathBuf>,
    /// Arguments that are appended to the kernel command line.
    pub args: Option<String>,
}
