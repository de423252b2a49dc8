//! Snapshots of a cluster: memory and disks of all VMs at one point in time, or the data of etcd alone.

pub mod compare;
pub mod error;
pub mod golden;
pub mod lookup;
pub mod parts;
pub mod post_resume;
pub mod restore;
pub mod restore_etcd;
pub mod save;
pub mod unsaved_work;
pub mod vms;

pub use error::SnapshotError;
pub use parts::{Parts, complete, parts};
pub use vms::{SnapshotContext, remove, remove_if_ours, remove_incomplete};
pub(crate) use vms::{restore, save, unfinished};

#[cfg(test)]
mod tests;
