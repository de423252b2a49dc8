//! SSH key files of a cluster: one key pair to log in with, and one host key pair per node.
//! An existing key is never overwritten, because the node's host key is pinned to it.

use super::StoreError;
use super::files::{self, FileError, PUBLIC, SECRET, if_exists};
use crate::io_error;
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A key pair in OpenSSH format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshKey {
    /// The text of the key file, starting with its `BEGIN` line.
    pub private: Secret,
    /// One line: algorithm, base64 key, comment.
    pub public: String,
}

/// The keys with which this program and the nodes authenticate each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshKeys {
    /// The key that we log in with.
    pub client: SshKey,
    /// The nodes' host keys. We generate them, so the connection can verify them from the start.
    pub hosts: BTreeMap<NodeName, SshKey>,
}

fn client_path(dir: &Path) -> PathBuf {
    dir.join("id_ed25519")
}
pub(super) fn host_path(dir: &Path, node: &NodeName) -> PathBuf {
    dir.join(format!("host-{node}"))
}
fn public_path(private: &Path) -> PathBuf {
    private.with_added_extension("pub")
}

/// Loads existing key pairs and generates missing ones. Returns how many were generated.
pub(super) fn ensure(
    dir: &Path,
    nodes: &[NodeName],
    mut generate: impl FnMut(&str) -> Result<SshKey, String>,
) -> Result<(SshKeys, usize), StoreError> {
    files::ensure_dir(dir)?;
    let mut generated = 0;
    let keys = collect_keys(dir, nodes, |path, comment| {
        if let Some(key) = load_pair(path)? {
            return Ok(key);
        }
        let key = generate(comment).map_err(|reason| StoreError::Generate { what: format!("SSH key {comment}"), reason })?;
        let key = SshKey { public: with_one_newline(&key.public), ..key };
        write_pair(path, &key)?;
        generated += 1;
        Ok(key)
    })?;
    Ok((keys, generated))
}

/// Loads the client key and the host keys of `nodes`. Fails if one is missing.
pub(super) fn load(dir: &Path, nodes: &[NodeName]) -> Result<SshKeys, StoreError> {
    files::check_dir(dir)?;
    collect_keys(dir, nodes, |path, _| {
        load_pair(path)?.ok_or_else(|| io_error("open", path, std::io::ErrorKind::NotFound.into()))
    })
}

/// Gets the client key and then the host key of each node from `obtain`, which receives the private key's path and its comment.
fn collect_keys(
    dir: &Path,
    nodes: &[NodeName],
    mut obtain: impl FnMut(&Path, &str) -> Result<SshKey, StoreError>,
) -> Result<SshKeys, StoreError> {
    let client = obtain(&client_path(dir), "ktcw-vm")?;
    let mut hosts = BTreeMap::new();
    for node in nodes {
        hosts.insert(node.clone(), obtain(&host_path(dir, node), &node.to_string())?);
    }
    Ok(SshKeys { client, hosts })
}

/// Writes the private key last: if it exists, the pair is complete.
fn write_pair(path: &Path, key: &SshKey) -> Result<(), FileError> {
    files::write_atomic(&public_path(path), key.public.as_bytes(), PUBLIC)?;
    files::write_atomic(path, key.private.expose().as_bytes(), SECRET)
}

/// Reads the private key at `path` and its public key, and checks their form. Returns `None` if there is no private key.
fn load_pair(path: &Path) -> Result<Option<SshKey>, StoreError> {
    let Some(private) = if_exists(files::read_secret(path))? else { return Ok(None) };
    if !private.expose().starts_with("-----BEGIN OPENSSH PRIVATE KEY-----\n")
        || !private.expose().trim_end().ends_with("-----END OPENSSH PRIVATE KEY-----")
    {
        return Err(StoreError::damaged(path, "not an OpenSSH private key"));
    }
    let public_path = public_path(path);
    let Some(public) = if_exists(files::read_text(&public_path))? else {
        return Err(StoreError::damaged(&public_path, "the private key exists, but its public key is missing"));
    };
    let words: Vec<_> = public.split_whitespace().collect();
    if public.trim_end().lines().count() != 1 || words.len() < 2 || !words[0].starts_with("ssh-") {
        return Err(StoreError::damaged(&public_path, "not an OpenSSH public key on one line"));
    }
    Ok(Some(SshKey { private, public: with_one_newline(&public) }))
}

/// Returns `public` with exactly one newline at the end.
fn with_one_newline(public: &str) -> String {
    format!("{}\n", public.trim_end())
}
