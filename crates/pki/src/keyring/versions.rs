//! Keeps earlier versions of the files in `pki/` that users change: the encryption configuration, and certificates.

use super::Keyring;
use super::paths::Paths;
use crate::PkiError;
use crate::check::{CertificateProblem, Finding};
use jiff::Timestamp;
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::{CertPlan, PkiItem};
use ktcw_model::secret::Secret;
use ktcw_state::files::{self, FileError, SECRET, if_exists};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

impl Keyring {
    /// Makes `config` the encryption configuration of new nodes and of backups. The version that it replaces is kept for good, because
    /// a snapshot may need its keys. The caller must hold the cluster's lock, and have [checked](crate::encryption::check) `config`.
    ///
    /// # Errors
    /// [`PkiError::File`] if a write fails. No version is lost then.
    pub fn adopt_encryption(&mut self, config: Secret) -> Result<(), PkiError> {
        let paths = Paths(&self.dir);
        if let Some(old) = self.item(&PkiItem::EncryptionConfig).map(Secret::expose) {
            files::ensure_dir(&paths.earlier_encryption())?;
            files::write_atomic(&paths.earlier_encryption().join(sha256_hex(old)), old.as_bytes(), SECRET)?;
        }
        files::write_atomic(&paths.encryption(), config.expose().as_bytes(), SECRET)?;
        self.insert(PkiItem::EncryptionConfig, Some(config));
        Ok(())
    }

    /// The current or an earlier encryption configuration, by the SHA-256 of its content in hex, and its file.
    ///
    /// # Errors
    /// [`PkiError::File`] if that version exists, but cannot be read.
    pub fn encryption_version(&self, sha256: &str) -> Result<Option<(Secret, PathBuf)>, PkiError> {
        let paths = Paths(&self.dir);
        if let Some(current) = self.item(&PkiItem::EncryptionConfig).filter(|current| sha256_hex(current.expose()) == sha256) {
            return Ok(Some((current.clone(), paths.encryption())));
        }
        let path = paths.earlier_encryption().join(sha256);
        Ok(if_exists(files::read_secret(&path))?.map(|config| (config, path)))
    }

    /// Copies each of these certificates that differs from its plan to `FILE.edited`, or else to `FILE.edited.2` and so on. One that has
    /// only expired is not an edit. Returns the file and its copy for each. The caller must hold the cluster's lock.
    ///
    /// # Errors
    /// [`PkiError::File`] if a copy cannot be written.
    pub fn keep_edited_certs(&self, certs: &[CertPlan], now: Timestamp) -> Result<Vec<(PathBuf, PathBuf)>, PkiError> {
        let is_edit =
            |finding: &Finding| !finding.problem.is_warning() && !matches!(finding.problem, CertificateProblem::Expired { .. });
        let mut kept = Vec::new();
        for plan in certs {
            let Some(pem) = self.item(&PkiItem::Cert { id: plan.id.clone() }).map(Secret::expose) else { continue };
            if !self.check_cert(plan, pem, now).iter().any(is_edit) {
                continue;
            }
            let path = Paths(&self.dir).cert(&plan.id);
            let failed = |source| FileError::Io { action: "copy", path: path.clone(), source };
            let mode = path.metadata().map_err(failed)?.mode() & 0o777;
            let (mut copy, mut number) = (path.with_extension("pem.edited"), 1);
            while if_exists(files::read_text(&copy))?.is_some_and(|earlier| earlier != pem) {
                number += 1;
                copy = path.with_extension(format!("pem.edited.{number}"));
            }
            files::write_atomic(&copy, pem.as_bytes(), mode)?;
            kept.push((path, copy));
        }
        Ok(kept)
    }
}
