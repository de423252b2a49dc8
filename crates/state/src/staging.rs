//! Cluster directories that are being created or removed: their temporary names, and the cleanup after an interruption.
//! The cleanup matters for security, because an interrupted removal may leave keys behind. Directories whose names do not match
//! exactly are never touched.

use super::StoreError;
use super::files::{self, FileError};
use crate::io_error;
use ktcw_model::spec::ClusterName;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};
use uuid::Uuid;

/// Creating a directory takes milliseconds. If it is older than this, its creation was interrupted.
pub(super) const CREATION_LIMIT: Duration = Duration::from_secs(600);

/// Why a directory has a temporary name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StagingKind {
    Creating,
    Removing,
}

impl StagingKind {
    /// The start of a temporary name. It has a leading dot, which no cluster name has.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            StagingKind::Creating => ".creating-",
            StagingKind::Removing => ".removing-",
        }
    }

    /// The temporary name of a cluster's directory, such as `.removing-lab-2-0123456789abcdef0123456789abcdef`.
    pub(super) fn name(self, cluster: &ClusterName, instance: Uuid) -> String {
        format!("{}{cluster}-{}", self.prefix(), instance.simple())
    }

    /// The inverse of `name`; `None` for any other directory name.
    fn parse(name: &str) -> Option<StagingKind> {
        [StagingKind::Creating, StagingKind::Removing].into_iter().find(|kind| {
            let parts = name.strip_prefix(kind.prefix()).and_then(|rest| rest.rsplit_once('-'));
            parts.is_some_and(|(cluster, instance)| {
                let is_id = instance.len() == 32 && instance.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
                is_id && ClusterName::parse(cluster).is_ok()
            })
        })
    }
}

/// Deletes directories left by interrupted removals and creations.
///
/// # Errors
/// [`StoreError::File`] if `parent` cannot be listed or a directory cannot be deleted. A directory that contains another user's files
/// or another file system is skipped without an error.
pub fn finish_removals(parent: &Path) -> Result<(), StoreError> {
    for entry in files::entries(parent)? {
        let entry = entry?;
        let Some(kind) = StagingKind::parse(&entry.file_name().to_string_lossy()) else { continue };
        let Ok(metadata) = entry.metadata() else { continue };
        let age = metadata.modified().ok().and_then(|modified| modified.elapsed().ok());
        let interrupted = kind == StagingKind::Removing || age.is_some_and(|age| age > CREATION_LIMIT);
        if metadata.is_dir() && interrupted && check_tree(&entry.path(), &metadata).is_ok() {
            remove_tree(&entry.path())?;
        }
    }
    Ok(())
}

/// Checks that everything in the tree is owned by us and on the file system of `top`.
pub(super) fn check_tree(path: &Path, top: &fs::Metadata) -> Result<(), StoreError> {
    let metadata = match fs::symlink_metadata(path) {
        Ok(metadata) => metadata,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("read the metadata of", path, error)),
    };
    let us = nix::unistd::geteuid().as_raw();
    if metadata.uid() != us {
        return Err(FileError::Owner { path: path.to_owned(), owner: metadata.uid(), us }.into());
    }
    if metadata.dev() != top.dev() {
        return Err(StoreError::NotOurs { path: path.to_owned(), why: "another file system is mounted there".to_owned() });
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path).map_err(|source| io_error("list", path, source))? {
            check_tree(&entry.map_err(|source| io_error("list", path, source))?.path(), top)?;
        }
    }
    Ok(())
}

/// Deletes a directory. Succeeds if another process deletes it at the same time.
pub(super) fn remove_tree(path: &Path) -> Result<(), StoreError> {
    match fs::remove_dir_all(path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_error("remove", path, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{DirBuilderExt as _, symlink};

    #[test]
    fn only_generated_names_are_recognized() {
        let cluster = ClusterName::parse("lab-2").expect("valid");
        let instance = Uuid::from_u128(0xabc);
        for kind in [StagingKind::Creating, StagingKind::Removing] {
            assert_eq!(StagingKind::parse(&kind.name(&cluster, instance)), Some(kind));
        }
        let hex = "0".repeat(32);
        for foreign in [
            ".removing-old-photos".to_owned(),
            ".removing-notes.txt".to_owned(),
            ".removing-".to_owned(),
            format!(".removing-{hex}"),
            format!(".removing-../x-{hex}"),
            format!(".removing-lab-{}", "A".repeat(32)),
            format!(".removing-lab-{hex}0"),
            format!("removing-lab-{hex}"),
        ] {
            assert_eq!(StagingKind::parse(&foreign), None, "{foreign}");
        }
    }

    /// Includes names that only start like a generated one, and files and links with a generated name.
    #[test]
    fn cleanup_keeps_everything_that_is_not_an_interrupted_cluster_directory() {
        let parent = tempfile::tempdir().expect("a directory");
        let at = |name: &str| parent.path().join(name);
        let generated =
            |kind: StagingKind, number| at(&kind.name(&ClusterName::parse("lab").expect("valid"), Uuid::from_u128(number)));
        for dir in [at(".removing-old-photos"), at(".creating-a-song"), at("elsewhere")] {
            fs::create_dir(&dir).expect("made");
            fs::write(dir.join("a.jpg"), "x").expect("written");
            let long_ago = std::time::SystemTime::now() - 2 * CREATION_LIMIT;
            fs::File::open(dir).and_then(|dir| dir.set_modified(long_ago)).expect("aged");
        }
        fs::write(at(".removing-notes.txt"), "x").expect("written");
        fs::write(generated(StagingKind::Removing, 1), "x").expect("written");
        symlink(at("elsewhere"), generated(StagingKind::Removing, 2)).expect("linked");
        let left = generated(StagingKind::Removing, 3);
        fs::DirBuilder::new().mode(0o700).create(&left).expect("made");
        for _ in 0..2 {
            finish_removals(parent.path()).expect("cleaned up");
        }
        assert!(!left.exists(), "an interrupted removal is finished");
        for name in [".removing-old-photos/a.jpg", ".creating-a-song/a.jpg", "elsewhere/a.jpg", ".removing-notes.txt"] {
            assert!(at(name).exists(), "{name}");
        }
        assert_eq!(fs::read_dir(parent.path()).expect("listed").count(), 6);
    }
}
