//! The `pki/` directory of a cluster, which holds its keys and certificates. Creates missing files and never overwrites a key.
//! CA keys are read from disk only for signing and not kept in memory.

mod paths;
mod versions;

use super::check::{self, CertificateProblem, CertificateRow, Finding};
use super::kubeconfig::{self, Credentials, CurrentContext, Names};
use super::make::{self, Authority, KeyCert, Lifetimes};
use super::{Mismatch, PkiError, encryption};
use jiff::Timestamp;
use ktcw_model::plan::{Ca, CertPlan, KubeconfigPlan, PkiItem};
use ktcw_model::secret::Secret;
use ktcw_state::files::{self, FileError, PUBLIC, SECRET, if_exists};
use paths::{Paths, check_id};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What `ensure` did.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ensured {
    /// Descriptions of the created keys and files.
    pub made: Vec<String>,
    /// The number of existing keys and files.
    pub(crate) kept: usize,
}

/// The loaded keys and certificates of a cluster.
#[derive(Debug, Clone)]
pub struct Keyring {
    dir: PathBuf,
    items: BTreeMap<PkiItem, Secret>,
}

impl Keyring {
    /// The path of a CA certificate in `dir`. Does not require the keys to be readable.
    pub fn ca_cert(dir: &Path, ca: Ca) -> PathBuf {
        Paths(dir).ca_cert(ca)
    }

    /// Loads the planned keys and certificates from `dir` and creates those that are missing. Writes each key before its certificate,
    /// so that the next run can complete an interrupted one. Also creates or updates the host's kubeconfig. An existing
    /// certificate is never renewed: an expired one is a mismatch.
    ///
    /// # Errors
    /// Before any file is written: the errors of [`Keyring::load`], [`PkiError::Lost`] if an existing certificate lacks its key or that of
    /// its CA, and [`PkiError::Mismatch`] with all differences from the plan.
    ///
    /// Later: [`PkiError::File`] if a write fails, [`PkiError::Unusable`] if a key or the host's kubeconfig cannot be parsed, and
    /// [`PkiError::Plan`] or [`PkiError::Make`] if an item cannot be created. The files written until then stay.
    pub fn ensure(
        dir: &Path,
        certs: &[CertPlan],
        kubeconfigs: &[KubeconfigPlan],
        now: Timestamp,
        lifetimes: Lifetimes,
    ) -> Result<(Keyring, Ensured), PkiError> {
        for id in certs.iter().map(|cert| &cert.id).chain(kubeconfigs.iter().map(|kubeconfig| &kubeconfig.id)) {
            check_id(id)?;
        }
        files::ensure_dir(dir)?;
        files::ensure_dir(&dir.join("ca"))?;
        let mut keyring = Keyring::load(dir, certs, kubeconfigs)?;
        keyring.check_nothing_lost(certs)?;
        let mismatches = keyring.mismatches(certs, now)?;
        if !mismatches.is_empty() {
            return Err(PkiError::Mismatch(mismatches));
        }
        let mut done = Ensured::default();
        for ca in Ca::ALL {
            keyring.ensure_ca(ca, now, lifetimes.ca, &mut done)?;
        }
        for ca in Ca::ALL {
            let plans: Vec<_> = certs.iter().filter(|cert| cert.ca == ca).collect();
            keyring.ensure_leaves(ca, &plans, now, lifetimes.leaf, &mut done)?;
        }
        keyring.ensure_api_server_keys(&mut done)?;
        // `load` has rendered the kubeconfigs whose certificates existed.
        if !done.made.is_empty() {
            keyring.render_kubeconfigs(kubeconfigs)?;
        }
        for plan in kubeconfigs.iter().filter(|plan| plan.node.is_none()) {
            keyring.ensure_host_kubeconfig(plan, &mut done)?;
        }
        Ok((keyring, done))
    }

