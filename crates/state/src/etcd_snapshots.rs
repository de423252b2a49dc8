//! etcd snapshots in the cluster's directory: a database file and a record. The record is written last, so a file without a
//! record is incomplete. A database file contains all of the cluster's secrets.

use super::checked_json::{FORMAT, write_json};
use super::cluster::ClusterDir;
use super::files;
use super::snapshots::{NamedRecord, load_records};
use super::{Lock, StoreError};
use crate::io_error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

#[derive(Serialize, Deserialize)]
struct RecordFile<T> {
    format: u32,
    etcd_snapshot: T,
}

impl ClusterDir {
    pub(super) fn etcd_snapshots(&self) -> PathBuf {
        self.path().join("etcd-snapshots")
    }

    /// The path of a snapshot's database file. Creates the parent directory. The caller must have validated `name`.
    pub fn etcd_snapshot_file(&self, lock: &Lock, name: &str) -> Result<PathBuf, StoreError> {
        self.check_lock(lock)?;
        files::ensure_dir(&self.etcd_snapshots())?;
        Ok(self.etcd_snapshots().join(format!("{name}.db")))
    }

    /// The free space on the directory's file system, in bytes.
    ///
    /// # Errors
    /// [`StoreError::File`] if `statvfs` fails, for example because the cluster has been removed.
    pub fn free_bytes(&self) -> Result<u64, StoreError> {
        let stat = nix::sys::statvfs::statvfs(self.path())
            .map_err(|error| io_error("read the free space of", self.path(), error.into()))?;
        Ok((stat.blocks_available() as u64).saturating_mul(stat.fragment_size() as u64))
    }

    /// All etcd snapshot records, sorted by name.
    ///
    /// # Errors
    /// [`StoreError::File`] if the directory exists but cannot be listed. An unreadable record is returned as an entry with its error.
    pub fn load_etcd_snapshots<T: DeserializeOwned>(&self) -> Result<Vec<NamedRecord<T>>, StoreError> {
        load_records(&self.etcd_snapshots(), |file: RecordFile<T>| file.etcd_snapshot)
    }

    /// Writes the record that marks a snapshot as complete. The database file must already be on disk.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors). A database file that is left without a record counts as incomplete.
    pub fn save_etcd_snapshot<T: Serialize>(&self, lock: &Lock, name: &str, record: &T) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        write_json(&self.etcd_snapshots().join(format!("{name}.json")), &RecordFile { format: FORMAT, etcd_snapshot: record })
    }

    /// Deletes database files without a record, which an interrupted save leaves behind, and returns their names.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors). Some files may be deleted already; the call can be repeated.
    pub fn remove_incomplete_etcd_snapshots(&self, lock: &Lock) -> Result<Vec<String>, StoreError> {
        self.check_lock(lock)?;
        let dir = self.etcd_snapshots();
        let mut removed = Vec::new();
        for entry in files::entries(&dir)? {
            let file = entry?.file_name().to_string_lossy().into_owned();
            let Some(name) = file.strip_suffix(".db").or_else(|| file.strip_suffix(".db.partial")) else { continue };
            // An unreadable record counts too: its database file may be complete.
            let has_record = dir.join(format!("{name}.json")).symlink_metadata().is_ok() && file.ends_with(".db");
            if !has_record {
                files::remove_if_exists(&dir.join(&file))?;
                removed.push(file);
            }
        }
        if !removed.is_empty() {
            files::sync_dir(&dir)?;
        }
        removed.sort();
        Ok(removed)
    }

    /// Deletes a snapshot, its record first. Idempotent; returns whether anything was deleted.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors). The database file may remain without its record; the call can be repeated.
    pub fn remove_etcd_snapshot(&self, lock: &Lock, name: &str) -> Result<bool, StoreError> {
        self.check_lock(lock)?;
        let mut existed = false;
        for extension in ["json", "db", "db.partial"] {
            existed |= files::remove_if_exists(&self.etcd_snapshots().join(format!("{name}.{extension}")))?;
        }
        if existed {
            files::sync_dir(&self.etcd_snapshots())?;
        }
        Ok(existed)
    }
}
