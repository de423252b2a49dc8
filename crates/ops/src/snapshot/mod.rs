//! Snapshots of a cluster: memory and disks of all machines at one point in time, or the data of etcd alone.

pub mod compare;
pub mod error;
pub mod etcd;
pub mod golden;
pub mod golden_record;
pub mod listing;
pub mod lookup;
pub mod parts;
pub mod post_resume;
pub mod record;
pub mod rewind;
pub mod room;
pub mod save;
pub mod saved;
pub mod work;

pub use error::SnapshotError;
pub use parts::{Parts, complete, parts};
pub use record::{Compatibility, Name, Record, State, chosen, invalidation_warning, listed, tree};
pub use room::{SpaceEstimate, at_most, check_disk_space};
pub use work::{OpenRestore, SnapshotContext, last_restore, open_restore, remove, remove_incomplete, restore, save, unfinished};

#[cfg(test)]
mod tests;
