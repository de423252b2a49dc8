//! Builds and caches the node image: the root disk, kernel and initrd that every node boots from. An image is built from pinned
//! sources and is identified by a hash of its inputs, its key. Progress is reported as [`ImageEvent`]s.
//!
//! ```text
//! images/ ─► inputs (hash keys) ─► build (stages) ─► cache (one directory per key)
//!                                    ├─ container (image archives)
//!                                    └─ command (external tools and their logs)
//! ```

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod accel;
pub mod addons;
pub mod archive;
#[expect(unreachable_pub, reason = "the code of this file is part of the image's key, which exported images must match")]
mod build;
pub mod bundle;
pub mod cache;
mod command;
mod container;
mod error;
mod go;
mod inputs;
mod mirror;
pub mod packages;
mod preflight;
mod prune;
mod recipes;
pub mod release;
pub mod seed;
mod steps;
mod toolchain;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use ktcw_model::version::{Product, Version};
use serde::{Deserialize, Serialize};

pub use build::build_addon;
pub use cache::{CachedImage, MEMORY_IMAGES, cache_dir, find, find_key, list, modified_since_build, verify_image};
pub use error::ImageError;
pub use inputs::{Inputs, addon_programs};
pub use preflight::{MissingTool, needs_root, preflight};
pub use prune::{Current, Pruned, prune};

/// Builds the image of the sources that are embedded in this program, unless the cache has it.
///
/// # Errors
/// See [`preflight`] for the checks before the build. [`ImageError::Tool`] if a step fails; finished steps stay in the cache.
pub fn build(options: &BuildOptions, on: &mut dyn FnMut(ImageEvent)) -> Result<Image, ImageError> {
    for_the_user(options, |options| build::build(options, on))
}

/// Builds one release of Kubernetes or etcd, unless the cache has it. Returns its directory, see [`release`].
///
/// # Errors
/// The version is unknown or cannot be downloaded, the disk is full, or a step fails.
pub fn build_release(
    options: &BuildOptions,
    product: Product,
    version: Version,
    on: &mut dyn FnMut(ImageEvent),
) -> Result<PathBuf, ImageError> {
    for_the_user(options, |options| build::build_release(options, product, version, on))
}

/// Runs a build that installs Debian packages. The user owns its results, even if that step has needed root.
fn for_the_user<T>(options: &BuildOptions, build: impl FnOnce(&BuildOptions) -> Result<T, ImageError>) -> Result<T, ImageError> {
    let built = mirror::with_hidden_login(options, build);
    let handed_over = ktcw_host::root::hand_over(&options.cache).map_err(ImageError::io("changing the owner of", &options.cache));
    built.and_then(|result| handed_over.map(|()| result))
}

/// A complete image. Stored in its directory as `image.json`, with relative paths.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Image {
    /// SHA-256 of all inputs, in hex.
    pub key: String,
    /// Like `key`, but without the Go version among the inputs. See [`find`].
    pub sources_key: String,
    /// `images/KEY` in the cache. In a loaded image, `disk`, `kernel`, `initrd` and `bin` start with it.
    pub dir: PathBuf,
    /// The root disk: qcow2 without a backing file.
    pub disk: PathBuf,
    /// Checksum of `disk`, in hex. Unlike `key`, it differs between two builds of the same inputs.
    pub disk_sha256: String,
    /// The file `vmlinuz`, which QEMU boots directly, without a boot loader.
    pub kernel: PathBuf,
    /// The file `initrd.img` that belongs to `kernel`.
    pub initrd: PathBuf,
    /// Directory of programs that also run on the host: kubectl and the other names of hyperkube, etcd, etcdctl, etcdutl,
    /// containerd, ctr and coredns.
    pub bin: PathBuf,
    /// Size of the disk that the VM sees, in bytes.
    pub virtual_size: u64,
    /// Disk usage of all files of the image, in bytes.
    pub size_bytes: u64,
    /// What the build compiled and installed.
    pub versions: Versions,
    /// The container images that are preloaded on the disk.
    pub containers: Vec<ContainerImage>,
    /// Size and SHA-256 of each file, by path relative to `dir`.
    pub files: BTreeMap<String, FileRecord>,
    /// When the build ended. An import keeps this time.
    pub built_at: jiff::Timestamp,
}

/// Expected size and hash of a file, for [`verify_image`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRecord {
    /// Length of the content, which may differ from the disk usage.
    pub bytes: u64,
    /// The SHA-256 of the content, as 64 lower-case hex digits.
    pub sha256: String,
}

