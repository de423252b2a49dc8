//! Files that the user's commands read: credentials, the resolver's settings, and the list of replicas. They are deleted when this is dropped.

use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempDir};

/// A temporary directory with files for the user's commands. Dropping it deletes them.
pub struct UserFiles {
    directory: TempDir,
}

impl UserFiles {
    /// Creates the directory inside `private`, which only the user can enter.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn create(private: &Path) -> io::Result<UserFiles> {
        let mode = std::fs::Permissions::from_mode(0o700);
        Ok(UserFiles {
            directory: tempfile::Builder::new().prefix(ktcw_state::files::TEMPORARY).permissions(mode).tempdir_in(private)?,
        })
    }

    /// Creates or replaces a file in one step, and returns its path. Only the user can read it.
    ///
    /// # Errors
    /// The file cannot be written or renamed. An existing file of that name is then unchanged.
    pub fn write(&self, name: &str, content: &[u8]) -> io::Result<PathBuf> {
        let mut file = NamedTempFile::new_in(&self.directory)?;
        let path = self.directory.path().join(name);
        file.write_all(content)?;
        file.persist(&path)?;
        Ok(path)
    }

    /// Creates an empty directory that only the user can enter, and returns its path.
    ///
    /// # Errors
    /// The directory exists already, or cannot be created.
    pub fn create_directory(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.directory.path().join(name);
        std::fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(path)
    }

    /// Like `write`, for a file without secrets that is mounted where other users read it.
    ///
    /// # Errors
    /// The file cannot be created, made readable or written. Unlike `write`, this may leave it empty or incomplete.
    pub fn write_public(&self, name: &str, content: &[u8]) -> io::Result<PathBuf> {
        let path = self.directory.path().join(name);
        let mut file = std::fs::File::create(&path)?;
        file.set_permissions(std::fs::Permissions::from_mode(0o644))?;
        file.write_all(content).map(|()| path)
    }
}
