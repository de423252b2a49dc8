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

pub use cluster::{ClusterDir, Listed, default_parent, list, parse_plan, parse_spec};
pub use failpoint::{Class, at as failpoint};
pub use labs::parse_progress;
pub use lock::{Holder, Lock, WATCH};
pub use portable::PortableFiles;
pub use snapshots::parse_snapshot;
pub use ssh::{SshKey, SshKeys};
pub use staging::finish_removals;

use files::FileError;
use journal::JournalError;
use std::io;
use std::path::{Path, PathBuf};

/// Creates the directory of all clusters, or checks that no other user can change it.
pub fn ensure_state_dir(path: &std::path::Path) -> Result<(), StoreError> {
    Ok(parent_dir::ensure_parent(path)?)
}

/// A random id, for a new cluster or for one run in the journal. All other ids are derived from names.
#[expect(clippy::disallowed_methods, reason = "the only place that generates random ids")]
pub fn random_id() -> uuid::Uuid {
    uuid::Uuid::new_v4()
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// Another process holds the cluster's lock. Exit code 75.
    #[error("{} is in use by {}", .dir.display(), .holder.as_ref().map_or_else(|| "another process".to_owned(), ToString::to_string))]
    Busy { dir: PathBuf, holder: Option<Holder> },
    /// The cluster changed between being read and being locked. Exit code 75.
    #[error("{} was changed by another process in the meantime", .path.display())]
    Changed { path: PathBuf },
    #[error("there is no cluster {name} in {}", .parent.display())]
    NoCluster { name: String, parent: PathBuf },
    #[error("cluster {name} already exists in {}", .parent.display())]
    Exists { name: String, parent: PathBuf },
    /// The directory was removed while we waited for its lock.
    #[error("{} was removed by another process", .path.display())]
    Vanished { path: PathBuf },
    #[error("{} is not a cluster directory: {why}", .path.display())]
    NotOurs { path: PathBuf, why: String },
    #[error("{} was written by a newer version of ktcw-vm (format {found}, supported: {known})", .path.display())]
    Newer { path: PathBuf, found: u32, known: u32 },
    #[error("{} is damaged: {what}", .path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("failed to generate {what}: {reason}")]
    Generate { what: String, reason: String },
    /// A file that belongs to the user, such as `~/.kube/config`, could not be edited safely.
    #[error("did not change {}: {why}", .path.display())]
    Refused { path: PathBuf, why: String },
    #[error("{} is locked by another program ({} exists)", .path.display(), .lock.display())]
    Shared { path: PathBuf, lock: PathBuf },
    #[error("cannot determine the state directory: neither XDG_STATE_HOME nor HOME is an absolute path")]
    NoHome,
}

impl StoreError {
    /// The disk or the user's quota is full.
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
