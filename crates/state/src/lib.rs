//! On-disk state: one directory per cluster, with its specification, plan, journal, lock and keys.
//! All files are written atomically and are readable only by their owner.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

mod checked_json;
mod cluster;
mod container_images;
mod copy_keys;
#[cfg(any(test, feature = "testing"))]
pub mod crash;
mod etcd_snapshots;
pub mod failpoint;
pub mod files;
pub mod journal;
mod labs;
mod lock;
mod parent_dir;
mod portable;
pub mod shared;
mod snapshots;
mod ssh;
mod staging;
mod stamp;

pub use cluster::{ClusterDir, Listed, default_parent, list, parse_plan, parse_spec};
pub use failpoint::{Class, at as failpoint};
pub use labs::{LabPost, edit_lab_results, load_lab_results, parse_progress};
pub use lock::{Holder, Lock, WATCH};
pub use portable::PortableFiles;
pub use snapshots::parse_snapshot;
pub use ssh::{SshKey, SshKeys};
pub use staging::finish_removals;
pub use stamp::Stamp;

use files::FileError;
use journal::JournalError;
use ktcw_model::spec::ClusterName;
use std::io;
use std::path::{Path, PathBuf};

/// Creates the directory of all clusters, or checks the mode of an existing one.
///
/// # Errors
/// [`StoreError::File`] if it cannot be created, or if it is world-writable without the sticky bit.
pub fn ensure_state_dir(path: &std::path::Path) -> Result<(), StoreError> {
    Ok(parent_dir::ensure_parent(path)?)
}

/// A random id, for a new cluster or for one run in the journal. All other ids are derived from names.
#[expect(clippy::disallowed_methods, reason = "the only place that generates random ids")]
pub fn random_id() -> uuid::Uuid {
    uuid::Uuid::new_v4()
}

/// Why a cluster's state cannot be read or changed. [`StoreError::hint`] suggests a remedy.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file operation failed, or a file cannot be trusted.
    #[error(transparent)]
    File(#[from] FileError),
    /// The journal cannot be read or extended.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// Another process holds the cluster's lock. Exit code 75.
    #[error("{} is in use by {}", .dir.display(), .holder.as_ref().map_or_else(|| "another process".to_owned(), ToString::to_string))]
    Busy {
        /// The cluster's directory.
        dir: PathBuf,
        /// The other process. It is `None` if the lock file names no live process, for example because the disk is full.
        holder: Option<Holder>,
    },
    /// The cluster changed between being read and being locked. Exit code 75.
    #[error("{} was changed by another process in the meantime", .path.display())]
    Changed {
        /// The cluster's directory.
        path: PathBuf,
    },
    /// The state directory has no entry with this name.
    #[error("there is no cluster {name} in {}", .parent.display())]
    NoCluster {
        /// The requested cluster.
        name: String,
        /// The state directory that was searched.
        parent: PathBuf,
    },
    /// A new cluster cannot be created, because its name is taken.
    #[error("cluster {name} already exists in {}", .parent.display())]
    Exists {
        /// The requested name.
        name: String,
        /// The state directory that has such a cluster.
        parent: PathBuf,
    },
    /// The directory was removed while we waited for its lock.
    #[error("{} was removed by another process", .path.display())]
    Vanished {
        /// Where the cluster's directory was.
        path: PathBuf,
    },
    /// A path does not belong to this cluster, a file name is invalid, or the lock is for another cluster.
    #[error("{} is not a cluster directory: {why}", .path.display())]
    NotOurs {
        /// The path that was left untouched.
        path: PathBuf,
        /// The check that failed, such as `it has no cluster.json`.
        why: String,
    },
    /// A JSON file has a format that this program does not know yet.
    #[error("{} was written by a newer version of ktcw-vm (format {found}, supported: {known})", .path.display())]
    Newer {
        /// The rejected file.
        path: PathBuf,
        /// The file's `format` number.
        found: u32,
        /// The highest number that this program reads.
        known: u32,
    },
    /// A file has invalid content or a wrong checksum, or contradicts the rest of the state.
    #[error("{} is damaged: {what}", .path.display())]
    Damaged {
        /// The file; only a name if the text did not come from the disk.
        path: PathBuf,
        /// The defect, such as the parser's error.
        what: String,
    },
    /// An SSH key could not be generated, or a record could not be serialized.
    #[error("failed to generate {what}: {reason}")]
    Generate {
        /// A description of the key, or the record's path.
        what: String,
        /// The error of the generator or serializer.
        reason: String,
    },
    /// A file that belongs to the user, such as `~/.kube/config`, could not be edited safely.
    #[error("did not change {}: {why}", .path.display())]
    Refused {
        /// The file that was to be edited.
        path: PathBuf,
        /// Why its content was rejected.
        why: String,
    },
    /// Another program, such as kubectl, is editing a file of the user or has left a stale lock.
    #[error("{} is locked by another program ({} exists)", .path.display(), .lock.display())]
    Shared {
        /// The file that was to be edited.
        path: PathBuf,
        /// Its lock file, `PATH.lock`.
        lock: PathBuf,
    },
    /// The environment gives no default for the state directory, see [`default_parent`].
    #[error("cannot determine the state directory: neither XDG_STATE_HOME nor HOME is an absolute path")]
    NoHome,
}

