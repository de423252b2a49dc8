//! Tells a process that watches a cluster whether it must read the records again.

use crate::cluster::{ClusterDir, METADATA, PLAN};
use crate::labs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Two stamps differ if a record was written in between. The log of a lab does not count, because it changes every second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp([Option<FileStamp>; 7]);

#[derive(Debug, Clone, PartialEq, Eq)]
struct FileStamp {
    /// Records are replaced by a rename, which changes the inode even within one tick of the clock.
    inode: u64,
    bytes: u64,
    modified: std::time::SystemTime,
}

impl FileStamp {
    fn of(path: &Path) -> Option<FileStamp> {
        let metadata = path.metadata().ok()?;
        Some(FileStamp { inode: metadata.ino(), bytes: metadata.len(), modified: metadata.modified().ok()? })
    }
}

impl ClusterDir {
    /// Opens no file. Take it before reading the records, so that a write in between is noticed the next time.
    pub fn stamp(&self) -> Stamp {
        let [metadata, plan, labs] = [METADATA, PLAN, labs::RECORDS].map(|name| self.path().join(name));
        Stamp(
            [metadata, plan, labs, self.journal_path(), self.pki(), self.snapshots(), self.reports()]
                .map(|path| FileStamp::of(&path)),
        )
    }
}
