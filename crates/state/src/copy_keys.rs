//! Copies the keys of one cluster to another. A forked cluster needs them, because its disks contain the original's certificates.

use super::cluster::ClusterDir;
use super::files::{self, FileError, io_error};
use super::{Lock, StoreError};
use ktcw_model::spec::NodeName;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

impl ClusterDir {
    /// Copies everything below `pki` and `ssh`, and overwrites existing files.
    ///
    /// # Errors
    /// [`StoreError::File`] if a file of `from` is unreadable or has an unsafe owner or mode, and [write
    /// errors](ClusterDir#write-errors). Some files may be overwritten already.
    pub fn copy_keys_from(&self, lock: &Lock, from: &ClusterDir) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        for part in ["pki", "ssh"] {
            copy_dir(&from.path().join(part), &self.path().join(part))?;
        }
        Ok(())
    }

    /// Deletes the SSH host keys of `nodes`, so that `ensure_ssh` generates new ones.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors); [`StoreError::File`] also if a key does not exist. The keys of earlier nodes stay
    /// deleted.
    pub fn remove_host_keys<'a>(&self, lock: &Lock, nodes: impl Iterator<Item = &'a NodeName>) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        for path in nodes.map(|node| super::ssh::host_path(&self.path().join("ssh"), node)) {
            fs::remove_file(&path).map_err(|source| FileError::Io { action: "remove", path, source })?;
        }
        Ok(())
    }
}

/// Copies a directory tree. A file that only its owner can access is copied as a secret, and any other as a public file.
fn copy_dir(from: &Path, to: &Path) -> Result<(), StoreError> {
    files::check_dir(from)?;
    files::ensure_dir(to)?;
    for entry in fs::read_dir(from).map_err(io_error("copy", from))? {
        let entry = entry.map_err(io_error("copy", from))?;
        let path = entry.path();
        let target = to.join(entry.file_name());
        let metadata = fs::symlink_metadata(&path).map_err(io_error("copy", &path))?;
        if metadata.is_dir() {
            copy_dir(&path, &target)?;
        } else if metadata.mode() & 0o077 == 0 {
            files::write_atomic(&target, files::read_secret(&path)?.expose().as_bytes(), files::SECRET)?;
        } else {
            files::write_atomic(&target, files::read_text(&path)?.as_bytes(), files::PUBLIC)?;
        }
    }
    Ok(())
}
