//! Keeps earlier versions of the files in `pki/` that users change: the encryption configuration, certificates and kubeconfigs.

use super::Keyring;
use super::paths::Paths;
use crate::check::{self, CertificateProblem, Finding};
use crate::make::BACK_DATED;
use crate::{Lifetimes, PkiError, kubeconfig};
use jiff::Timestamp;
use ktcw_model::digest::sha256_hex;
use ktcw_model::plan::{CertPlan, KubeconfigPlan, PkiItem};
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

    /// Copies each of these certificates that we cannot have issued: it differs from its plan, or has another lifetime than ours. One that has
    /// only expired is not an edit. Returns the file and its copy for each. The caller must hold the cluster's lock.
    ///
    /// # Errors
    /// [`PkiError::File`] if a copy cannot be written.
    pub fn keep_edited_certs(&self, certs: &[CertPlan], now: Timestamp) -> Result<Vec<(PathBuf, PathBuf)>, PkiError> {
        let edited = certs.iter().filter(|plan| self.is_edited(plan, now));
        edited.map(|plan| keep_copy(Paths(&self.dir).cert(&plan.id))).collect()
    }

    /// Whether the stored certificate is one that we cannot have issued.
    fn is_edited(&self, plan: &CertPlan, now: Timestamp) -> bool {
        let Some(pem) = self.cert_of(plan).map(Secret::expose) else { return false };
        !self.has_our_lifetime(plan, pem, now) || self.check_cert(plan, pem, now).iter().any(differs_from_plan)
    }

    /// Whether a certificate has the default lifetime, or expires with its CA.
    fn has_our_lifetime(&self, plan: &CertPlan, pem: &str, now: Timestamp) -> bool {
        let Ok(row) = check::row(&plan.id, plan.ca, None, pem, now) else { return false };
        row.not_after == row.not_before + BACK_DATED + Lifetimes::default().leaf
            || self.ca_pem(plan.ca).and_then(check::not_after) == Some(row.not_after)
    }

    /// Like [`Keyring::keep_edited_certs`], for the host's kubeconfigs in which [`Keyring::ensure`] would replace more than a certificate.
    ///
    /// # Errors
    /// [`PkiError::File`] if a file cannot be read or copied.
    pub fn keep_edited_kubeconfigs(&self, plans: &[KubeconfigPlan]) -> Result<Vec<(PathBuf, PathBuf)>, PkiError> {
        let mut kept = Vec::new();
        for plan in plans.iter().filter(|plan| plan.node.is_none()) {
            let path = Paths(&self.dir).kubeconfig(&plan.id);
            let ours = self.item(&PkiItem::Kubeconfig { id: plan.id.clone() });
            if let Some((ours, existing)) = ours.zip(if_exists(files::read_secret(&path))?)
                && kubeconfig::has_edited_entries(existing.expose(), ours.expose())
            {
                kept.push(keep_copy(path)?);
            }
        }
        Ok(kept)
    }
}

/// Whether a finding has another cause than the passing of time.
fn differs_from_plan(finding: &Finding) -> bool {
    !finding.problem.is_warning() && !matches!(finding.problem, CertificateProblem::Expired { .. })
}

/// Copies a file to `FILE.edited`, or else to `FILE.edited.2` and so on, with its mode. Returns both paths.
fn keep_copy(path: PathBuf) -> Result<(PathBuf, PathBuf), PkiError> {
    let metadata = path.metadata().map_err(|source| FileError::Io { action: "copy", path: path.clone(), source })?;
    let mode = metadata.mode() & 0o777;
    let text = files::read_text(&path)?;
    let mut copy = path.with_added_extension("edited");
    let mut number = 1;
    // An interrupted command may have made the copy already.
    while if_exists(files::read_text(&copy))?.is_some_and(|earlier| earlier != text) {
        number += 1;
        copy = path.with_added_extension(format!("edited.{number}"));
    }
    files::write_atomic(&copy, text.as_bytes(), mode)?;
    Ok((path, copy))
}
