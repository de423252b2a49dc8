//! A cluster's directory as a list of files, from which another computer can recreate it.

use super::cluster::ClusterDir;
use super::files::{self, SECRET};
use super::parent_dir::ensure_parent;
use super::staging::{StagingKind, remove_tree};
use super::{StoreError, random_id};
use crate::io_error;
use ktcw_model::spec::ClusterName;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

/// File contents by their paths in the cluster's directory.
pub type PortableFiles = BTreeMap<PathBuf, Vec<u8>>;

/// These entries are not portable: the lock, and what is large and not needed to manage the cluster.
const LEFT_OUT: [&str; 5] = ["lock", "images", "images.json", "etcd-snapshots", "reports"];
/// The extensions of the top-level files that are portable. Other files there may be a drill's copy of etcd's data.
const RECORD_EXTENSIONS: [&str; 3] = ["json", "jsonl", "pub"];

impl ClusterDir {
    /// Reads the specification, plan, journal, keys and snapshot records.
    ///
    /// # Errors
    /// [`StoreError::File`] if a directory cannot be listed or a file cannot be read. The contents are not validated.
    pub fn portable_files(&self) -> Result<PortableFiles, StoreError> {
        let mut found = PortableFiles::new();
        let mut unvisited = vec![PathBuf::new()];
        while let Some(dir) = unvisited.pop() {
            let failed = |source| io_error("list", &self.path().join(&dir), source);
            for entry in fs::read_dir(self.path().join(&dir)).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let path = dir.join(entry.file_name());
                let kind = entry.file_type().map_err(failed)?;
                let is_record =
                    path.extension().is_some_and(|extension| RECORD_EXTENSIONS.iter().any(|known| extension == *known));
                if LEFT_OUT.iter().any(|name| path == Path::new(name)) {
                    continue;
                } else if kind.is_dir() {
                    unvisited.push(path);
                } else if kind.is_file() && (is_record || dir != Path::new("")) {
                    found.insert(path, fs::read(entry.path()).map_err(|source| io_error("read", &entry.path(), source))?);
                }
            }
        }
        Ok(found)
    }

    /// Creates the directory of cluster `name`. It appears only when it is complete and valid.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if a path in `contents` is not a plain relative one, and the errors of [`ClusterDir::open`] if the files do
    /// not describe this cluster. [`StoreError::File`] if writing fails or the cluster exists; an existing cluster is never
    /// overwritten.
    pub fn from_portable_files(parent: &Path, name: &ClusterName, contents: &PortableFiles) -> Result<ClusterDir, StoreError> {
        ensure_parent(parent)?;
        let staging = parent.join(StagingKind::Creating.name(name, random_id()));
        let created = stage_and_rename(&staging, parent, name, contents);
        let cleaned_up = remove_tree(&staging);
        created.and(cleaned_up)?;
        ClusterDir::open(parent, name)
    }
}

/// Writes the cluster's directory below `staging`, checks that it can be opened, and moves it into `parent`.
fn stage_and_rename(staging: &Path, parent: &Path, name: &ClusterName, contents: &PortableFiles) -> Result<(), StoreError> {
    let staged = staging.join(name.as_str());
    files::ensure_dir(staging)?;
    files::ensure_dir(&staged)?;
    files::ensure_dir(&staged.join("reports"))?;
    for (file, bytes) in contents {
        write_below(&staged, file, bytes)?;
    }
    ClusterDir::open(staging, name)?;
    let path = parent.join(name.as_str());
    // rename(2) fails if the target is not empty.
    fs::rename(&staged, &path).map_err(|source| io_error("create", &path, source))?;
    Ok(files::sync_dir(parent)?)
}

/// Writes `file` and its missing parent directories below `top`. Refuses a path that could lead outside.
fn write_below(top: &Path, file: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let mut path = top.to_owned();
    for part in file.components() {
        let Component::Normal(part) = part else {
            return Err(StoreError::Damaged { path: file.to_owned(), what: "it is outside the cluster's directory".to_owned() });
        };
        files::ensure_dir(&path)?;
        path.push(part);
    }
    Ok(files::write_atomic(&path, bytes, SECRET)?)
}
