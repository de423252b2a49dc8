//! What a host has, as plain data: VMs, networks, pools and volumes, their owners, and the errors of changing them.

mod error;

pub use error::{HostError, Outage, OutageCause};

use crate::plan::DomainPlan;
use crate::spec::{ClusterName, HostName, NodeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use uuid::Uuid;

/// A domain's state, simplified from libvirt's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DomainState {
    /// QEMU runs the guest, which may still be booting.
    Running,
    /// Its CPUs are stopped, and it keeps its memory.
    Paused,
    /// Paused by QEMU after a write error on the host, usually a full disk.
    PausedIoError,
    /// It is being shut down, but is not off yet.
    ShuttingDown,
    /// It is defined, but has no QEMU process.
    ShutOff,
    /// libvirt reports that the guest has crashed.
    Crashed,
    /// Its host is unreachable. It may still be running.
    Unknown,
}

/// A domain as reported by libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedDomain {
    /// The domain's name, which is `<cluster>-<node>` for the VM of a node.
    pub name: String,
    /// Its unique identifier in libvirt.
    pub uuid: Uuid,
    /// Its state at the time of the observation.
    pub state: DomainState,
    /// The guest's memory. For a running VM, the amount that it has now.
    pub memory_mib: u64,
    /// Number of virtual CPUs. For a running VM, the number that it has now.
    pub cpus: u32,
    /// The cluster that owns it, or `None` if ktcw-vm did not create it.
    pub owner: Option<Owner>,
    /// The node's name in the ownership mark.
    pub node: Option<NodeName>,
}

/// A virtual network as reported by libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedNetwork {
    /// The network's name, which is `ktcw-<cluster>` for a cluster's network.
    pub name: String,
    /// Its unique identifier in libvirt.
    pub uuid: Uuid,
    /// Whether it is started, and not only defined.
    pub active: bool,
    /// The name of its Linux bridge. `None`: its definition names none.
    pub bridge: Option<String>,
    /// Its own subnets and the destinations of its static routes.
    pub subnets: Vec<ipnet::Ipv4Net>,
    /// The cluster that owns it, or `None` if ktcw-vm did not create it.
    pub owner: Option<Owner>,
}

/// A storage pool as reported by libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedPool {
    /// The pool's name, which is `ktcw-<cluster>` for a cluster's own pool.
    pub name: String,
    /// Its unique identifier in libvirt.
    pub uuid: Uuid,
    /// Whether it is started, and not only defined.
    pub active: bool,
    /// The pool's volumes. They are listed only for active pools of ktcw-vm (of any cluster, and the image pool).
    pub volumes: Vec<ObservedVolume>,
    /// Free bytes on its file system; on this computer, without those that are reserved for root. `None`: the pool is not active.
    pub available: Option<u64>,
    /// The cluster that owns it, or `None` if it has no cluster's ownership mark.
    pub owner: Option<Owner>,
}

/// A volume of a storage pool as reported by libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedVolume {
    /// The volume's name, which is unique within its pool, such as `worker-0-root.qcow2`.
    pub name: String,
    /// Size for the guest, in bytes.
    pub capacity: u64,
    /// Space used on the host, in bytes.
    pub allocation: u64,
    /// The path of its file on the host.
    pub path: String,
}

/// All domains, networks and pools that libvirt knows, including those that ktcw-vm did not create.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedHost {
    /// The VMs, including those that are shut off.
    pub domains: Vec<ObservedDomain>,
    /// The virtual networks, including inactive ones.
    pub networks: Vec<ObservedNetwork>,
    /// The storage pools, including inactive ones.
    pub pools: Vec<ObservedPool>,
    /// Only for a fleet: what each reachable host has. The lists above combine them.
    #[serde(skip)]
    pub members: BTreeMap<HostName, ObservedHost>,
    /// Only for a fleet: the hosts that did not answer, each with the reason.
    #[serde(skip)]
    pub unreachable: BTreeMap<HostName, Outage>,
}

impl ObservedHost {
    /// The state of a planned VM. `None`: it is not defined.
    pub fn state_of(&self, domain: &DomainPlan) -> Option<DomainState> {
        let seen = match &domain.host {
            Some(host) if self.unreachable.contains_key(host) => return Some(DomainState::Unknown),
            Some(host) => self.members.get(host).unwrap_or(self),
            None => self,
        };
        seen.domains.iter().find(|found| found.name == domain.name).map(|found| found.state)
    }

    /// The errors of the hosts that did not answer.
    pub fn outages(&self) -> impl Iterator<Item = HostError> {
        self.unreachable.iter().map(|(host, outage)| outage.error(host))
    }
}

/// Bytes that a snapshot takes in a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotSize {
    /// The blocks of the disk's content that the snapshot refers to.
    pub disk: u64,
    /// The VM's memory without its empty pages: what it uses after a restore.
    pub memory: u64,
}

/// Whether an idempotent call changed anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    /// The resource was already in the wanted state.
    Unchanged,
    /// The call created, changed or deleted something.
    Changed,
}

/// How a volume's file stores its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeFormat {
    /// QEMU's copy-on-write format, which supports backing files and snapshots.
    Qcow2,
    /// The plain bytes, as for a kernel or an ISO image.
    Raw,
}

/// The ownership mark: which cluster a resource belongs to. It is stored in the metadata of domains and networks and in the
/// directory name of pools, and checked before every change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The cluster's name, which alone does not prove ownership.
    pub cluster: ClusterName,
    /// A random id, generated when the cluster is created. It distinguishes clusters of the same name.
    pub instance: Uuid,
    /// The cluster's state directory. Used in error messages only.
    pub state_dir: String,
}

impl Owner {
    /// Whether both marks have the same cluster name and instance. The state directory is ignored, because it may have been
    /// moved.
    pub fn owns(&self, other: &Owner) -> bool {
        self.cluster == other.cluster && self.instance == other.instance
    }
}
