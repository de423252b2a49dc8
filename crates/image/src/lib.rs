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
pub mod requirements;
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
pub use command::{installed, outer_network};
pub use inputs::{Inputs, addon_programs};
pub use preflight::{MissingTool, preflight};
pub use prune::{Pruned, prune};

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
    /// URL of a Debian mirror, `http://…/debian`. Default: the one configured for apt on this host.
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

/// Why an image, an add-on or a release could not be built, imported or read. [`ImageError::hint`] suggests a remedy.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// The host lacks something that the build needs.
    #[error("{} needed to build the image {}: {}",
        if missing.len() == 1 { "a tool" } else { "tools" },
        if missing.len() == 1 { "is missing" } else { "are missing" },
        missing.iter().map(|tool| tool.to_string()).collect::<Vec<_>>().join(", "))]
    MissingTools {
        /// All missing tools, so that the user can install them at once.
        missing: Vec<MissingTool>,
        /// The host's distribution, which determines the install command in the hint.
        family: Family,
    },

    /// The host does not allow the Linux namespaces in which the build mounts file systems and changes owners.
    #[error("{} cannot create the namespaces needed to build the image: {reason}",
        if *root { "root" } else { "an unprivileged user" })]
    Namespaces {
        /// Whether the attempt was made as root.
        root: bool,
        /// How the test command failed.
        reason: String,
        /// Command with which the user can build the image as root.
        sudo_command: String,
    },

    /// This program has no pinned sources for a minor version.
    #[error("{product} {minor} is not available; accepted: {}, or a patch release of these", release::minor_versions(*product))]
    UnknownVersion {
        /// Kubernetes or etcd.
        product: Product,
        /// The requested version, without its patch number.
        minor: Minor,
    },

    /// The Go module proxy does not have a release, or cannot be reached.
    #[error("{product} {version} is not published, or cannot be downloaded: {reason}")]
    Unavailable {
        /// Kubernetes or etcd.
        product: Product,
        /// The requested release.
        version: Version,
        /// The error of `go list`.
        reason: String,
    },

    /// Something must be compiled, but there is no usable Go toolchain.
    #[error("{wanted} is not on this computer, and building it needs Go: {reason}")]
    NoCompiler {
        /// What was to be built, such as `add-on ingress`.
        wanted: String,
        /// Why Go cannot be used.
        reason: String,
    },

    /// A bundle could not be downloaded, or was rejected.
    #[error("could not import the image: {0}")]
    Bundle(#[from] bundle::BundleError),

    /// No Debian mirror was given, and apt's configuration names none.
    #[error("no Debian mirror found in this host's apt sources")]
    NoMirror,

    /// The address of the Debian mirror is malformed.
    #[error("{url:?} is not a valid URL of a Debian mirror: expected http://… or https://…")]
    BadMirror {
        /// The rejected text.
        url: String,
    },

    /// The additional Debian packages of a cluster could not be downloaded.
    #[error("could not download the Debian packages: {reason}")]
    Packages {
        /// The missing prerequisite or the end of apt's output, on one line.
        reason: String,
    },

    /// The check for free disk space failed before the work started.
    #[error("not enough disk space for the image in {path}: {free} MiB free, {needed} MiB needed", path = path.display())]
    InsufficientSpace {
        /// A directory on the file system that was checked.
        path: PathBuf,
        /// Space available to unprivileged users, in MiB.
        free: u64,
        /// Total space required, in MiB.
        needed: u64,
    },

    /// An external program failed.
    #[error("{step}: `{command}` {how}; log: {log}{}", tail(last), log = log.display())]
    Tool {
        /// Title of the step that ran it.
        step: String,
        /// Its command line, for display.
        command: String,
        /// How it failed, as a phrase that follows the command in the message.
        how: String,
        /// The file with the step's output.
        log: PathBuf,
        /// The last lines of its output; may be empty.
        last: Vec<String>,
    },

    /// The files of a cached image are missing or do not match its `image.json`.
    #[error("image {key} in {dir} is damaged: {what}", key = short(key), dir = dir.display())]
    Damaged {
        /// The full [`Image::key`]; the message shortens it.
        key: String,
        /// The image's directory in the cache.
        dir: PathBuf,
        /// The first defect found.
        what: String,
    },

    /// A file operation failed.
    #[error("{doing} {path}", path = path.display())]
    Io {
        /// The words before the path in the message, such as `writing`.
        doing: &'static str,
        /// The file or directory concerned.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },

    /// Another process did not release the cache's lock in time.
    #[error("another build has locked the image cache {path} for {minutes} minutes", path = path.display())]
    Busy {
        /// Root directory of the cache.
        path: PathBuf,
        /// How long this process waited, in real time.
        minutes: u64,
    },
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
