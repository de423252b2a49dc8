//! Container images that the user has loaded: archives in `images/`, and a record of what they contain. They are loaded again onto new and
//! restored workers. The caller defines the content of the record.

use super::checked_json::{FORMAT, read_json, write_json};
use super::cluster::ClusterDir;
use super::{Lock, StoreError, files};
use crate::io_error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

#[derive(Serialize, Deserialize)]
struct ImagesFile<T> {
    format: u32,
    images: T,
}

impl ClusterDir {
    /// The directory of the archives.
    pub fn images(&self) -> PathBuf {
        self.path().join("images")
    }

    /// The record of all loaded images; `None` if there never was one.
    pub fn load_images<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        Ok(read_json::<ImagesFile<T>>(&self.path().join("images.json"))?.map(|file| file.images))
    }

    /// Replaces the record of all loaded images. Does not touch the archives.
    pub fn save_images<T: Serialize>(&self, lock: &Lock, images: &T) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        write_json(&self.path().join("images.json"), &ImagesFile { format: FORMAT, images })
    }

    /// Creates an empty file for an archive, readable only by its owner. Replaces the remains of an interrupted call.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors) of `images/incoming`. Finished archives are not affected.
    pub fn new_image_archive(&self, lock: &Lock) -> Result<(PathBuf, File), StoreError> {
        self.check_lock(lock)?;
        files::ensure_dir(&self.images())?;
        let path = self.images().join("incoming");
        files::remove_if_exists(&path)?;
        let created = OpenOptions::new().write(true).create_new(true).mode(files::SECRET).open(&path);
        let file = created.map_err(|error| io_error("create", &path, error))?;
        Ok((path, file))
    }

    /// Gives an archive its final name. Replaces an archive of the same name, which has the same content.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors); [`StoreError::File`] also if `incoming` is missing or on another file system.
    pub fn keep_image_archive(&self, lock: &Lock, incoming: &Path, name: &str) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        let path = self.images().join(name);
        fs::rename(incoming, &path).map_err(|error| io_error("create", &path, error))?;
        Ok(files::sync_dir(&self.images())?)
    }

    /// Deletes all archives whose file names are not in `keep`.
    ///
    /// # Errors
    /// The [write errors](ClusterDir#write-errors). Some archives may be deleted already; the call can be repeated.
    pub fn delete_other_image_archives(&self, lock: &Lock, keep: &[String]) -> Result<(), StoreError> {
        self.check_lock(lock)?;
        for entry in files::entries(&self.images())? {
            let entry = entry?;
            if !keep.contains(&entry.file_name().to_string_lossy().into_owned()) {
                let path = entry.path();
                fs::remove_file(&path).map_err(|error| io_error("remove", &path, error))?;
            }
        }
        Ok(())
    }

    /// Takes over the images of the cluster that this one is forked from. The archives never change, so they are hard-linked if
    /// possible.
    ///
    /// # Errors
    /// The [read errors](ClusterDir#read-errors) of the other cluster's record, [`StoreError::File`] if its archives cannot be copied,
    /// and [write errors](ClusterDir#write-errors). The record is saved last, after all archives are there.
    pub fn copy_images_from(&self, lock: &Lock, from: &ClusterDir) -> Result<(), StoreError> {
        let Some(images) = from.load_images::<serde_json::Value>()? else { return Ok(()) };
        self.check_lock(lock)?;
        // A drill without images leaves an empty record.
        if !from.images().exists() {
            return self.save_images(lock, &images);
        }
        files::ensure_dir(&self.images())?;
        for entry in fs::read_dir(from.images()).map_err(|error| io_error("list", &from.images(), error))? {
            let path = entry.map_err(|error| io_error("list", &from.images(), error))?.path();
            let target = self.images().join(path.file_name().unwrap_or_default());
            if fs::hard_link(&path, &target).is_err() {
                fs::copy(&path, &target).map_err(|error| io_error("copy", &path, error))?;
            }
        }
        self.save_images(lock, &images)
    }
}