    /// Loads the planned keys and certificates that exist, except the CAs' keys, and renders the kubeconfigs in memory. `check`
    /// reports the missing ones.
    ///
    /// # Errors
    /// [`PkiError::File`] if `dir` is missing, or if it or a file is unreadable or has an unsafe owner or mode. [`PkiError::Unusable`]
    /// if the service-account key or the encryption configuration is invalid. [`PkiError::Plan`] if an id is not allowed as a file
    /// name.
    pub fn load(dir: &Path, certs: &[CertPlan], kubeconfigs: &[KubeconfigPlan]) -> Result<Keyring, PkiError> {
        files::check_dir(dir)?;
        let paths = Paths(dir);
        let mut keyring = Keyring { dir: dir.to_owned(), items: BTreeMap::new() };
        for ca in Ca::ALL {
            keyring.insert(PkiItem::CaCert { ca }, if_exists(files::read_text(&paths.ca_cert(ca)))?.map(Secret::from));
        }
        for CertPlan { id, .. } in certs {
            check_id(id)?;
            keyring.insert(PkiItem::Cert { id: id.clone() }, if_exists(files::read_text(&paths.cert(id)))?.map(Secret::from));
            keyring.insert(PkiItem::Key { id: id.clone() }, if_exists(files::read_secret(&paths.key(id)))?);
        }
        if let Some(key) = if_exists(files::read_secret(&paths.service_account()))? {
            let public = make::public_key(&key).map_err(|error| PkiError::unusable(paths.service_account(), error))?;
            keyring.insert(PkiItem::ServiceAccountPublicKey, Some(Secret::from(public)));
            keyring.insert(PkiItem::ServiceAccountKey, Some(key));
        }
        if let Some(config) = if_exists(files::read_secret(&paths.encryption()))? {
            encryption::check(config.expose()).map_err(|error| PkiError::unusable(paths.encryption(), error))?;
            keyring.insert(PkiItem::EncryptionConfig, Some(config));
        }
        for (sha256, content) in Keyring::user_files(dir)? {
            keyring.insert(PkiItem::UserFile { sha256 }, Some(content));
        }
        keyring.render_kubeconfigs(kubeconfigs)?;
        Ok(keyring)
    }

