//! Keeps an encrypted copy of a cluster's directory on each of its hosts, so that this computer may fail too.
//!
//! A copy is a tar archive, encrypted with age to the recovery key. The public half of that key exists only inside the copies and the
//! cluster's directory, so a host can neither read nor forge one.

use crate::cluster::preconditions;
use crate::env::Env;
use crate::error::reason::Reason;
use crate::error::{AnyError, OpError};
use crate::records::adoptions;
use crate::records::host_registry::{self, Registry};
use age::pq::{Identity, Recipient};
use age::secrecy::ExposeSecret as _;
use jiff::Timestamp;
use ktcw_adapters::hosts::{in_parallel, stored_state};
use ktcw_adapters::libvirt::Fleet;
use ktcw_model::digest::hex;
use ktcw_model::secret::Secret;
use ktcw_state::files::{self, SECRET};
use ktcw_state::{ClusterDir, PortableFiles, StoreError, shared};
use sha2::{Digest, Sha256};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

/// The file in the state directory that has the recovery key.
const KEY: &str = "recovery.key";
/// The file in the cluster's directory that has the public key. An adopted cluster keeps it, so the same recovery key works
/// again.
const RECIPIENT: &str = "recovery.pub";
/// The file in the cluster's directory that has the digest of the last copy that all hosts have received.
const STORED_DIGEST: &str = "stored-on-hosts";
/// The entry of the archive that lists the cluster's hosts.
const HOSTS: &str = "hosts.toml";
/// The entry of the archive that says when the copy was made.
const TIME: &str = "time";

/// The content of a copy.
#[derive(Debug, PartialEq, Eq)]
pub struct StateCopy {
    /// When the copy was made, by the clock of the computer that made it.
    pub stored: Timestamp,
    /// The cluster's hosts.
    pub registry: Registry,
    /// The files of the cluster's directory that are needed to manage it, including its private keys.
    pub files: PortableFiles,
}

impl StateCopy {
    fn encrypt(&self, recipient: &Recipient) -> io::Result<Vec<u8>> {
        let hosts = self.registry.to_text().map_err(io::Error::other)?;
        let time = self.stored.to_string();
        let own = [(Path::new(HOSTS), hosts.as_bytes()), (Path::new(TIME), time.as_bytes())];
        let mut archive = tar::Builder::new(Vec::new());
        for (path, bytes) in own.into_iter().chain(self.files.iter().map(|(path, bytes)| (path.as_path(), bytes.as_slice()))) {
            let mut header = tar::Header::new_gnu();
            header.set_mode(SECRET);
            header.set_size(bytes.len() as u64);
            archive.append_data(&mut header, path, bytes)?;
        }
        age::encrypt(recipient, &archive.into_inner()?).map_err(io::Error::other)
    }

    /// Decrypts a host's copy with the recovery key, and unpacks it in memory.
    ///
    /// # Errors
    /// `Reason::WrongPassphrase` if it was encrypted for another key. `Reason::Damaged` if it is corrupt or incomplete.
    pub fn decrypt(identity: &Identity, encrypted: &[u8]) -> Result<StateCopy, OpError> {
        let archive = age::decrypt(identity, encrypted).map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => {
                OpError::usage("the cluster's stored state was encrypted with another recovery key")
                    .reason(Reason::WrongPassphrase)
            }
            error => damaged(error),
        })?;
        let mut files = unpack(&archive).map_err(damaged)?;
        let registry = Registry::parse(&take_text(&mut files, HOSTS)).map_err(damaged)?;
        let stored = take_text(&mut files, TIME).parse().map_err(damaged)?;
        Ok(StateCopy { stored, registry, files })
    }

    fn adoptions(&self) -> u32 {
        adoptions::parse(self.files.get(Path::new(adoptions::FILE)).map(Vec::as_slice))
    }

    /// Adds one to the number of adoptions in `files`. Once the hosts have that number, the previous computer refuses to change the
    /// cluster.
    pub fn count_adoption(&mut self) {
        self.files.insert(adoptions::FILE.into(), (self.adoptions() + 1).to_string().into_bytes());
    }

    /// A digest of everything in the copy except the time.
    fn digest(&self) -> String {
        let mut digest = Sha256::new_with_prefix(self.registry.to_text().unwrap_or_default());
        for (path, bytes) in &self.files {
            digest.update(format!("{} {}\n", path.display(), bytes.len()));
            digest.update(bytes);
        }
        hex(&digest.finalize())
    }
}

