//! The errors of building, importing and reading images, and hints on how to fix them.

use crate::{MissingTool, bundle, preflight, release, short};
use ktcw_host::distro::Family;
use ktcw_model::version::{Minor, Product, Version};
use std::io;
use std::path::{Path, PathBuf};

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
        /// The rejected text, without a login.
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
        /// The full [`Image::key`](crate::Image::key); the message shortens it.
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
            Self::Namespaces { root: false, .. } => Some("ktcw-vm image build, which uses sudo for this step".to_owned()),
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

    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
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

fn tail(lines: &[String]) -> String {
    lines.iter().map(|line| format!("\n  {line}")).collect()
}
