//! Releases of Kubernetes and etcd other than those in the node image. Each is built into one container image, which nodes load.
//!
//! `images/PROGRAM/go.mod` pins the default version, and `images/PROGRAM/older/MINOR/go.mod` each older minor version.

use crate::command::Tool;
use crate::inputs::{Inputs, SOURCES, Source, module_version};
use crate::{ImageError, cache};
use ktcw_model::version::{Product, Releases, Version, VersionRequest};
use std::path::{Path, PathBuf};

/// Name of the container image in a release's directory. The programs are next to it.
pub const ARCHIVE: &str = "image.tar";

fn upstream_module(product: Product) -> &'static str {
    match product {
        Product::Kubernetes => "k8s.io/kubernetes",
        Product::Etcd => "go.etcd.io/etcd/server/v3",
    }
}

/// Each pinned version, and its directory below `images/`.
fn pins(product: Product) -> impl Iterator<Item = (Version, &'static str)> {
    SOURCES.iter().filter(move |source| source.path.starts_with(product.program())).filter_map(move |source| {
        let directory = source.path.strip_suffix("/go.mod")?;
        Some((module_version(source.text, upstream_module(product))?.parse().ok()?, directory))
    })
}

/// The pinned release of each minor version, the newest first.
pub fn pinned(product: Product) -> Vec<Version> {
    let mut versions: Vec<Version> = pins(product).map(|(version, _)| version).collect();
    versions.sort_by(|a, b| b.cmp(a));
    versions
}

/// The versions in the node image.
pub fn defaults() -> Releases {
    let newest = |product| pinned(product).first().copied().unwrap_or_default();
    Releases { kubernetes: newest(Product::Kubernetes), etcd: newest(Product::Etcd) }
}

/// The release that a request means. Without a patch number, it is the pinned one.
///
/// # Errors
/// [`ImageError::UnknownVersion`]. Only a build finds out whether a patch release exists.
pub fn choose(product: Product, request: VersionRequest) -> Result<Version, ImageError> {
    let pin = pinned(product).into_iter().find(|pin| pin.minor == request.minor);
    let pin = pin.ok_or(ImageError::UnknownVersion { product, minor: request.minor })?;
    Ok(Version { patch: request.patch.unwrap_or(pin.patch), ..pin })
}

/// The pinned minor versions for a message, such as `1.37, 1.36`.
pub(crate) fn minor_versions(product: Product) -> String {
    pinned(product).iter().map(|pin| pin.minor.to_string()).collect::<Vec<_>>().join(", ")
}

/// The directory of a release, if it is built.
pub fn find(cache: &Path, product: Product, version: Version) -> Option<PathBuf> {
    cache::find_stage(cache, &stage_name(product, version), &key(product, version).ok()?)
}

/// All releases of a product that are built.
pub fn built(cache: &Path, product: Product) -> Vec<Version> {
    let names = std::fs::read_dir(cache.join("stages")).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let versions = names.filter_map(|name| name.to_str()?.split('-').nth(2)?.parse().ok());
    versions.filter(|version| find(cache, product, *version).is_some()).collect()
}

pub(crate) fn stage_name(product: Product, version: Version) -> String {
    format!("release-{}-{version}", product.program())
}

/// The key of a release in the cache. It does not depend on the Go version, so a release can be found without Go.
///
/// # Errors
/// [`ImageError::UnknownVersion`] if the minor version is not pinned.
pub fn key(product: Product, version: Version) -> Result<String, ImageError> {
    Ok(inputs(product, version, "")?.release_key(product))
}

/// The embedded inputs, with the pins of this release in place of the default ones.
pub(crate) fn inputs(product: Product, version: Version, go_version: &str) -> Result<Inputs, ImageError> {
    let pin = pins(product).find(|(pin, _)| pin.minor == version.minor);
    let (pin, directory) = pin.ok_or(ImageError::UnknownVersion { product, minor: version.minor })?;
    let mut inputs = Inputs::embedded(go_version);
    let pinned_text = |file: &str| {
        let path = format!("{directory}/{file}");
        SOURCES.iter().find(|source| source.path == path).map_or("", |source| source.text)
    };
    for Source { path, text } in &mut inputs.sources {
        match path.strip_prefix(product.program()) {
            // Sources are static. This leaks a few kilobytes, a few times in each command.
            Some("/go.mod") => *text = with_patch(pinned_text("go.mod"), pin, version).leak(),
            Some("/go.sum") => *text = pinned_text("go.sum"),
            _ => {}
        }
    }
    Ok(inputs)
}

/// Changes a `go.mod` to another patch release. Kubernetes v1.N.P publishes its parts as v0.N.P.
fn with_patch(go_mod: &str, pin: Version, wanted: Version) -> String {
    let tags = |version: Version| [format!("v{version}"), format!("v0.{}.{}", version.minor.1, version.patch)];
    let (old, new) = (tags(pin), tags(wanted));
    let change = |line: &str| {
        let is_upstream = ["k8s.io/", "go.etcd.io/etcd/"].iter().any(|prefix| line.trim_start().starts_with(prefix));
        let replacement = |word: &str| old.iter().position(|tag| is_upstream && tag == word).map(|at| new[at].as_str());
        line.split(' ').map(|word| replacement(word).unwrap_or(word)).collect::<Vec<_>>().join(" ") + "\n"
    };
    go_mod.lines().map(change).collect()
}

/// Asks the Go module proxy whether a release exists.
pub(crate) fn check_published(product: Product, version: Version) -> Result<(), ImageError> {
    let module = format!("{}@v{version}", upstream_module(product));
    let listed = Tool::new("go").args(["list", "-m", &module]).directory("/").output();
    listed.map(drop).map_err(|reason| ImageError::Unavailable { product, version, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_image_has_the_newest_pins() {
        let versions = Inputs::embedded("").versions();
        assert_eq!((versions.kubernetes.parse(), versions.etcd.parse()), (Ok(defaults().kubernetes), Ok(defaults().etcd)));
    }

    #[test]
    fn every_release_has_its_own_pins_and_key() {
        let mut keys = std::collections::BTreeSet::new();
        for product in Product::ALL {
            for version in pinned(product).into_iter().flat_map(|pin| [pin, Version { patch: 77, ..pin }]) {
                let go_mod = inputs(product, version, "").unwrap().text(&format!("{}/go.mod", product.program()));
                assert_eq!(module_version(go_mod, upstream_module(product)).unwrap().parse(), Ok(version));
                assert!(keys.insert(key(product, version).unwrap()));
            }
        }
        assert!(matches!(choose(Product::Etcd, "2.3".parse().unwrap()), Err(ImageError::UnknownVersion { .. })));
    }

    #[test]
    fn another_patch_release_changes_only_upstreams_own_modules() {
        let go_mod = |patch: u8| {
            format!(
                "\tk8s.io/kubernetes v1.36.{patch}\n\tk8s.io/api => k8s.io/api v0.36.{patch}\n\texample.org/protobuf v1.36.3\n"
            )
        };
        assert_eq!(with_patch(&go_mod(3), "1.36.3".parse().unwrap(), "1.36.8".parse().unwrap()), go_mod(8));
    }
}