fn damaged(why: impl Into<AnyError>) -> OpError {
    OpError::failed(why).context("the cluster's stored state is damaged").reason(Reason::Damaged)
}

/// Removes an entry from `files`, and returns its text. The text of a missing entry is empty.
fn take_text(files: &mut PortableFiles, name: &str) -> String {
    String::from_utf8_lossy(&files.remove(Path::new(name)).unwrap_or_default()).into_owned()
}

fn unpack(archive: &[u8]) -> io::Result<PortableFiles> {
    let mut files = PortableFiles::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        files.insert(entry.path()?.into_owned(), bytes);
    }
    Ok(files)
}

/// Parses a key file of age, which may have comments.
///
/// # Errors
/// No line of `text` is a recovery key. The message does not quote the text, which may be secret.
pub fn parse_key(text: &str) -> Result<Identity, String> {
    text.lines().find_map(|line| line.trim().parse().ok()).ok_or_else(|| "this is not a recovery key".to_owned())
}

/// Returns the cluster's public key. A new cluster gets the public half of the state directory's recovery key, which is created
/// if necessary.
fn ensure_recipient(env: &Env, dir: &ClusterDir) -> Result<Recipient, OpError> {
    let path = dir.path().join(RECIPIENT);
    if let Some(text) = files::if_exists(files::read_text(&path)).map_err(StoreError::from)? {
        return text.trim().parse().map_err(|why| OpError::failed(why).context(path.display()));
    }
    let key = env.state_dir.join(KEY);
    if !key.exists() {
        let generate = || Secret::new(format!("{}\n", Identity::generate().to_string().expose_secret()));
        shared::edit(&key, |text| Ok(text.is_empty().then(generate)))?;
    }
    let identity = parse_key(files::read_secret(&key).map_err(StoreError::from)?.expose());
    let recipient = identity.map_err(|why| OpError::failed(why).context(key.display()))?.to_public();
    files::write_atomic(&path, format!("{recipient}\n").as_bytes(), SECRET).map_err(StoreError::from)?;
    Ok(recipient)
}

/// The file that `adopt` needs for the cluster of `env`, if this computer has it.
pub fn recovery_key(env: &Env) -> Option<PathBuf> {
    let key = env.state_dir.join(KEY);
    let public = env.state_dir.join(env.cluster.as_str()).join(RECIPIENT);
    let identity = parse_key(files::read_secret(&key).ok()?.expose()).ok()?;
    (files::read_text(&public).ok()?.trim() == identity.to_public().to_string()).then_some(key)
}

/// Updates the copies on all hosts, unless they are up to date. Returns a warning for each failure: the cluster itself works.
pub(crate) fn store(env: &Env, dir: &ClusterDir, fleet: &Fleet) -> Vec<String> {
    let failures = try_store(env, dir, fleet).unwrap_or_else(|error| vec![error.message]);
    failures.iter().map(|why| format!("warning: a copy of the cluster's state was not updated: {why}")).collect()
}

