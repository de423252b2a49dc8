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
mod build;
pub mod bundle;
pub mod cache;
mod command;
mod container;
pub mod distro;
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
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::distro::Family;
use ktcw_model::version::{Minor, Product, Version};
use serde::{Deserialize, Serialize};

pub use build::{build, build_addon, build_release};
pub use cache::{CachedImage, MEMORY_IMAGES, cache_dir, find, find_key, list, modified_since_build, verify_image};
pub use command::installed;
pub use inputs::{ImageNames, Inputs, addon_programs};
pub use preflight::{MissingTool, preflight};
pub use prune::{Pruned, prune};

/// A complete image. Stored in its directory as `image.json`, with relative paths.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Image {
    /// SHA-256 of all inputs, in hex.
    pub key: String,
    /// The same without the Go version, see [`find`].
    pub sources_key: String,
    pub dir: PathBuf,
    /// The root disk: qcow2 without a backing file.
    pub disk: PathBuf,
    pub disk_sha256: String,
    pub kernel: PathBuf,
    pub initrd: PathBuf,
    /// Directory of programs that also run on the host: kubectl and the other names of hyperkube, etcd, etcdctl, etcdutl,
    /// containerd, ctr and coredns.
    pub bin: PathBuf,
    /// Size of the disk that the VM sees, in bytes.
    pub virtual_size: u64,
    /// Disk usage of all files of the image, in bytes.
    pub size_bytes: u64,
    pub versions: Versions,
    pub containers: Vec<ContainerImage>,
    /// Size and SHA-256 of each file, by path relative to `dir`.
    pub files: BTreeMap<String, FileRecord>,
    pub built_at: jiff::Timestamp,
}

/// Expected size and hash of a file, for [`verify_image`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRecord {
    pub bytes: u64,
    pub sha256: String,
}

/// Versions of the software in an image. Those of Go programs start with `v`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub kubernetes: String,
    pub etcd: String,
    pub containerd: String,
    pub coredns: String,
    /// Versions of those programs of add-ons that are in the image.
    #[serde(default)]
    pub addons: BTreeMap<String, String>,
    pub pause: String,
    /// Version of the Go toolchain that built them.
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
    pub name: String,
    /// Image id, the digest of its configuration: `sha256:…`.
    pub id: String,
    /// Uncompressed size of its layers, in bytes.
    pub bytes: u64,
    pub store: Store,
}

/// The container runtime that a container image is loaded into.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Store {
    /// Podman of the root user: control plane, kubelet and kube-proxy.
    Podman,
    /// containerd, namespace `k8s.io`: pods.
    Containerd,
}

/// Options for [`build`].
#[derive(Debug, Clone)]
pub struct BuildOptions {
    pub cache: PathBuf,
    /// URL of a Debian mirror, `http://…/debian`. Default: the one configured for apt on this host.
    pub mirror: Option<String>,
    /// Rebuild everything, even if it is cached.
    pub force: bool,
    /// Measures how many times faster this host is than two reference cores, above 0. Called only if there is something to build.
    pub speed: fn() -> f64,
}

impl BuildOptions {
    pub fn new(cache: impl Into<PathBuf>) -> Self {
        Self { cache: cache.into(), mirror: None, force: false, speed: || 1.0 }
    }
}

/// Progress of an image build.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum ImageEvent {
    /// The image exists already; there is nothing to do.
    Present { key: String },
    /// Another build uses this cache; waiting for it to finish.
    Waiting { cache: PathBuf },
    /// The steps of this build, in order.
    Plan { key: String, steps: Vec<String> },
    /// A step has started; `index` starts at 0. `remaining`: an estimate for this and all later steps.
    Started {
        index: usize,
        total: usize,
        step: String,
        #[serde(serialize_with = "seconds")]
        remaining: Duration,
    },
    /// What the step is doing now.
    Detail { step: String, line: String },
    /// A step has succeeded. `cached`: its result came from an earlier build.
    Finished {
        step: String,
        cached: bool,
        bytes: u64,
        #[serde(serialize_with = "seconds")]
        elapsed: Duration,
    },
    /// The image is complete; `bytes` is the size of all its files.
    Built {
        key: String,
        bytes: u64,
        #[serde(serialize_with = "seconds")]
        elapsed: Duration,
    },
}

