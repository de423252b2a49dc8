//! Creates and checks the CAs, certificates, kubeconfigs and other secrets of a cluster.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod check;
pub mod encryption;
mod issue;
mod keyring;
pub mod kubeconfig;
mod make;
mod request;

pub use issue::{Issued, RequestError, SigningRequest, User};
pub use keyring::{Ensured, Keyring};
pub use make::{KeyCert, Lifetimes};
pub use request::{Signer, SigningRefusal};

use check::{CertificateProblem, Finding};
use ktcw_model::plan::Ca;
use ktcw_state::files::FileError;
use std::fmt::Display;
use std::path::PathBuf;

/// Why keys or certificates cannot be loaded or created. [`PkiError::hint`] suggests a remedy.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    /// A file operation failed, or a file cannot be trusted.
    #[error(transparent)]
    File(#[from] FileError),
    /// Existing files do not match the plan. No file was changed.
    #[error("{}", .0.iter().map(|mismatch| format!("{}: {}", mismatch.path.display(), mismatch.finding.problem)).collect::<Vec<_>>().join("\n"))]
    Mismatch(Vec<Mismatch>),
    /// A file that cannot be recreated is missing.
    #[error("{} is missing, but {} depends on it", .path.display(), .needed_by.display())]
    Lost {
        /// The missing private key.
        path: PathBuf,
        /// An existing certificate that is for this key or was signed with it.
        needed_by: PathBuf,
    },
    /// A file has invalid content, or is missing when it is needed for signing.
    #[error("{}: {what}", .path.display())]
    Unusable {
        /// The key, certificate or configuration file.
        path: PathBuf,
        /// What is wrong with it, such as `not a certificate`.
        what: String,
    },
    /// Generating, signing or encoding failed.
    #[error("failed to create {what}: {reason}")]
    Make {
        /// What was to be created, such as `a key`.
        what: String,
        /// The cause, usually the error of a library.
        reason: String,
    },
    /// The plan asks for something that cannot be issued or stored.
    #[error("invalid plan for {id}: {why}")]
    Plan {
        /// The id of the planned certificate or kubeconfig, or the certificate's common name.
        id: String,
        /// The rule that the plan breaks.
        why: String,
    },
}

/// A certificate file that does not match the plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mismatch {
    /// The certificate's PEM file on the host.
    pub path: PathBuf,
    pub(crate) finding: Finding,
}

impl Mismatch {
    /// Whether it is a leaf certificate whose only problem is that it has expired.
    fn is_expired_leaf(&self) -> bool {
        let authority = Ca::ALL.iter().any(|ca| ca.common_name() == self.finding.cert);
        matches!(self.finding.problem, CertificateProblem::Expired { .. }) && !authority
    }
}

impl PkiError {
    fn unusable(path: impl Into<PathBuf>, what: impl Display) -> PkiError {
        PkiError::Unusable { path: path.into(), what: what.to_string() }
    }

    fn plan(id: &str, why: &str) -> PkiError {
        PkiError::Plan { id: id.to_owned(), why: why.to_owned() }
    }

    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        match self {
            PkiError::File(error) => error.hint(),
            PkiError::Mismatch(files) if files.iter().all(Mismatch::is_expired_leaf) => Some(
                "no changes were made; run `ktcw-vm certs renew` to issue new certificates (this starts stopped VMs)".to_owned(),
            ),
            PkiError::Mismatch(_) => Some(
                "no changes were made; move the certificate away and run `ktcw-vm up` to issue a new one for the same key, \
                 or recreate the cluster (`ktcw-vm down`, then `ktcw-vm up`) to get new CAs"
                    .to_owned(),
            ),
            PkiError::Lost { path, .. } => Some(format!(
                "restore {} from a backup, or recreate the cluster (`ktcw-vm down`, then `ktcw-vm up`)",
                path.display()
            )),
            PkiError::Unusable { path, .. } => {
                Some(format!("restore {} from a backup, or move it away if nothing depends on it yet", path.display()))
            }
            PkiError::Make { .. } | PkiError::Plan { .. } => None,
        }
    }
}
