//! `ktcw-vm versions`: the versions of Kubernetes and etcd that can be installed.

use ktcw_image::{cache_dir, release};
use ktcw_model::version::{Product, Version};
use serde::Serialize;
use std::collections::BTreeSet;

/// A line of `ktcw-vm versions`.
#[derive(Debug, Serialize)]
pub struct Available {
    /// Kubernetes or etcd.
    pub product: Product,
    /// An exact patch release.
    pub version: Version,
    /// Whether a new cluster gets it if no version is requested.
    pub default: bool,
    /// Whether it is pinned in the repository. Other patch releases are listed once they are built.
    pub tested: bool,
    /// Whether it is in this computer's image cache.
    pub built: bool,
}

/// All tested or built versions of a product, the newest first.
pub fn list(product: Product) -> Vec<Available> {
    let pinned = release::pinned(product);
    let default = release::defaults().get(product);
    let mut built = release::built(&cache_dir(), product);
    // The node image contains the default version.
    if let Ok(Some(_)) = ktcw_image::find(&cache_dir()) {
        built.extend([default]);
    }
    let all: BTreeSet<Version> = pinned.iter().chain(&built).copied().collect();
    let newest_first = all.into_iter().rev();
    newest_first
        .map(|version| Available {
            product,
            version,
            default: version == default,
            tested: pinned.contains(&version),
            built: built.contains(&version),
        })
        .collect()
}