fn seconds<S: serde::Serializer>(elapsed: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_f64((elapsed.as_secs_f64() * 1000.0).round() / 1000.0)
}

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("{} needed to build the image {}: {}",
        if missing.len() == 1 { "a tool" } else { "tools" },
        if missing.len() == 1 { "is missing" } else { "are missing" },
        missing.iter().map(|tool| tool.to_string()).collect::<Vec<_>>().join(", "))]
    MissingTools { missing: Vec<MissingTool>, family: Family },

    #[error("{} cannot create the namespaces needed to build the image: {reason}",
        if *root { "root" } else { "an unprivileged user" })]
    Namespaces {
        root: bool,
        reason: String,
        /// Command with which the user can build the image as root.
        sudo_command: String,
    },

    #[error("{product} {minor} is not available; accepted: {}, or a patch release of these", release::minor_versions(*product))]
    UnknownVersion { product: Product, minor: Minor },

    #[error("{product} {version} is not published, or cannot be downloaded: {reason}")]
    Unavailable { product: Product, version: Version, reason: String },

    #[error("{wanted} is not on this computer, and building it needs Go: {reason}")]
    NoCompiler { wanted: String, reason: String },

    #[error("could not import the image: {0}")]
    Bundle(#[from] bundle::BundleError),

    #[error("no Debian mirror found in this host's apt sources")]
    NoMirror,

    #[error("{url:?} is not a valid URL of a Debian mirror: expected http://… or https://…")]
    BadMirror { url: String },

    #[error("could not download the Debian packages: {reason}")]
    Packages { reason: String },

    #[error("not enough disk space for the image in {path}: {free} MiB free, {needed} MiB needed", path = path.display())]
    InsufficientSpace { path: PathBuf, free: u64, needed: u64 },

    /// `how`: how the command failed. `last`: the last lines of its output.
    #[error("{step}: `{command}` {how}; log: {log}{}", tail(last), log = log.display())]
    Tool { step: String, command: String, how: String, log: PathBuf, last: Vec<String> },

    #[error("image {key} in {dir} is damaged: {what}", key = short(key), dir = dir.display())]
    Damaged { key: String, dir: PathBuf, what: String },

    #[error("{doing} {path}", path = path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },

    #[error("another build has locked the image cache {path} for {minutes} minutes", path = path.display())]
    Busy { path: PathBuf, minutes: u64 },
}

impl ImageError {
    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        match self {
            Self::MissingTools { missing, family } => {
                Some(format!("ktcw-vm image import FILE; or to build the image: {}", preflight::install_hint(missing, *family)))
            }
            Self::Packages { .. } => Some("check `packages` and `mirror` in the table [debian] of the config file".to_owned()),
            Self::NoCompiler { .. } => {
                Some("import an image that contains it: ktcw-vm image import FILE; or install Go".to_owned())
            }
            Self::Bundle(error) => Some(error.hint().to_owned()),
            Self::Namespaces { root: true, .. } => {
                Some("run it where root can mount file systems (not in an unprivileged container)".to_owned())
            }
            Self::Namespaces { root: false, sudo_command, .. } => Some(format!(
                "run `make images`, which builds the image with sudo and makes you its owner; or build it as root: {sudo_command}; \
                 or allow user namespaces: add `USER:100000:65536` to /etc/subuid and /etc/subgid, and run `sysctl \
                 kernel.unprivileged_userns_clone=1` (Ubuntu: kernel.apparmor_restrict_unprivileged_userns=0)"
            )),
            Self::UnknownVersion { .. } => Some("ktcw-vm versions".to_owned()),
            Self::Unavailable { product, version, .. } => Some(format!(
                "`ktcw-vm versions` lists the tested versions. If this one exists, check the network and `go env GOPROXY`, then run: \
                 ktcw-vm image build --{} {version}",
                product.option()
            )),
            Self::NoMirror | Self::BadMirror { .. } => Some(
                "choose one from www.debian.org/mirror/list, for example: ktcw-vm image build --mirror \
                 http://ARCHIVE/debian (or make up MIRROR=http://ARCHIVE/debian)"
                    .to_owned(),
            ),
            Self::InsufficientSpace { .. } => {
                Some("free up space, run `ktcw-vm image prune`, or set KTCW_CACHE_DIR to a directory on a larger disk".to_owned())
            }
            Self::Damaged { .. } => Some("rebuild it: ktcw-vm image build --force; or import it again".to_owned()),
            Self::Busy { path, .. } => {
                Some(format!("wait for it to finish, or find its process: fuser {}", path.join("lock").display()))
            }
            Self::Tool { last, .. } if last.iter().any(|line| is_network_error(line)) => Some(
                "a download failed: check `go env GOPROXY` for Go modules and --mirror for Debian packages, then run \
                 `ktcw-vm image build` again; it reuses finished steps"
                    .to_owned(),
            ),
            Self::Tool { .. } | Self::Io { .. } => None,
        }
    }

    fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { doing, path, source }
    }
}

/// Whether a line of output is a network error of Go or apt.
fn is_network_error(line: &str) -> bool {
    const MESSAGES: [&str; 9] = [
        "dial tcp",
        "no such host",
        "TLS handshake timeout",
        "i/o timeout",
        "Could not connect to",
        "Could not resolve",
        "Unable to connect to",
        "Connection failed",
        "Temporary failure resolving",
    ];
    MESSAGES.iter().any(|message| line.contains(message))
}

/// The first 12 characters of a key, for display.
pub fn short(key: &str) -> &str {
    key.get(..12).unwrap_or(key)
}

fn tail(lines: &[String]) -> String {
    lines.iter().map(|line| format!("\n  {line}")).collect()
}

/// The Debian release of the node image.
pub const SUITE: &str = "trixie";
