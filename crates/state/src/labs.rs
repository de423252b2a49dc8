//! Progress of labs and of the tour, stored in the cluster's directory. The caller defines the content of the records.

use super::checked_json::{FORMAT, parse_json, read_json, write_json};
use super::cluster::ClusterDir;
use super::{Lock, StoreError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;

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
    Ok(parse_json::<ProgressFile<T>>(Path::new("labs.json"), text)?.kept)
}

impl ClusterDir {
    /// The lab records; `None` if no lab was ever started.
    pub fn load_labs<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        Ok(read_json::<ProgressFile<T>>(&self.path().join("labs.json"))?.map(|file| file.kept))
    }

    /// Replaces the records of all labs.
    pub fn save_labs<T: Serialize>(&self, lock: &Lock, labs: &T) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        write_json(&self.path().join("labs.json"), &ProgressFile { format: FORMAT, kept: labs })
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
