//! Moves an image between computers, with the add-ons and releases that belong to it.
//!
//! A bundle is a tar archive, compressed with gzip. It holds only regular files: first `manifest.json`, then the files that the
//! manifest lists, with the paths that they have in the cache.

mod download;
mod export;
mod import;
#[cfg(test)]
mod tests;

pub use export::export;
pub use import::import;

use crate::cache::is_digest;
use crate::{FileRecord, Inputs};
use ktcw_model::sanitize::one_line;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const MANIFEST: &str = "manifest.json";
const PROGRAM_VERSION: &str = env!("CARGO_PKG_VERSION");
const ARCHITECTURE: &str = "x86_64";

/// The sources of the images that earlier releases have exported. Their clusters still run on them, so they can still be imported.
const EARLIER_SOURCES: [&str; 1] = ["648036042191faf2d5f48aa33544ef481490aa2077a0bc266e083a20af2cbb24"];

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    program_version: String,
    architecture: String,
    /// See [`crate::Image::sources_key`]. It differs between commits of the same version.
    sources_key: String,
    /// The size and checksum of each file, by its path in the cache: `images/KEY/…` or `stages/NAME-KEY/…`.
    files: BTreeMap<String, FileRecord>,
}

/// Why a bundle was not imported.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The file is not a gzip-compressed tar archive that starts with a valid manifest.
    #[error("it is not a file of `ktcw-vm image export`")]
    NotABundle,
    /// The content is incomplete or does not match its checksums or its description. Holds the first defect found.
    #[error("it is truncated or damaged: {}", one_line(.0))]
    Damaged(String),
    /// Holds a path that does not belong in the cache, or whose entry the manifest does not list with this type and size.
    #[error("it contains an unexpected entry: {0:?}")]
    UnexpectedEntry(String),
    /// The exporting program had other image sources. Holds its version.
    #[error("it was built for ktcw-vm {}, from other sources than this ktcw-vm {PROGRAM_VERSION}", one_line(.0))]
    OtherProgram(String),
    /// Holds the CPU architecture that the manifest names.
    #[error("it was built for {}, not for {ARCHITECTURE}", one_line(.0))]
    OtherArchitecture(String),
    /// The SHA-256 of the whole file is not the expected one.
    #[error("its SHA-256 digest is {actual}, expected {expected}")]
    WrongDigest {
        /// The digest from the caller or from `SHA256SUMS`, in hex.
        expected: String,
        /// The digest of the file, in hex.
        actual: String,
    },
    /// The caller gave no digest, and the server offers no `SHA256SUMS` that lists the bundle. Holds the reason.
    #[error("no digest was found in SHA256SUMS next to it: {}", one_line(.0))]
    NoDigest(String),
    /// The bundle or its `SHA256SUMS` could not be fetched. Holds the reason.
    #[error("the download failed: {}", one_line(.0))]
    Download(String),
    /// The download does not fit on the file system of this path.
    #[error("the disk of {} is full", .0.display())]
    DiskFull(std::path::PathBuf),
}

impl BundleError {
    pub(crate) fn hint(&self) -> &'static str {
        match self {
            Self::NotABundle => {
                "in a release, its name ends in -image-x86_64.tar.gz; to load a container image: ktcw-vm image load FILE"
            }
            Self::DiskFull(_) => "free 2.5 GiB, or set KTCW_CACHE_DIR to a directory on a larger disk",
            Self::Damaged(_) | Self::UnexpectedEntry(_) => "copy the file again, or create a new one: ktcw-vm image export FILE",
            Self::WrongDigest { .. } => "check that the digest belongs to this file, then copy or download it again",
            Self::OtherProgram(_) | Self::OtherArchitecture(_) => "use the image that was released together with this program",
            Self::NoDigest(_) => "check the address, or pass the digest that `image export` printed: --sha256 DIGEST",
            Self::Download(_) => "check the address, then run the command again; it resumes the download",
        }
    }
}

impl Manifest {
    fn new(files: BTreeMap<String, FileRecord>) -> Self {
        Self { program_version: PROGRAM_VERSION.into(), architecture: ARCHITECTURE.into(), sources_key: sources_key(), files }
    }

    /// Checks that the bundle suits this program, and that all its files belong into the cache.
    fn check(&self) -> Result<(), BundleError> {
        if self.architecture != ARCHITECTURE {
            return Err(BundleError::OtherArchitecture(self.architecture.clone()));
        }
        if !is_of_a_release(&self.sources_key) {
            return Err(BundleError::OtherProgram(self.program_version.clone()));
        }
        let unexpected = self.files.keys().find(|path| !is_cache_path(path));
        unexpected.map_or(Ok(()), |path| Err(BundleError::UnexpectedEntry(path.clone())))
    }

    fn bytes(&self) -> u64 {
        self.files.values().fold(0, |sum, file| sum.saturating_add(file.bytes))
    }
}

fn sources_key() -> String {
    Inputs::embedded("").keys().sources
}

fn is_of_a_release(sources: &str) -> bool {
    sources == sources_key() || EARLIER_SOURCES.contains(&sources)
}

/// Whether a path names a file of an image, an add-on or a release.
fn is_cache_path(path: &str) -> bool {
    let names: Vec<&str> = path.split('/').collect();
    let is_known = match names[..] {
        ["images", key, _] | ["images", key, "bin", _] => is_digest(key),
        ["stages", stage, _] => stage.starts_with("addon-") || stage.starts_with("release-"),
        _ => false,
    };
    is_known && names.into_iter().all(is_plain_name)
}

/// Whether a part of a path has no unusual characters, and is neither hidden nor `..`.
fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}
