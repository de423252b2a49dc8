//! Names of libvirt storage pools and volumes. `down` deletes only volumes whose names match the patterns here.

use super::{Resolved, identity};
use crate::spec::{ClusterSpec, HostName, NodeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use uuid::Uuid;

/// Name prefix of a cluster's own pool; the cluster's name follows.
pub const POOL_PREFIX: &str = "ktcw-";

/// Name of the pool for images, which all clusters share. Cluster names have no dots, so it cannot conflict with a cluster's
/// pool.
pub const IMAGE_POOL: &str = "ktcw.images";

/// The number of hex digits of a digest that go into the name of a volume.
const SHORT_DIGEST_LENGTH: usize = 16;

fn short(digest: &str) -> String {
    digest.chars().take(SHORT_DIGEST_LENGTH).collect()
}

/// Whether a volume in the image pool has a name that this program uses. Other volumes belong to someone else.
pub fn is_image(volume: &str) -> bool {
    let stem = volume.strip_suffix(".qcow2").unwrap_or(volume);
    stem.split_once('-').is_some_and(|(kind, digest)| {
        let hex = digest.len() == SHORT_DIGEST_LENGTH && digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        hex && ["base", "kernel", "initrd"].contains(&kind)
    })
}

/// Whether a volume in a cluster's own pool has the name of a node's disk. Other volumes belong to someone else.
pub fn is_disk(volume: &str) -> bool {
    let node = ["-root.qcow2", "-etcd.qcow2", "-volumes.qcow2", "-seed.iso"].iter().find_map(|end| volume.strip_suffix(end));
    node.is_some_and(|node| NodeName::parse(node).is_ok())
}

/// libvirt pools and volumes. Clusters share base images and kernels, which are named after their digests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoragePlan {
    /// Pool for this cluster's volumes: `ktcw-<cluster>`.
    pub pool: String,
    /// The UUID of that pool, derived from the cluster's name.
    pub pool_uuid: Uuid,
    /// Pool shared by all clusters: `ktcw.images`.
    pub image_pool: String,
    /// The UUID of the shared pool, which is the same for all clusters.
    pub image_pool_uuid: Uuid,
    /// `base-<digest>.qcow2` in the image pool: the backing file of the root disks.
    pub base_volume: String,
    /// `kernel-<digest>` in the image pool: the user's kernel, or else the image's.
    pub kernel_volume: String,
    /// `initrd-<digest>` in the image pool. `None`: the user's kernel boots without an initial ramdisk.
    pub initrd_volume: Option<String>,
    /// The host that has each node's volumes. Empty: this computer has all of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosts: BTreeMap<NodeName, HostName>,
}

impl StoragePlan {
    /// The host of a node's disk (`worker-0-root.qcow2`) or console log (`lab-worker-0.console.log`).
    pub fn host_of(&self, volume: &str) -> Option<&HostName> {
        let cluster = self.pool.strip_prefix(POOL_PREFIX)?;
        let is_own = |node: &NodeName| volume.starts_with(&format!("{node}-")) && is_disk(volume);
        let is_log = |node: &NodeName| volume.starts_with(&format!("{cluster}-{node}."));
        self.hosts.iter().find(|(node, _)| is_own(node) || is_log(node)).map(|(_, host)| host)
    }

    /// Only the image pool, without volumes or a cluster's pool. Used to remove that pool together with the last cluster.
    pub fn shared() -> StoragePlan {
        StoragePlan {
            pool: String::new(),
            pool_uuid: Uuid::nil(),
            image_pool: IMAGE_POOL.to_owned(),
            image_pool_uuid: identity::shared_uuid("images"),
            base_volume: String::new(),
            kernel_volume: String::new(),
            initrd_volume: None,
            hosts: BTreeMap::new(),
        }
    }
}

/// The pools and volumes of a cluster.
pub(super) fn of_cluster(spec: &ClusterSpec, resolved: &Resolved) -> StoragePlan {
    let image = &resolved.image;
    let (kernel, initrd) = match &resolved.kernel {
        Some(kernel) => (&kernel.sha256, kernel.initrd_sha256.as_ref()),
        None => (&image.kernel_sha256, Some(&image.initrd_sha256)),
    };
    StoragePlan {
        pool: format!("{POOL_PREFIX}{}", spec.name),
        pool_uuid: identity::uuid(&spec.name, "pool"),
        base_volume: format!("base-{}.qcow2", short(&image.disk_sha256)),
        kernel_volume: format!("kernel-{}", short(kernel)),
        initrd_volume: initrd.map(|digest| format!("initrd-{}", short(digest))),
        hosts: spec.placement.as_ref().map(|placement| placement.nodes.clone()).unwrap_or_default(),
        ..StoragePlan::shared()
    }
}
