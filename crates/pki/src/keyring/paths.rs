//! The names of the files in the `pki/` directory.

use crate::PkiError;
use ktcw_model::plan::Ca;
use std::path::{Path, PathBuf};

/// Paths of the files in the directory.
pub(super) struct Paths<'a>(pub(super) &'a Path);

impl Paths<'_> {
    pub(super) fn ca_cert(&self, ca: Ca) -> PathBuf {
        self.0.join("ca").join(format!("{ca}.pem"))
    }
    pub(super) fn ca_key(&self, ca: Ca) -> PathBuf {
        self.0.join("ca").join(format!("{ca}-key.pem"))
    }
    pub(super) fn cert(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}.pem"))
    }
    pub(super) fn key(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}-key.pem"))
    }
    pub(super) fn kubeconfig(&self, id: &str) -> PathBuf {
        self.0.join(format!("{id}.kubeconfig"))
    }
    pub(super) fn service_account(&self) -> PathBuf {
        self.0.join("service-account-key.pem")
    }
    pub(super) fn encryption(&self) -> PathBuf {
        self.0.join("encryption-config.yaml")
    }
    pub(super) fn earlier_encryption(&self) -> PathBuf {
        self.0.join("earlier-encryption")
    }
    pub(super) fn user_file(&self, sha256: &str) -> PathBuf {
        self.user_files().join(sha256)
    }
    pub(super) fn user_files(&self) -> PathBuf {
        self.0.join("files")
    }
}

/// Checks that an id is a safe file name and does not conflict with other files in the directory.
pub(super) fn check_id(id: &str) -> Result<(), PkiError> {
    let invalid = |why: &str| Err(PkiError::Plan { id: id.chars().take(80).collect(), why: why.to_owned() });
    let plain = id.starts_with(|c: char| c.is_ascii_lowercase())
        && id.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '@');
    if !plain {
        return invalid("an id must start with a letter and contain only a-z, 0-9, '-' and '@'");
    }
    if id == "service-account" || id == "ca" || id.ends_with("-key") || id == "encryption-config" {
        return invalid("this name is reserved in the key store");
    }
    Ok(())
}
