//! The disks that faults can affect, and where pods keep their data.

use ktcw_model::plan::VOLUMES_DIR;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;
use std::time::Duration;

/// A disk that a node uses through the device mapper, so that it can stall, slow down or fail. The system disk cannot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DataDisk {
    /// A controller's disk for etcd, at `/var/lib/etcd`.
    Etcd,
    /// The disk for the volumes of pods, at `/var/lib/volumes`.
    Volumes,
}

impl DataDisk {
    /// The disk's name in `/dev/mapper`, which is also the name of its mount point in `/var/lib`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            DataDisk::Etcd => "etcd",
            DataDisk::Volumes => "volumes",
        }
    }
}

impl fmt::Display for DataDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DataDisk::Etcd => "etcd disk",
            DataDisk::Volumes => "volume disk",
        })
    }
}

/// The disk that runs out of space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FilledDisk {
    /// The disk for the volumes of pods. It stays full until the repair.
    #[default]
    Volumes,
    /// The disk for images, logs, `emptyDir` and `hostPath`. The kubelet evicts pods to free space.
    System,
}

impl fmt::Display for FilledDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FilledDisk::Volumes => "volume disk",
            FilledDisk::System => "system disk",
        })
    }
}

/// The disks that stop before a power cut, so that everything written meanwhile is still in memory when the power fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Stall {
    /// Each disk with the node that has it.
    pub disks: Vec<(NodeName, DataDisk)>,
    /// Milliseconds of cluster time, counted from when the last disk has stopped.
    pub ms: u32,
}

impl Stall {
    /// The cluster time from the stop of the last disk to the power cut.
    pub fn length(&self) -> Duration {
        Duration::from_millis(self.ms.into())
    }
}

/// A volume of a pod that can keep data through a reboot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Volume {
    /// A persistent volume claim, with its name.
    Claim(String),
    /// A `hostPath` volume, with its absolute path on the node.
    HostPath(String),
    /// An `emptyDir` on the disk of the node, with the name of the volume. Its data ends with the pod.
    EmptyDir(String),
    /// Any other volume, with a description such as `volume backups`.
    Other(String),
}

impl Volume {
    /// The name of its claim, or `None` if it is another kind of volume.
    pub fn claim(&self) -> Option<&str> {
        match self {
            Volume::Claim(name) => Some(name),
            Volume::HostPath(_) | Volume::EmptyDir(_) | Volume::Other(_) => None,
        }
    }
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Volume::Claim(name) => write!(f, "claim {name}"),
            Volume::HostPath(path) => write!(f, "hostPath {path}"),
            Volume::EmptyDir(name) => write!(f, "emptyDir {name}"),
            Volume::Other(description) => f.write_str(description),
        }
    }
}

/// A volume together with the pod that has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PodVolume {
    /// The pod's name.
    pub pod: String,
    /// One of that pod's volumes.
    pub volume: Volume,
}

impl fmt::Display for PodVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.volume, self.pod)
    }
}

/// What holds the files below some path of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Storage {
    /// The container's own file system, which ends with it.
    Container,
    /// An `emptyDir` in memory, with the name of the volume.
    Memory(String),
    /// A volume on some disk.
    Volume(Volume),
}

impl Storage {
    /// The volume, or `None` if this storage cannot keep data through a reboot.
    pub fn volume(&self) -> Option<&Volume> {
        match self {
            Storage::Volume(volume) => Some(volume),
            Storage::Container | Storage::Memory(_) => None,
        }
    }

    /// The name of its claim, or `None` if it is another kind of storage.
    pub fn claim(&self) -> Option<&str> {
        self.volume()?.claim()
    }
}

/// Whether an absolute path on a node lies on its volume disk.
pub(crate) fn is_on_volume_disk(path: &str) -> bool {
    Path::new(path).starts_with(VOLUMES_DIR)
}
