//! Creates missing parent directories with mode 0700 and the owner of the nearest existing one. The owner matters under sudo,
//! where we are root in a user's home directory.

use super::files::{FileError, io_error};
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

/// Creates the directory that contains all clusters. It is owned by the current user, like the clusters; missing directories
/// above it (`~/.local`) get the owner of their parent, because other programs use them too. An existing directory may be
/// readable by others, but not writable without the sticky bit: other users could replace a cluster's directory.
pub(super) fn ensure_parent(parent: &Path) -> Result<(), FileError> {
    ensure_dir(parent_of(parent))?;
    if let Err(error) = DirBuilder::new().mode(0o700).create(parent)
        && !(error.kind() == io::ErrorKind::AlreadyExists && parent.is_dir())
    {
        return Err(io_error("create directory", parent)(error));
    }
    let metadata = fs::metadata(parent).map_err(io_error("read the metadata of", parent))?;
    let is_sticky = metadata.mode() & 0o1000 != 0;
    let is_world_writable = metadata.mode() & 0o002 != 0;
    if is_world_writable && !is_sticky {
        return Err(FileError::TooPermissive { path: parent.to_owned(), mode: metadata.mode() & 0o7777, allowed: 0o775 });
    }
    Ok(())
}

/// Creates a directory and its missing parents, and returns its path without symbolic links.
pub(super) fn ensure_dir(dir: &Path) -> Result<PathBuf, FileError> {
    if !is_missing(dir) {
        return fs::canonicalize(dir).map_err(io_error("resolve", dir));
    }
    let within = ensure_dir(parent_of(dir))?;
    match DirBuilder::new().mode(0o700).create(dir) {
        Ok(()) => {
            let flags = (nix::fcntl::OFlag::O_DIRECTORY | nix::fcntl::OFlag::O_NOFOLLOW).bits();
            let made = OpenOptions::new().read(true).custom_flags(flags).open(dir).map_err(io_error("open", dir))?;
            inherit_owner(&made, &within)?;
        }
        // Another process created it first.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(io_error("create directory", dir)(error)),
    }
    fs::canonicalize(dir).map_err(io_error("resolve", dir))
}

/// Whether nothing exists at `path`, not even a dangling symbolic link. Call this before you resolve the path, not after that has
/// failed: a file that another process creates in between would look like a dangling link.
pub(super) fn is_missing(path: &Path) -> bool {
    path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Gives a new file or directory the owner of its parent directory. Only root can do that; for other users this does nothing.
/// Without it, what root creates in a user's home directory through sudo would be inaccessible to that user.
pub(super) fn inherit_owner(made: &File, within: &Path) -> Result<(), FileError> {
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let owner = fs::metadata(within).map_err(io_error("read the metadata of", within))?;
    fchown(made, Some(owner.uid()), Some(owner.gid())).map_err(io_error("change the owner of a new file in", within))
}

/// The parent directory of a path; `.` for a bare file name.
pub(super) fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::chown;

    /// As root, this tests the behaviour under sudo.
    #[test]
    fn new_parent_directories_inherit_the_owner_and_the_state_directory_does_not() {
        let dir = tempfile::tempdir().expect("dir");
        let home = dir.path().join("home");
        fs::create_dir(&home).expect("made");
        if nix::unistd::geteuid().is_root() {
            chown(&home, Some(12345), Some(12346)).expect("chown");
        }
        let seen = |path: &Path| fs::metadata(path).expect("there");
        let owner = |path: &Path| (seen(path).uid(), seen(path).gid());
        let theirs = owner(&home);
        for state in ["nothing/.local/state/ktcw-vm", "nothing/.local/share/../state/twice/ktcw-vm", "one"] {
            let state = home.join(state);
            ensure_parent(&state).expect("made");
            ensure_parent(&state).expect("idempotent");
            assert_eq!(seen(&state).uid(), nix::unistd::geteuid().as_raw(), "{}", state.display());
            for made in state.ancestors().skip(1).take_while(|made| *made != home) {
                assert_eq!((owner(made), seen(made).mode() & 0o777), (theirs, 0o700), "{}", made.display());
            }
        }
        fs::write(home.join("file"), "").expect("written");
        for not_one in ["file", "file/below", "file/below/it"] {
            assert!(ensure_parent(&home.join(not_one)).is_err(), "{not_one}");
        }
    }
}
