//! Files that the user's commands read: credentials, the resolver's settings, and the list of replicas. They are deleted when this is dropped.

use crate::caller::Caller;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempDir};

/// The variables that name files in the cluster's key store, which the user may not be able to read.
const CREDENTIALS: [&str; 4] = ["KUBECONFIG", "ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"];

/// A temporary directory with files for the user's commands, which may run as another user than this program. Dropping it deletes them.
pub struct UserFiles {
    directory: TempDir,
    caller: Option<Caller>,
}

impl UserFiles {
    /// Creates the directory inside `private`, which only this program's user can enter. If commands run as another user, we are
    /// root and use `/run`, where what a crash leaves behind is gone after a reboot.
    ///
    /// # Errors
    /// The directory cannot be created in `private` or `/run`, or its mode cannot be set.
    pub fn create(private: &Path, caller: Option<Caller>) -> io::Result<UserFiles> {
        let parent = if caller.is_some() { Path::new("/run") } else { private };
        // Only we may write to the directory, so the user cannot replace a file with a link.
        let mode = std::fs::Permissions::from_mode(if caller.is_some() { 0o711 } else { 0o700 });
        let directory =
            tempfile::Builder::new().prefix(ktcw_state::files::TEMPORARY).permissions(mode.clone()).tempdir_in(parent)?;
        // The umask may have removed bits.
        std::fs::File::open(directory.path())?.set_permissions(mode)?;
        Ok(UserFiles { directory, caller })
    }

    /// Copies the credentials that `environment` names, and points its variables to the copies.
    ///
    /// # Errors
    /// A credential cannot be read, or [`Self::write`] fails. Earlier variables already point to their copies.
    pub fn copy_credentials(&self, environment: &mut [(OsString, OsString)]) -> io::Result<()> {
        for (name, path) in environment.iter_mut().filter(|(name, _)| CREDENTIALS.iter().any(|known| name == known)) {
            *path = self.write(&name.to_string_lossy(), &std::fs::read(&path)?)?.into();
        }
        Ok(())
    }

    /// Creates or replaces a file in one step, and returns its path. Only the user can read it.
    ///
    /// # Errors
    /// The file cannot be written, given to the user or renamed. An existing file of that name is then unchanged.
    pub fn write(&self, name: &str, content: &[u8]) -> io::Result<PathBuf> {
        let mut file = NamedTempFile::new_in(&self.directory)?;
        let path = self.directory.path().join(name);
        file.write_all(content)?;
        if let Some(caller) = &self.caller {
            caller.give(file.path())?;
        }
        file.persist(&path)?;
        Ok(path)
    }

    /// Creates an empty directory that only the user can enter, and returns its path.
    ///
    /// # Errors
    /// The directory exists already, or cannot be created or given to the user.
    pub fn create_directory(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.directory.path().join(name);
        std::fs::DirBuilder::new().mode(0o700).create(&path)?;
        if let Some(caller) = &self.caller {
            caller.give(&path)?;
        }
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
