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

/// The lock, and what is large and not needed to manage the cluster.
const LEFT_OUT: [&str; 5] = ["lock", "images", "images.json", "etcd-snapshots", "reports"];
/// Of the files at the top, only records are included. Others may be a drill's copy of etcd's data.
const RECORDS: [&str; 3] = ["json", "jsonl", "pub"];

impl ClusterDir {
    /// The specification, plan, journal, keys and snapshot records.
    ///
    /// # Errors
    /// [`StoreError::File`] if a directory cannot be listed or a file cannot be read. The contents are not validated.
    pub fn portable_files(&self) -> Result<PortableFiles, StoreError> {
        let (mut found, mut todo) = (PortableFiles::new(), vec![PathBuf::new()]);
        while let Some(dir) = todo.pop() {
            let failed = |source| io_error("list", &self.path().join(&dir), source);
            for entry in fs::read_dir(self.path().join(&dir)).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let (path, kind) = (dir.join(entry.file_name()), entry.file_type().map_err(failed)?);
                let is_record = path.extension().is_some_and(|extension| RECORDS.iter().any(|known| extension == *known));
                if LEFT_OUT.iter().any(|name| path == Path::new(name)) {
                    continue;
                } else if kind.is_dir() {
                    todo.push(path);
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
    /// [`StoreError::Damaged`] if a path in `contents` is not a plain relative one, and those of [`ClusterDir::open`] if the files do
    /// not describe this cluster. [`StoreError::File`] if writing fails or the cluster exists; an existing cluster is never
    /// overwritten.
    pub fn from_portable_files(parent: &Path, name: &ClusterName, contents: &PortableFiles) -> Result<ClusterDir, StoreError> {
        ensure_parent(parent)?;
        let staging = parent.join(StagingKind::Creating.name(name, random_id()));
        let (staged, path) = (staging.join(name.as_str()), parent.join(name.as_str()));
        let fill = || {
            [&staging, &staged, &staged.join("reports")].into_iter().try_for_each(|dir| files::ensure_dir(dir).map(drop))?;
            contents.iter().try_for_each(|(file, bytes)| write_below(&staged, file, bytes))?;
            ClusterDir::open(&staging, name)?;
            // rename(2) fails if the target is not empty.
            fs::rename(&staged, &path).map_err(|source| io_error("create", &path, source))?;
            Ok(files::sync_dir(parent)?)
        };
        let filled: Result<(), StoreError> = fill();
        filled.and(remove_tree(&staging))?;
        ClusterDir::open(parent, name)
    }
}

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
