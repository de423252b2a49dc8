//! The versions of Kubernetes and etcd in a specification, for the cluster and for single nodes.

use crate::spec::NodeName;
use crate::version::Releases;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The versions that a cluster runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionSpec {
    /// The versions of all nodes, or `None` if they are the versions in the node image.
    pub cluster: Option<Releases>,
    /// During an upgrade: the nodes that run other versions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<NodeName, Releases>,
}

impl VersionSpec {
    /// Lets all nodes run `releases`. They are recorded only if they differ from `image`, the versions in the node image.
    pub fn uniform(releases: Releases, image: Releases) -> VersionSpec {
        VersionSpec { cluster: (releases != image).then_some(releases), nodes: BTreeMap::new() }
    }

    /// Whether no version is recorded, so that all nodes run those of the node image.
    pub fn is_default(&self) -> bool {
        *self == VersionSpec::default()
    }

    /// The node's own versions during an upgrade, or else the cluster's, or else the versions in the node `image`.
    pub fn of(&self, node: &NodeName, image: Releases) -> Releases {
        self.nodes.get(node).copied().or(self.cluster).unwrap_or(image)
    }
}
