//! What a host has, as plain data: VMs, networks, pools and volumes, their owners, and the errors of changing them.

mod error;

pub use error::{Cause, HostError, Outage};

use crate::plan::DomainPlan;
use crate::spec::{ClusterName, HostName, NodeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use uuid::Uuid;

/// A domain's state, simplified from libvirt's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DomainState {
    Running,
    Paused,
    /// Paused by QEMU after a write error on the host, usually a full disk.
    PausedIoError,
    ShuttingDown,
    ShutOff,
    Crashed,
    /// Its host is unreachable. It may still be running.
    Unknown,
}

/// A domain as reported by libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedDomain {
    pub name: String,
    pub uuid: Uuid,
    pub state: DomainState,
    /// Memory in MiB and virtual CPUs; of a running VM, those that it has now.
    pub memory_mib: u64,
    pub cpus: u32,
    /// `None`: not created by ktcw-vm.
    pub owner: Option<Owner>,
    /// The node's name in the ownership mark.
    pub node: Option<NodeName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedNetwork {
    pub name: String,
    pub uuid: Uuid,
    pub active: bool,
    pub bridge: Option<String>,
    /// Its own subnets and the destinations of its static routes.
    pub subnets: Vec<ipnet::Ipv4Net>,
    pub owner: Option<Owner>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedPool {
    pub name: String,
    pub uuid: Uuid,
    pub active: bool,
    /// Listed only for active pools of ktcw-vm (of any cluster, and the image pool).
    pub volumes: Vec<ObservedVolume>,
    /// Free bytes on its file system at the pool's last refresh. `None`: the pool is not active.
    pub available: Option<u64>,
    pub owner: Option<Owner>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedVolume {
    pub name: String,
    /// Size for the guest, in bytes.
    pub capacity: u64,
    /// Space used on the host, in bytes.
    pub allocation: u64,
    pub path: String,
}

/// All domains, networks and pools that libvirt knows, including those that ktcw-vm did not create.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedHost {
    pub domains: Vec<ObservedDomain>,
    pub networks: Vec<ObservedNetwork>,
    pub pools: Vec<ObservedPool>,
    /// Only for a fleet: what each reachable host has. The lists above combine them.
    #[serde(skip)]
    pub members: BTreeMap<HostName, ObservedHost>,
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
    pub disk: u64,
    /// The VM's memory without its empty pages: what it uses after a restore.
    pub memory: u64,
}

/// Whether an idempotent call changed anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Done {
    Unchanged,
    Changed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VolumeFormat {
    Qcow2,
    Raw,
}

/// The ownership mark: which cluster a resource belongs to. It is stored in the metadata of domains and networks and in the
/// directory name of pools, and checked before every change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub cluster: ClusterName,
    /// Random, generated when the cluster is created. Distinguishes clusters of the same name.
    pub instance: Uuid,
    /// The cluster's state directory. Used in error messages only.
    pub state_dir: String,
}

impl Owner {
    /// Same cluster name and instance. The state directory is ignored, because it may have been moved.
    pub fn owns(&self, other: &Owner) -> bool {
        self.cluster == other.cluster && self.instance == other.instance
    }
}