impl StoreError {
    fn damaged(path: &Path, what: impl Into<String>) -> StoreError {
        StoreError::Damaged { path: path.to_owned(), what: what.into() }
    }

    fn exists(parent: &Path, name: &ClusterName) -> StoreError {
        StoreError::Exists { name: name.to_string(), parent: parent.to_owned() }
    }

    /// Whether the disk or the user's quota is full.
    pub fn is_full(&self) -> bool {
        match self {
            StoreError::File(error) => error.is_full(),
            StoreError::Journal(error) => error.is_full(),
            _ => false,
        }
    }

    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        match self {
            StoreError::File(error) => error.hint(),
            StoreError::Journal(error) => error.hint(),
            StoreError::Busy { holder, .. } => Some(match holder {
                // Killing this process would leave the injected faults in place.
                Some(holder) if holder.command == WATCH => {
                    format!("process {} is repairing a fault and exits by itself; try again in a minute", holder.pid)
                }
                Some(holder) => {
                    format!("wait for process {} to finish, or stop it with: kill -INT {}", holder.pid, holder.pid)
                }
                None => "wait for it to finish; read-only commands still work".to_owned(),
            }),
            StoreError::NoCluster { .. } => Some(
                "`ktcw-vm list` shows existing clusters; `ktcw-vm up` creates one; --state-dir selects another directory"
                    .to_owned(),
            ),
            StoreError::Exists { .. } => Some("`ktcw-vm up` continues with it; --cluster selects another name".to_owned()),
            StoreError::Changed { .. } => Some("no changes were made; run the command again".to_owned()),
            StoreError::Vanished { .. } => Some("run the command again".to_owned()),
            StoreError::NotOurs { path, .. } => Some(format!("inspect {}, then remove or rename it", path.display())),
            StoreError::Newer { .. } => Some("use the newer ktcw-vm for this cluster".to_owned()),
            // Only this file holds the cluster's instance id, by which `down` recognizes the cluster's libvirt objects.
            StoreError::Damaged { path, .. } if path.ends_with(cluster::METADATA) => Some(format!(
                "restore {} from a backup; without a backup, move {} away: `ktcw-vm down` can then find the cluster in libvirt",
                path.display(),
                path.parent().unwrap_or(path).display()
            )),
            StoreError::Damaged { path, .. } => {
                Some(format!("restore {} from a backup, or delete the cluster with `ktcw-vm down`", path.display()))
            }
            StoreError::Shared { lock, .. } => {
                Some(format!("try again; if no kubectl is running, the lock is stale: remove {}", lock.display()))
            }
            StoreError::Generate { .. } | StoreError::Refused { .. } => None,
            StoreError::NoHome => Some("use --state-dir DIRECTORY or set KTCW_STATE_DIR".to_owned()),
        }
    }
}

fn io_error(action: &'static str, path: &Path, source: io::Error) -> StoreError {
    FileError::Io { action, path: path.to_owned(), source }.into()
}
