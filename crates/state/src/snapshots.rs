//! Snapshot records in the cluster's directory: one file per snapshot, and one that names the current snapshot.
//! The caller defines the content of a record.

use super::checked_json::{FORMAT, parse_json, read_json, write_json};
use super::cluster::ClusterDir;
use super::files;
use super::{Lock, StoreError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file that names the current snapshot. It starts with a dot, which no snapshot name does.
const CURRENT: &str = ".current.json";
/// The file that describes the last state of the cluster that had no unsaved work.
const KNOWN_STATE: &str = ".known-state.json";

#[derive(Serialize, Deserialize)]
struct KnownStateFile<T> {
    format: u32,
    known: T,
}

#[derive(Serialize, Deserialize)]
struct RecordFile<T> {
    format: u32,
    snapshot: T,
}

#[derive(Serialize, Deserialize)]
struct LabFile<T> {
    format: u32,
    lab: T,
}

#[derive(Serialize, Deserialize)]
struct CurrentFile {
    format: u32,
    current: Option<String>,
}

/// Parses the text of a snapshot's file.
///
/// # Errors
/// [`StoreError::Damaged`] if the text does not hold a `T` or has a wrong checksum, [`StoreError::Newer`] if its format is too new.
pub fn parse_snapshot<T: DeserializeOwned>(text: &str) -> Result<T, StoreError> {
    Ok(parse_json::<RecordFile<T>>(Path::new("snapshot"), text)?.snapshot)
}

/// A snapshot's name, and its record or the reason why it cannot be read.
pub(crate) type NamedRecord<T> = (String, Result<T, StoreError>);

/// Reads every `NAME.json` in a directory except hidden files, sorted by name. Empty if the directory does not exist.
/// `unwrap` takes the record out of the file's JSON.
pub(super) fn load_records<F: DeserializeOwned, T>(
    dir: &Path,
    unwrap: impl Fn(F) -> T,
) -> Result<Vec<NamedRecord<T>>, StoreError> {
    let mut all = Vec::new();
    for entry in files::entries(dir)? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        let Some(name) = file.strip_suffix(".json").filter(|name| !name.starts_with('.')) else { continue };
        match read_json::<F>(&dir.join(&file)) {
            Ok(Some(file)) => all.push((name.to_owned(), Ok(unwrap(file)))),
            Ok(None) => {}
            Err(error) => all.push((name.to_owned(), Err(error))),
        }
    }
    all.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(all)
}

impl ClusterDir {
    /// All snapshot records, sorted by name.
    ///
    /// # Errors
    /// [`StoreError::File`] if the directory exists but cannot be listed. An unreadable record is returned as an entry with its error.
    pub fn load_snapshots<T: DeserializeOwned>(&self) -> Result<Vec<NamedRecord<T>>, StoreError> {
        load_records(&self.snapshots(), |file: RecordFile<T>| file.snapshot)
    }

    /// Writes a snapshot's record atomically.
    ///
    /// # Errors
    /// [`StoreError::NotOurs`] if `name` is empty, starts with a dot or contains `/` or NUL. Also the [write
    /// errors](ClusterDir#write-errors).
    pub fn save_snapshot<T: Serialize>(&self, lock: &Lock, name: &str, record: &T) -> Result<(), StoreError> {
        let path = self.record_path(lock, name)?;
        files::ensure_dir(&self.snapshots())?;
        write_json(&path, &RecordFile { format: FORMAT, snapshot: record })
    }

    /// Deletes a snapshot's record. Idempotent.
    ///
    /// # Errors
    /// [`StoreError::NotOurs`] for a name that [`ClusterDir::save_snapshot`] refuses. Also the [write errors](ClusterDir#write-errors).
    pub fn remove_snapshot(&self, lock: &Lock, name: &str) -> Result<(), StoreError> {
        let path = self.record_path(lock, name)?;
        files::remove_if_exists(&self.snapshot_lab_path(name))?;
        if files::remove_if_exists(&path)? {
            files::sync_dir(&self.snapshots())?;
        }
        Ok(())
    }

    /// The lab that was open when a snapshot was saved, if there was one.
    ///
    /// # Errors
    /// The [read errors](ClusterDir#read-errors) of its file.
    pub fn load_snapshot_lab<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, StoreError> {
        Ok(read_json::<LabFile<T>>(&self.snapshot_lab_path(name))?.map(|file| file.lab))
    }

    /// Records the lab that is open in a snapshot, or that none is.
    ///
    /// # Errors
    /// Those of [`ClusterDir::save_snapshot`].
    pub fn save_snapshot_lab<T: Serialize>(&self, lock: &Lock, name: &str, lab: Option<&T>) -> Result<(), StoreError> {
        self.record_path(lock, name)?;
        let path = self.snapshot_lab_path(name);
        let Some(lab) = lab else { return Ok(files::remove_if_exists(&path).map(drop)?) };
        files::ensure_dir(&self.snapshots())?;
        write_json(&path, &LabFile { format: FORMAT, lab })
    }

    /// The lab is no part of the snapshot's record, because commands print that.
    fn snapshot_lab_path(&self, name: &str) -> PathBuf {
        self.snapshots().join(format!(".lab-of-{name}.json"))
    }

    /// The snapshot that was last saved or restored.
    ///
    /// # Errors
    /// The [read errors](ClusterDir#read-errors) of `snapshots/.current.json`. A missing file gives `None`.
    pub fn current_snapshot(&self) -> Result<Option<String>, StoreError> {
        Ok(read_json::<CurrentFile>(&self.snapshots().join(CURRENT))?.and_then(|file| file.current))
    }

    /// Records which snapshot was last saved or restored; `None` clears it. Does not check that the snapshot exists.
    pub fn set_current_snapshot(&self, lock: &Lock, current: Option<&str>) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        files::ensure_dir(&self.snapshots())?;
        write_json(&self.snapshots().join(CURRENT), &CurrentFile { format: FORMAT, current: current.map(str::to_owned) })
    }

    /// The last state of the cluster that had no unsaved work, if one is recorded.
    ///
    /// # Errors
    /// The [read errors](ClusterDir#read-errors) of `snapshots/.known-state.json`. A missing file gives `None`.
    pub fn load_known_state<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        Ok(read_json::<KnownStateFile<T>>(&self.snapshots().join(KNOWN_STATE))?.map(|file| file.known))
    }

    /// Records a state of the cluster that has no unsaved work.
    pub fn save_known_state<T: Serialize>(&self, lock: &Lock, known: &T) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        files::ensure_dir(&self.snapshots())?;
        write_json(&self.snapshots().join(KNOWN_STATE), &KnownStateFile { format: FORMAT, known })
    }

    /// Deletes the record of that state. It needs no lock, because a missing record is always safe.
    pub fn forget_known_state(&self) -> Result<(), StoreError> {
        files::remove_if_exists(&self.snapshots().join(KNOWN_STATE))?;
        Ok(())
    }

    fn record_path(&self, lock: &Lock, name: &str) -> Result<PathBuf, StoreError> {
        self.check_lock(lock)?;
        let path = self.snapshots().join(format!("{name}.json"));
        let valid = !name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0']);
        if valid { Ok(path) } else { Err(StoreError::NotOurs { path, why: "not a valid snapshot name".to_owned() }) }
    }
}