/// The versions of the software in an image. Those of upstream Go programs start with `v`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The version of hyperkube, which contains the control plane, kubelet, kube-proxy and kubectl.
    pub kubernetes: String,
    /// The version of the Go module `go.etcd.io/etcd/server/v3`.
    pub etcd: String,
    /// The version of the container runtime for pods.
    pub containerd: String,
    /// The version of the cluster's DNS server.
    pub coredns: String,
    /// The versions of those programs of add-ons that are in the image.
    #[serde(default)]
    pub addons: BTreeMap<String, String>,
    /// The version of our own program for pod sandboxes, such as `1.0`.
    pub pause: String,
    /// The version of the Go toolchain that built them.
    pub go: String,
    /// Debian point release, from the package `base-files`.
    pub debian: String,
    /// Kernel release, as printed by `uname -r` on a node.
    pub kernel: String,
    /// All installed Debian packages and their versions.
    pub packages: BTreeMap<String, String>,
}

/// A container image that is preloaded on the nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerImage {
    /// Full name with tag: `localhost/ktcw/hyperkube:v1.36.3`.
    pub(crate) name: String,
    /// Image id, the digest of its configuration: `sha256:…`.
    pub(crate) id: String,
    /// Uncompressed size of its layers, in bytes.
    pub(crate) bytes: u64,
    pub(crate) store: Store,
}

/// The container runtime that a container image is loaded into.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Store {
    /// Podman of the root user: control plane, kubelet and kube-proxy.
    Podman,
    /// containerd, namespace `k8s.io`: pods.
    Containerd,
}

/// Options for [`build`].
#[derive(Debug, Clone)]
pub struct BuildOptions {
    /// Root directory of the cache, usually [`cache_dir`]. It is created if it is missing.
    pub cache: PathBuf,
    /// URL of a Debian mirror, `http://…/debian`. Default: `KTCW_MIRROR`, or the one configured for apt on this host.
    pub mirror: Option<String>,
    /// Whether to rebuild everything, even if it is cached.
    pub force: bool,
    /// Measures how many times faster this host is than two reference cores, above 0. Called only if there is something to build.
    pub speed: fn() -> f64,
}

impl BuildOptions {
    /// Options that reuse cached results, use apt's mirror and assume the reference speed.
    pub fn new(cache: impl Into<PathBuf>) -> Self {
        Self { cache: cache.into(), mirror: None, force: false, speed: || 1.0 }
    }
}

/// Progress of an image build. Durations are in real time, and are serialized as seconds.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum ImageEvent {
    /// The image exists already; there is nothing to do.
    Present {
        /// The [`Image::key`] of the cached image.
        key: String,
    },
    /// Another build uses this cache; waiting for it to finish.
    Waiting {
        /// Root directory of the locked cache.
        cache: PathBuf,
    },
    /// The steps of this build, in order.
    Plan {
        /// The [`Image::key`] that the image will have.
        key: String,
        /// Their titles, including those of cached steps.
        steps: Vec<String>,
    },
    /// A step has started.
    Started {
        /// Position among the steps, starting at 0.
        index: usize,
        /// Number of steps, including cached ones.
        total: usize,
        /// The step's title, such as `container images`.
        step: String,
        /// Estimated time for this and all later steps.
        #[serde(serialize_with = "seconds")]
        remaining: Duration,
    },
    /// What the step is doing now.
    Detail {
        /// The step's title or a short name, such as `import`.
        step: String,
        /// A progress message, often from a tool's output.
        line: String,
    },
    /// A step has succeeded.
    Finished {
        /// The same title as in [`ImageEvent::Started`].
        step: String,
        /// Whether its result came from an earlier build.
        cached: bool,
        /// Disk usage of its result.
        bytes: u64,
        /// How long the step took; zero if it was cached.
        #[serde(serialize_with = "seconds")]
        elapsed: Duration,
    },
    /// The image is complete.
    Built {
        /// The [`Image::key`] of the new image.
        key: String,
        /// Disk usage of all its files.
        bytes: u64,
        /// Time of all steps, without the wait for the cache's lock.
        #[serde(serialize_with = "seconds")]
        elapsed: Duration,
    },
}

fn seconds<S: serde::Serializer>(elapsed: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_f64((elapsed.as_secs_f64() * 1000.0).round() / 1000.0)
}

/// The first 12 characters of a key, for display.
pub fn short(key: &str) -> &str {
    key.get(..12).unwrap_or(key)
}

/// The Debian release of the node image.
pub const SUITE: &str = "trixie";
