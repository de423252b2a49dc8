//! Progress of labs and of the tour, stored in the cluster's directory or beside it. The caller defines the content of the records.

use super::checked_json::{FORMAT, parse_json, read_json, write_json};
use super::cluster::ClusterDir;
use super::files::SECRET;
use super::{Lock, StoreError};
use crate::io_error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

pub(super) const RECORDS: &str = "labs.json";
const LOG: &str = "lab-log.json";
/// The file in the state directory that has the results of deleted clusters.
const RESULTS: &str = "lab-results.json";

/// The right to write the log of the open lab. It is separate from the cluster's lock, because a background process keeps it for as
/// long as the lab is open.
#[derive(Debug)]
pub struct LabPost(File);

impl Drop for LabPost {
    /// Unlocks explicitly, for the same reason as [`Lock`].
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

#[derive(Serialize, Deserialize)]
struct ProgressFile<T> {
    format: u32,
    kept: T,
}

/// Parses the text of a `labs.json` or `tour.json`.
///
/// # Errors
/// [`StoreError::Damaged`] if the text does not hold a `T` or has a wrong checksum, [`StoreError::Newer`] if its format is too new.
pub fn parse_progress<T: DeserializeOwned>(text: &str) -> Result<T, StoreError> {
    Ok(parse_json::<ProgressFile<T>>(Path::new(RECORDS), text)?.kept)
}

/// The results of labs that have outlived their clusters.
///
/// # Errors
/// The [read errors](ClusterDir#read-errors) of `lab-results.json`. A missing file gives the default.
pub fn load_lab_results<T: DeserializeOwned + Default>(parent: &Path) -> Result<T, StoreError> {
    Ok(read_json::<ProgressFile<T>>(&parent.join(RESULTS))?.map(|file| file.kept).unwrap_or_default())
}

/// Changes those results. Processes take turns, so that none loses the change of another.
///
/// # Errors
/// The [read](ClusterDir#read-errors) and [write errors](ClusterDir#write-errors) of `lab-results.json`.
pub fn edit_lab_results<T: Serialize + DeserializeOwned + Default>(
    parent: &Path,
    change: impl FnOnce(&mut T),
) -> Result<(), StoreError> {
    let directory = File::open(parent).map_err(|error| io_error("open", parent, error))?;
    directory.lock().map_err(|error| io_error("lock", parent, error))?;
    let edited = load_lab_results(parent).and_then(|mut kept| {
        change(&mut kept);
        write_json(&parent.join(RESULTS), &ProgressFile { format: FORMAT, kept })
    });
    // Unlocks explicitly, for the same reason as `Lock`.
    let _ = directory.unlock();
    edited
}

impl ClusterDir {
    /// The lab records; `None` if no lab was ever started.
    pub fn load_labs<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        Ok(read_json::<ProgressFile<T>>(&self.path().join(RECORDS))?.map(|file| file.kept))
    }

    /// Replaces the records of all labs.
    pub fn save_labs<T: Serialize>(&self, lock: &Lock, labs: &T) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        write_json(&self.path().join(RECORDS), &ProgressFile { format: FORMAT, kept: labs })
    }

    /// What has happened in the open lab; `None` if nothing is recorded.
    pub fn load_lab_log<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        Ok(read_json::<ProgressFile<T>>(&self.path().join(LOG))?.map(|file| file.kept))
    }

    /// Replaces what has happened in the open lab. Only the holder of the [`LabPost`] may.
    pub fn save_lab_log<T: Serialize>(&self, _post: &LabPost, log: &T) -> Result<(), StoreError> {
        write_json(&self.path().join(LOG), &ProgressFile { format: FORMAT, kept: log })
    }

    /// Deletes what has happened in a lab that has ended.
    pub fn remove_lab_log(&self, _post: &LabPost) -> Result<(), StoreError> {
        let path = self.path().join(LOG);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(io_error("delete", &path, error)),
            _ => Ok(()),
        }
    }

    /// Takes the right to write the lab's log. Returns `None` if another process has it.
    pub fn take_lab_post(&self) -> Result<Option<LabPost>, StoreError> {
        let path = self.path().join("lab-log.lock");
        let opened = OpenOptions::new().create(true).write(true).truncate(false).mode(SECRET).open(&path);
        let file = opened.map_err(|error| io_error("open", &path, error))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(LabPost(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(io_error("lock", &path, error)),
        }
    }

    /// The progress of the tour; `None` if it was never started.
    pub fn load_tour<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        Ok(read_json::<ProgressFile<T>>(&self.path().join("tour.json"))?.map(|file| file.kept))
    }

    /// Saves the progress of the tour. Needs no lock: the file is written atomically, and if two tours run at once, the last write
    /// wins.
    pub fn save_tour<T: Serialize>(&self, progress: &T) -> Result<(), StoreError> {
        write_json(&self.path().join("tour.json"), &ProgressFile { format: FORMAT, kept: progress })
    }
}