    /// The stored files of the user's settings, by the SHA-256 of their content.
    ///
    /// # Errors
    /// [`PkiError::File`] if the files cannot be listed, or one is unreadable or not private to this user. A missing directory gives an
    /// empty map.
    pub fn user_files(dir: &Path) -> Result<BTreeMap<String, Secret>, PkiError> {
        let stored = Paths(dir).user_files();
        let mut found = BTreeMap::new();
        for entry in files::entries(&stored)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            // Skips temporary files of an interrupted write.
            if !name.starts_with('.') {
                let content = files::read_secret(&stored.join(&name))?;
                found.insert(name, content);
            }
        }
        Ok(found)
    }

    /// Deletes the stored files that `keep` does not list, because they may contain old passwords. The caller must hold the cluster's
    /// lock.
    ///
    /// # Errors
    /// [`PkiError::File`] if a stored file cannot be read, in which case none is deleted, or at the first one that cannot be deleted.
    pub fn prune_user_files(dir: &Path, keep: &[&str]) -> Result<(), PkiError> {
        for sha256 in Keyring::user_files(dir)?.keys().filter(|sha256| !keep.contains(&sha256.as_str())) {
            let path = Paths(dir).user_file(sha256);
            std::fs::remove_file(&path).map_err(|source| FileError::Io { action: "remove", path, source })?;
        }
        Ok(())
    }

    /// Stores files of the user's settings, by the SHA-256 of their content. The caller must hold the cluster's lock.
    ///
    /// # Errors
    /// [`PkiError::File`] if a directory is not private to this user or a write fails. The files written until then are complete and
    /// stay.
    pub fn store_user_files(dir: &Path, contents: &BTreeMap<String, Secret>) -> Result<(), PkiError> {
        if contents.is_empty() {
            return Ok(());
        }
        files::ensure_dir(dir)?;
        files::ensure_dir(&Paths(dir).user_files())?;
        for (sha256, content) in contents {
            files::write_atomic(&Paths(dir).user_file(sha256), content.expose().as_bytes(), SECRET)?;
        }
        Ok(())
    }

    /// The PEM or YAML text of an item. `None` if it is not planned or does not exist.
    pub fn item(&self, item: &PkiItem) -> Option<&Secret> {
        self.items.get(item)
    }

    /// The certificate of a CA, without its key. `None` if it did not exist when the keyring was loaded.
    pub fn ca_pem(&self, ca: Ca) -> Option<&str> {
        self.item(&PkiItem::CaCert { ca }).map(Secret::expose)
    }

    /// The certificate and key of the `CertPlan` with this id, for TLS clients on the host.
    pub fn identity(&self, id: &str) -> Option<KeyCert> {
        let cert = self.item(&PkiItem::Cert { id: id.to_owned() })?.expose().to_owned();
        Some(KeyCert { cert, key: self.item(&PkiItem::Key { id: id.to_owned() })?.clone() })
    }

    /// The path of an item on the host, for programs that need a file (`curl --cacert`, `etcdctl --key`). `None` if it exists only in
    /// memory.
    pub fn path(&self, item: &PkiItem) -> Option<PathBuf> {
        let paths = Paths(&self.dir);
        match item {
            PkiItem::CaCert { ca } => Some(paths.ca_cert(*ca)),
            PkiItem::Cert { id } => Some(paths.cert(id)),
            PkiItem::Key { id } => Some(paths.key(id)),
            PkiItem::Kubeconfig { id } => Some(paths.kubeconfig(id)).filter(|path| path.exists()),
            PkiItem::ServiceAccountKey => Some(paths.service_account()),
            PkiItem::EncryptionConfig => Some(paths.encryption()),
            PkiItem::UserFile { sha256 } => Some(paths.user_file(sha256)),
            PkiItem::ServiceAccountPublicKey => None,
        }
    }

    /// The files that a backup needs. `ensure` creates all others from them, also for other addresses.
    pub fn irreplaceable_files(&self) -> Vec<PathBuf> {
        let paths = Paths(&self.dir);
        let authorities = Ca::ALL.into_iter().flat_map(|ca| [paths.ca_cert(ca), paths.ca_key(ca)]);
        let settings =
            self.items.keys().filter(|item| matches!(item, PkiItem::UserFile { .. })).filter_map(|item| self.path(item));
        authorities.chain([paths.service_account(), paths.encryption()]).chain(settings).collect()
    }

    /// Checks all planned certificates and keys on the host. Returns all problems, including warnings.
    pub fn check(&self, certs: &[CertPlan], now: Timestamp) -> Vec<Finding> {
        let mut findings = Vec::new();
        for ca in Ca::ALL {
            match self.ca_pem(ca) {
                Some(pem) => findings.extend(check::check_ca(pem, ca, now)),
                None => findings.push(missing(ca.common_name())),
            }
        }
        for plan in certs {
            match self.cert_of(plan) {
                Some(pem) => findings.extend(self.check_cert(plan, pem.expose(), now)),
                None => findings.push(missing(&plan.id)),
            }
            if self.key_of(plan).is_none() {
                findings.push(missing(&format!("private key {}", plan.id)));
            }
        }
        findings
    }

    /// Checks a certificate against its plan, our CA and our private key. For example one that was read from a node.
    pub fn check_cert(&self, plan: &CertPlan, pem: &str, now: Timestamp) -> Vec<Finding> {
        let mut findings = check::check_leaf(pem, self.ca_pem(plan.ca).unwrap_or_default(), plan, now);
        if let Some(key) = self.key_of(plan) {
            let matches = make::public_key_der(key).is_ok_and(|public| check::carries_key(pem, &public));
            if !matches {
                findings.push(Finding { cert: plan.id.clone(), problem: CertificateProblem::KeyMismatch });
            }
        }
        findings
    }

    /// A row for each certificate that exists and can be parsed. `check` reports the others.
    pub fn list(&self, certs: &[CertPlan], now: Timestamp) -> Vec<CertificateRow> {
        let authorities = Ca::ALL.into_iter().filter_map(|ca| check::row(ca.common_name(), ca, None, self.ca_pem(ca)?, now).ok());
        let leaves = certs.iter().filter_map(|plan| {
            let pem = self.cert_of(plan)?;
            check::row(&plan.id, plan.ca, plan.node.clone(), pem.expose(), now).ok()
        });
        authorities.chain(leaves).collect()
    }

    /// Issues the planned certificate with a new key and stores neither. For drills with short-lived certificates.
    ///
    /// # Errors
    /// [`PkiError::File`] if the CA's key cannot be read, [`PkiError::Unusable`] if its certificate is missing or either is invalid,
    /// [`PkiError::Plan`] for several organizations or a DNS name that is not ASCII, and [`PkiError::Make`] if the CA has expired,
    /// `lifetime` is out of range or signing fails.
    pub fn issue(&self, plan: &CertPlan, now: Timestamp, lifetime: Duration) -> Result<KeyCert, PkiError> {
        let key = make::key()?;
        let cert = self.authority(plan.ca)?.sign(plan, &key, now, lifetime)?;
        Ok(KeyCert { cert, key })
    }

    /// Issues new certificates for the existing keys. Checks all of them before replacing any file. An interruption is harmless:
    /// old and new certificates have the same key, so any mix of them works.
    ///
    /// The caller must hold the cluster's lock and copy the certificates to the nodes. The next `ensure` updates the host's
    /// kubeconfig.
    ///
    /// # Errors
    /// Before any file is replaced: the errors of [`Keyring::issue`], [`PkiError::Unusable`] if a key is missing, and [`PkiError::Mismatch`]
    /// if a new certificate would not work. After a failed write ([`PkiError::File`]), some
    /// certificates may be new and others old.
    pub fn renew(&mut self, certs: &[CertPlan], now: Timestamp, lifetime: Duration) -> Result<(), PkiError> {
        let mut renewed = Vec::new();
        for ca in Ca::ALL {
            let plans: Vec<_> = certs.iter().filter(|plan| plan.ca == ca).collect();
            if plans.is_empty() {
                continue;
            }
            let authority = self.authority(ca)?;
            for plan in plans {
                let key =
                    self.key_of(plan).ok_or_else(|| PkiError::unusable(Paths(&self.dir).key(&plan.id), "file is missing"))?;
                let cert = authority.sign(plan, key, now, lifetime)?;
                self.ensure_cert_works(plan, &cert, now)?;
                renewed.push((plan, cert));
            }
        }
        for (plan, cert) in renewed {
            self.store_cert(plan, cert)?;
        }
        Ok(())
    }

    /// Fails if a certificate has any problem but a warning.
    fn ensure_cert_works(&self, plan: &CertPlan, pem: &str, now: Timestamp) -> Result<(), PkiError> {
        let path = Paths(&self.dir).cert(&plan.id);
        let errors = self.check_cert(plan, pem, now).into_iter().filter(|finding| !finding.problem.is_warning());
        let mismatches: Vec<Mismatch> = errors.map(|finding| Mismatch { path: path.clone(), finding }).collect();
        if mismatches.is_empty() { Ok(()) } else { Err(PkiError::Mismatch(mismatches)) }
    }

    /// Writes a leaf certificate to its file, and keeps it in memory.
    fn store_cert(&mut self, plan: &CertPlan, pem: String) -> Result<(), PkiError> {
        files::write_atomic(&Paths(&self.dir).cert(&plan.id), pem.as_bytes(), PUBLIC)?;
        self.insert(PkiItem::Cert { id: plan.id.clone() }, Some(pem.into()));
        Ok(())
    }

    /// The planned certificates whose names differ from those that exist.
    pub fn with_other_names(&self, certs: &[CertPlan], now: Timestamp) -> Vec<CertPlan> {
        let findings = self.check(certs, now);
        let findings = findings.iter().filter(|finding| matches!(finding.problem, CertificateProblem::Names { .. }));
        let ids: Vec<&String> = findings.map(|finding| &finding.cert).collect();
        certs.iter().filter(|plan| ids.contains(&&plan.id)).cloned().collect()
    }

    fn cert_of(&self, plan: &CertPlan) -> Option<&Secret> {
        self.item(&PkiItem::Cert { id: plan.id.clone() })
    }

    fn key_of(&self, plan: &CertPlan) -> Option<&Secret> {
        self.item(&PkiItem::Key { id: plan.id.clone() })
    }

    fn insert(&mut self, item: PkiItem, content: Option<Secret>) {
        if let Some(content) = content {
            self.items.insert(item, content);
        }
    }

    /// Fails if a key is missing although its certificate, or a certificate signed with it, exists. An interrupted run cannot
    /// cause this, because it writes keys first, so the key was lost.
    fn check_nothing_lost(&self, certs: &[CertPlan]) -> Result<(), PkiError> {
        let paths = Paths(&self.dir);
        for ca in Ca::ALL {
            let signed = certs.iter().filter(|plan| plan.ca == ca).map(|plan| paths.cert(&plan.id)).find(|path| exists(path));
            let needed_by = if self.ca_pem(ca).is_some() { Some(paths.ca_cert(ca)) } else { signed };
            if let Some(needed_by) = needed_by.filter(|_| !exists(&paths.ca_key(ca))) {
                return Err(PkiError::Lost { path: paths.ca_key(ca), needed_by });
            }
        }
        for plan in certs {
            let cert = self.cert_of(plan);
            if cert.is_some() && self.key_of(plan).is_none() {
                return Err(PkiError::Lost { path: paths.key(&plan.id), needed_by: paths.cert(&plan.id) });
            }
        }
        Ok(())
    }

    /// All existing certificates that do not match the plan. Skips certificates whose CA certificate is missing; the next run
    /// checks them.
    fn mismatches(&self, certs: &[CertPlan], now: Timestamp) -> Result<Vec<Mismatch>, PkiError> {
        let paths = Paths(&self.dir);
        let mut mismatches = Vec::new();
        for ca in Ca::ALL {
            let Some(pem) = self.ca_pem(ca) else { continue };
            let mut findings = check::check_ca(pem, ca, now);
            let key = make::public_key_der(&files::read_secret(&paths.ca_key(ca))?);
            if !key.is_ok_and(|key| check::carries_key(pem, &key)) {
                findings.push(Finding { cert: ca.common_name().to_owned(), problem: CertificateProblem::KeyMismatch });
            }
            mismatches.extend(findings.into_iter().map(|finding| Mismatch { path: paths.ca_cert(ca), finding }));
            for plan in certs.iter().filter(|plan| plan.ca == ca) {
                let Some(pem) = self.cert_of(plan) else { continue };
                let findings = self.check_cert(plan, pem.expose(), now);
                mismatches.extend(findings.into_iter().map(|finding| Mismatch { path: paths.cert(&plan.id), finding }));
            }
        }
        mismatches.retain(|mismatch| !mismatch.finding.problem.is_warning());
        Ok(mismatches)
    }

    /// Creates the key and the certificate of a CA, as far as they are missing.
    fn ensure_ca(&mut self, ca: Ca, now: Timestamp, lifetime: Duration, done: &mut Ensured) -> Result<(), PkiError> {
        let paths = Paths(&self.dir);
        let item = PkiItem::CaCert { ca };
        let key = ensure_key(&paths.ca_key(ca), &format!("private key {ca}"), done)?;
        if self.items.contains_key(&item) {
            done.kept += 1;
            return Ok(());
        }
        let cert = Authority::certificate(ca, &key, now, lifetime)?;
        files::write_atomic(&paths.ca_cert(ca), cert.as_bytes(), PUBLIC)?;
        done.made.push(item.to_string());
        self.insert(item, Some(cert.into()));
        Ok(())
    }

    /// Creates the missing keys and certificates of `plans`, which all belong to `ca`. The CA's key is loaded only if there is
    /// something to sign.
    fn ensure_leaves(
        &mut self,
        ca: Ca,
        plans: &[&CertPlan],
        now: Timestamp,
        lifetime: Duration,
        done: &mut Ensured,
    ) -> Result<(), PkiError> {
        let mut authority = None;
        for plan in plans {
            let key_item = PkiItem::Key { id: plan.id.clone() };
            let key = ensure_key(&Paths(&self.dir).key(&plan.id), &key_item.to_string(), done)?;
            self.insert(key_item, Some(key.clone()));
            let item = PkiItem::Cert { id: plan.id.clone() };
            if self.items.contains_key(&item) {
                done.kept += 1;
                continue;
            }
            let authority = match &mut authority {
                Some(loaded) => loaded,
                not_loaded => not_loaded.insert(self.authority(ca)?),
            };
            let cert = authority.sign(plan, &key, now, lifetime)?;
            self.store_cert(plan, cert)?;
            done.made.push(item.to_string());
        }
        Ok(())
    }

    /// Creates the service-account key and the encryption configuration, as far as they are missing.
    fn ensure_api_server_keys(&mut self, done: &mut Ensured) -> Result<(), PkiError> {
        let path = Paths(&self.dir).service_account();
        let key = ensure_key(&path, &PkiItem::ServiceAccountKey.to_string(), done)?;
        let public = make::public_key(&key).map_err(|error| PkiError::unusable(path, error))?;
        self.insert(PkiItem::ServiceAccountPublicKey, Some(public.into()));
        self.insert(PkiItem::ServiceAccountKey, Some(key));
        if self.items.contains_key(&PkiItem::EncryptionConfig) {
            done.kept += 1;
            return Ok(());
        }
        let config = encryption::render(&make::random()?);
        files::write_atomic(&Paths(&self.dir).encryption(), config.expose().as_bytes(), SECRET)?;
        done.made.push(PkiItem::EncryptionConfig.to_string());
        self.insert(PkiItem::EncryptionConfig, Some(config));
        Ok(())
    }

    /// Loads a CA for signing.
    fn authority(&self, ca: Ca) -> Result<Authority, PkiError> {
        let paths = Paths(&self.dir);
        let KeyCert { cert, key } = self.authority_pair(ca)?;
        let not_after = check::not_after(&cert).ok_or_else(|| PkiError::unusable(paths.ca_cert(ca), "not a certificate"))?;
        Authority::load(ca, &cert, &key, not_after).map_err(|error| PkiError::unusable(paths.ca_key(ca), error))
    }

    /// The certificate and key of a CA. Reads the key from disk each time.
    pub(super) fn authority_pair(&self, ca: Ca) -> Result<KeyCert, PkiError> {
        let paths = Paths(&self.dir);
        let cert = self.ca_pem(ca).ok_or_else(|| PkiError::unusable(paths.ca_cert(ca), "file is missing"))?;
        Ok(KeyCert { cert: cert.to_owned(), key: files::read_secret(&paths.ca_key(ca))? })
    }

    /// Renders all planned kubeconfigs in memory. Those for nodes are never stored on the host.
    fn render_kubeconfigs(&mut self, plans: &[KubeconfigPlan]) -> Result<(), PkiError> {
        for plan in plans {
            check_id(&plan.id)?;
            let (Some(ca), Some(identity)) = (self.ca_pem(Ca::Kubernetes), self.identity(&plan.cert)) else { continue };
            let credentials = Credentials { ca, cert: &identity.cert, key: &identity.key };
            let text = kubeconfig::render(plan, credentials)
                .map_err(|error| PkiError::Make { what: format!("kubeconfig {}", plan.id), reason: error.to_string() })?;
            self.insert(PkiItem::Kubeconfig { id: plan.id.clone() }, Some(text));
        }
        Ok(())
    }

    /// Creates the host's kubeconfig, or updates the cluster's entries in it. Keeps everything else, such as a namespace set with
    /// `kubectl config`.
    fn ensure_host_kubeconfig(&mut self, plan: &KubeconfigPlan, done: &mut Ensured) -> Result<(), PkiError> {
        let path = Paths(&self.dir).kubeconfig(&plan.id);
        let item = PkiItem::Kubeconfig { id: plan.id.clone() };
        let (Some(ca), Some(identity)) = (self.ca_pem(Ca::Kubernetes), self.identity(&plan.cert)) else {
            return Err(PkiError::Plan { id: plan.id.clone(), why: format!("there is no planned certificate {}", plan.cert) });
        };
        let credentials = Credentials { ca, cert: &identity.cert, key: &identity.key };
        let existing = if_exists(files::read_secret(&path))?;
        let old = existing.as_ref().map_or("", Secret::expose);
        let current = if existing.is_none() { CurrentContext::Switch } else { CurrentContext::Keep };
        let new = kubeconfig::put(old, &Names::planned(plan), &plan.server, credentials, current)
            .map_err(|error| PkiError::unusable(&path, error))?;
        if old == new.expose() {
            done.kept += 1;
        } else {
            files::write_atomic(&path, new.expose().as_bytes(), SECRET)?;
            done.made.push(item.to_string());
        }
        Ok(())
    }
}

fn missing(cert: &str) -> Finding {
    Finding { cert: cert.to_owned(), problem: CertificateProblem::Missing }
}

/// Whether anything is at `path`, even a dangling symbolic link.
fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Loads a key, or creates it and writes it to disk.
fn ensure_key(path: &Path, what: &str, done: &mut Ensured) -> Result<Secret, PkiError> {
    if let Some(key) = if_exists(files::read_secret(path))? {
        make::public_key_der(&key).map_err(|error| PkiError::unusable(path, error))?;
        done.kept += 1;
        return Ok(key);
    }
    let key = make::key()?;
    files::write_atomic(path, key.expose().as_bytes(), SECRET)?;
    done.made.push(what.to_owned());
    Ok(key)
}

#[cfg(test)]
mod tests;