/// Sends a new copy to all hosts, unless they have the current one. Returns the error of each host that did not receive it.
fn try_store(env: &Env, dir: &ClusterDir, fleet: &Fleet) -> Result<Vec<String>, OpError> {
    let recipient = ensure_recipient(env, dir)?;
    // Lost hosts are included, because another computer may have to finish their removal.
    let mut hosts = Registry::load(&env.state_dir)?.hosts;
    hosts.retain(|entry| host_registry::uses_host(dir, &entry.name));
    let registry = Registry { hosts, ..Registry::default() };
    let copy = StateCopy { stored: env.systems.now(), registry, files: dir.portable_files()? };
    let record = dir.path().join(STORED_DIGEST);
    let digest = copy.digest();
    if files::read_text(&record).is_ok_and(|stored| stored == digest) {
        return Ok(Vec::new());
    }
    let encrypted = copy.encrypt(&recipient).map_err(OpError::failed)?;
    let owner = dir.owner();
    let results = in_parallel(fleet.members(), |member| stored_state::write(&member.shell, &owner, copy.adoptions(), &encrypted));
    let failures: Vec<String> = results.into_iter().filter_map(|result| Some(result.err()?.to_string())).collect();
    if failures.is_empty() {
        files::write_atomic(&record, digest.as_bytes(), SECRET).map_err(StoreError::from)?;
    }
    Ok(failures)
}

/// Updates the copies at the end of a command that may have changed the cluster of `env`. Does nothing for a cluster on this
/// computer.
pub fn store_after_command(env: &Env) {
    let Ok(dir) = ClusterDir::open(&env.state_dir, &env.cluster) else { return };
    // Without a plan, nothing was created on the hosts.
    let placement = dir.spec().placement.as_ref().filter(|_| dir.load_plan().is_ok_and(|plan| plan.is_some()));
    // A command that holds the lock stores the state when it ends.
    if let Some(Ok(fleet)) = placement.map(|placement| env.fleet(placement))
        && let Ok(_lock) = dir.lock("store the state on the hosts")
        && dir.history().is_ok_and(|history| !preconditions::is_being_deleted(&history))
    {
        store(env, &dir, &fleet).iter().for_each(|warning| env.status(warning));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::session::Session;
    use crate::samples;
    use ktcw_adapters::libvirt::fake::entry;
    use ktcw_model::plan::plan;
    use ktcw_model::plan::samples::{kvm, resolved, spread};

    #[test]
    fn only_the_recovery_key_turns_a_copy_into_a_working_directory() {
        let old = tempfile::tempdir().expect("a directory");
        let new = tempfile::tempdir().expect("a directory");
        let plan = plan(&spread(3, 1, &["a", "b", "c"]), &resolved(kvm()));
        let env = samples::env(old.path(), &plan.cluster);
        let dir = samples::cluster_dir(old.path(), &plan);
        dir.save_report("large.json", b"{}").expect("saved");
        let recipient = ensure_recipient(&env, &dir).expect("a key");
        let registry = Registry { hosts: vec![entry("a", 1)], ..Registry::default() };
        let copy = StateCopy { stored: Timestamp::UNIX_EPOCH, registry, files: dir.portable_files().expect("files") };
        assert!(copy.files.keys().all(|path| !path.starts_with("reports") && !path.ends_with("lock")));
        let mut encrypted = copy.encrypt(&recipient).expect("encrypted");
        assert!(!String::from_utf8_lossy(&encrypted).contains("PRIVATE KEY"));

        let key = parse_key(&std::fs::read_to_string(recovery_key(&env).expect("a file")).expect("readable")).expect("a key");
        let decrypted = StateCopy::decrypt(&key, &encrypted).expect("decrypted");
        assert_eq!(decrypted, copy);
        let adopted = ClusterDir::from_portable_files(new.path(), &plan.cluster, &decrypted.files).expect("created");
        assert_eq!(*Session::open(&samples::env(new.path(), &plan.cluster)).expect("complete").plan, plan);
        assert_eq!((adopted.instance(), ensure_recipient(&env, &adopted).expect("kept")), (dir.instance(), recipient));
        assert!(ClusterDir::from_portable_files(new.path(), &plan.cluster, &decrypted.files).is_err(), "it exists");

        let reason = |key: &Identity, bytes: &[u8]| StateCopy::decrypt(key, bytes).expect_err("refused").reason;
        assert_eq!(reason(&Identity::generate(), &encrypted), Some(Reason::WrongPassphrase));
        encrypted.pop();
        assert_eq!(reason(&key, &encrypted), Some(Reason::Damaged));
    }
}
