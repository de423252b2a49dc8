//! Reads and writes files in a state directory: atomic writes, private modes, and checks of owner, mode and file type on every
//! read. Everything that writes into a state directory has to use this module.

use super::failpoint::{self, Class};
use ktcw_model::secret::Secret;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The mode of files that only their owner may read.
pub const SECRET: u32 = 0o600;
/// The mode of files without secrets. The directory itself is still 0700.
pub const PUBLIC: u32 = 0o644;

/// The name prefix of files that are still being written. [`sweep`] removes those left by a crash.
pub const TEMPORARY: &str = ".tmp-";
/// The size of the largest file that is read, in bytes: far above anything we write, and small enough to fit into memory.
pub(super) const LIMIT: u64 = 256 << 20;

/// What is at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// An ordinary file with content.
    Regular,
    /// A directory itself, not a link to one.
    Directory,
    /// A symbolic link, whatever it points to.
    Symlink,
    /// A device, pipe or socket.
    Special,
    /// A directory or a special file.
    NotRegular,
}

impl std::fmt::Display for FileKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            FileKind::Regular => "a regular file",
            FileKind::Directory => "a directory",
            FileKind::Symlink => "a symbolic link",
            FileKind::Special => "a device, pipe or socket",
            FileKind::NotRegular => "a directory or special file",
        })
    }
}

/// A file operation failed, or a file cannot be trusted.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// A system call failed. This includes a missing file, see [`if_exists`].
    #[error("failed to {action} {}", .path.display())]
    Io {
        /// The words between "failed to" and the path in the message, such as `list`.
        action: &'static str,
        /// The file or directory concerned.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The path has the wrong file type, such as a symbolic link in place of a key.
    #[error("{} is {found}, not {want}", .path.display())]
    Kind {
        /// The rejected path.
        path: PathBuf,
        /// What is there.
        found: FileKind,
        /// What should be there.
        want: FileKind,
    },
    /// The file belongs to another user, who could read or change it.
    #[error("{} is owned by user {owner}, but this process runs as user {us}", .path.display())]
    Owner {
        /// The rejected file or directory.
        path: PathBuf,
        /// The user id of the file's owner.
        owner: u32,
        /// The effective user id of this process.
        us: u32,
    },
    /// The group or other users have more access than is safe.
    #[error("{} has mode {mode:04o}, which gives access to other users; at most {allowed:04o} is accepted", .path.display())]
    TooPermissive {
        /// The rejected file or directory.
        path: PathBuf,
        /// Its permission bits, such as `0o644`.
        mode: u32,
        /// The permission bits that are accepted.
        allowed: u32,
    },
    /// The file has more than 256 MiB, so it is not read into memory.
    #[error("{} is too large: {bytes} bytes (limit: {LIMIT})", .path.display())]
    TooLarge {
        /// The rejected file.
        path: PathBuf,
        /// Its actual size.
        bytes: u64,
    },
    /// The content is not valid UTF-8.
    #[error("{} is not UTF-8 text", .path.display())]
    NotText {
        /// The rejected file.
        path: PathBuf,
    },
}

impl FileError {
    /// Whether the file does not exist.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, FileError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether the disk or the user's quota is full.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, FileError::Io { source, .. } if is_full(source))
    }

    /// What the user can do about it.
    pub fn hint(&self) -> Option<String> {
        match self {
            FileError::TooPermissive { path, allowed, .. } => {
                Some(format!("check who could have read it, then run: chmod {allowed:04o} {}", quoted(path)))
            }
            FileError::Owner { us: 0, .. } => {
                Some("run as its owner, without sudo; ktcw-vm asks for root when it needs it".to_owned())
            }
            FileError::Owner { path, us, .. } => Some(format!("run as its owner, or: chown -R {us} {}", quoted(path))),
            FileError::TooLarge { path, .. } => {
                Some(format!("find out what filled it, then move {} away or restore it from a backup", path.display()))
            }
            FileError::Kind { path, .. } => Some(format!("move {} away; ktcw-vm did not create it", path.display())),
            _ if self.is_full() => Some("free up space on that file system, then run the command again".to_owned()),
            _ => None,
        }
    }
}

/// Whether the disk or the user's quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A path quoted for a shell. For messages only.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.display().to_string().replace('\'', r"'\''"))
}

/// Turns "does not exist" into `Ok(None)`.
pub fn if_exists<T>(result: Result<T, FileError>) -> Result<Option<T>, FileError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is_missing() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns a function for `map_err` that says which `action` failed on which `path`.
pub(super) fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> FileError + 'a {
    move |source| FileError::Io { action, path: path.to_owned(), source }
}

/// The entries of a directory, in no particular order. A directory that does not exist has none.
///
/// # Errors
/// [`FileError::Io`] if the directory exists but cannot be opened. Each entry can fail in the same way.
pub fn entries(dir: &Path) -> Result<impl Iterator<Item = Result<fs::DirEntry, FileError>>, FileError> {
    let listing = if_exists(fs::read_dir(dir).map_err(io_error("list", dir)))?;
    Ok(listing.into_iter().flatten().map(move |entry| entry.map_err(io_error("list", dir))))
}

/// Deletes a file if it exists, and returns whether it did.
pub(crate) fn remove_if_exists(path: &Path) -> Result<bool, FileError> {
    Ok(if_exists(fs::remove_file(path).map_err(io_error("remove", path)))?.is_some())
}

/// Writes a temporary file in the same directory, flushes it and renames it to `path`, so that readers see either the old or the
/// new content, also after a crash. The temporary file is created with mode 0600; `mode` is set before the rename.
///
/// # Errors
/// [`FileError::Io`], for example if the directory is missing or the disk is full. `path` is unchanged, unless only the final flush of
/// the directory failed.
pub fn write_atomic(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let mut file = tempfile::Builder::new()
        .prefix(&format!("{TEMPORARY}{name}-"))
        .permissions(Permissions::from_mode(SECRET))
        .tempfile_in(dir)
        .map_err(io_error("create a file in", dir))?;
    failpoint::check_space().and_then(|()| file.write_all(bytes)).map_err(io_error("write", path))?;
    if mode != SECRET {
        file.as_file().set_permissions(Permissions::from_mode(mode)).map_err(io_error("set the mode of", path))?;
    }
    file.as_file().sync_all().map_err(io_error("flush", path))?;
    failpoint::at(Class::File, &format!("{name}/written"));
    file.persist(path).map_err(|error| io_error("rename into place", path)(error.error))?;
    sync_dir(dir)?;
    failpoint::at(Class::File, &format!("{name}/renamed"));
    Ok(())
}

/// Flushes a directory, so that files created, renamed or removed in it stay that way after a crash.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), FileError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(io_error("flush", dir))
}

/// Creates a directory with mode 0700, or checks an existing one with [`check_dir`]. Returns whether it was created.
///
/// # Errors
/// [`FileError::Io`] if it cannot be created, for example because its parent is missing. If the path exists, see [`check_dir`].
pub fn ensure_dir(path: &Path) -> Result<bool, FileError> {
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => {
            if let Some(parent) = path.parent() {
                sync_dir(parent)?;
            }
            Ok(true)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => check_dir(path).map(|()| false),
        Err(error) => Err(io_error("create directory", path)(error)),
    }
}

/// Checks that `path` is a directory (not a symbolic link), owned by us, and not accessible to other users.
///
/// # Errors
/// [`FileError::Kind`], [`FileError::Owner`] or [`FileError::TooPermissive`] for the first of these conditions that does not hold.
/// [`FileError::Io`] if the path is missing or cannot be examined.
pub fn check_dir(path: &Path) -> Result<(), FileError> {
    let metadata = fs::symlink_metadata(path).map_err(io_error("read the metadata of", path))?;
    if !metadata.is_dir() {
        return Err(FileError::Kind { path: path.to_owned(), found: file_kind(&metadata), want: FileKind::Directory });
    }
    check_owner(path, &metadata)?;
    check_mode(path, &metadata, 0o700)
}

/// Reads a text file that only this user may access. Does not follow a symbolic link.
///
/// # Errors
/// [`FileError::TooPermissive`] if the group or others have any permission. Otherwise like [`read_text`].
pub fn read_secret(path: &Path) -> Result<Secret, FileError> {
    utf8(path, read_checked(path, 0o600)?).map(Secret::from)
}

/// Like [`read_secret`], but accepts bytes that are not UTF-8: the journal's parser reports invalid data by line.
pub(super) fn read_secret_bytes(path: &Path) -> Result<Vec<u8>, FileError> {
    read_checked(path, 0o600)
}

/// Reads a text file without secrets, which other users may read too. Does not follow a symbolic link.
///
/// # Errors
/// [`FileError::Io`] if it is missing or unreadable, [`FileError::Kind`] if it is not a regular file, [`FileError::Owner`] if it is not
/// ours, [`FileError::TooPermissive`] if other users may write or execute it, [`FileError::TooLarge`] above 256 MiB, and
/// [`FileError::NotText`] if it is not UTF-8.
pub fn read_text(path: &Path) -> Result<String, FileError> {
    utf8(path, read_checked(path, 0o644)?)
}

fn utf8(path: &Path, bytes: Vec<u8>) -> Result<String, FileError> {
    String::from_utf8(bytes).map_err(|_| FileError::NotText { path: path.to_owned() })
}

/// Opens the file without following a symbolic link, checks the opened file (not the path, which could change) and reads it.
/// `O_NONBLOCK` keeps `open` from blocking if the path is a FIFO; regular files ignore it.
fn read_checked(path: &Path, allowed: u32) -> Result<Vec<u8>, FileError> {
    let flags = (nix::fcntl::OFlag::O_NOFOLLOW | nix::fcntl::OFlag::O_NONBLOCK).bits();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(|error| {
        if error.raw_os_error() == Some(nix::errno::Errno::ELOOP as i32) {
            return FileError::Kind { path: path.to_owned(), found: FileKind::Symlink, want: FileKind::Regular };
        }
        io_error("open", path)(error)
    })?;
    let metadata = file.metadata().map_err(io_error("read the metadata of", path))?;
    if !metadata.is_file() {
        return Err(FileError::Kind { path: path.to_owned(), found: file_kind(&metadata), want: FileKind::Regular });
    }
    check_owner(path, &metadata)?;
    check_mode(path, &metadata, allowed)?;
    if metadata.len() > LIMIT {
        return Err(FileError::TooLarge { path: path.to_owned(), bytes: metadata.len() });
    }
    let mut bytes = Vec::with_capacity(usize::try_from(metadata.len()).unwrap_or_default());
    file.take(LIMIT).read_to_end(&mut bytes).map_err(io_error("read", path))?;
    Ok(bytes)
}

fn check_owner(path: &Path, metadata: &fs::Metadata) -> Result<(), FileError> {
    let us = nix::unistd::geteuid().as_raw();
    if metadata.uid() == us { Ok(()) } else { Err(FileError::Owner { path: path.to_owned(), owner: metadata.uid(), us }) }
}

/// Fails if group or others have a permission bit that is not in `allowed`.
fn check_mode(path: &Path, metadata: &fs::Metadata, allowed: u32) -> Result<(), FileError> {
    let mode = metadata.mode() & 0o7777;
    if mode & 0o077 & !allowed == 0 {
        Ok(())
    } else {
        // The hint suggests this mode: keep the owner's own bits.
        Err(FileError::TooPermissive { path: path.to_owned(), mode, allowed: allowed | (mode & 0o700) })
    }
}

fn file_kind(metadata: &fs::Metadata) -> FileKind {
    let kind = metadata.file_type();
    if kind.is_symlink() {
        FileKind::Symlink
    } else if kind.is_dir() {
        FileKind::Directory
    } else if kind.is_file() {
        FileKind::Regular
    } else {
        FileKind::Special
    }
}

/// Removes the temporary files and directories that a crash left directly in `dir`, and returns their number. The caller must hold
/// the lock, or it could remove files that are still being written.
///
/// # Errors
/// [`FileError::Io`] if `dir` exists but cannot be listed, or at the first entry that cannot be removed.
pub fn sweep(dir: &Path) -> Result<usize, FileError> {
    let mut swept = 0;
    for entry in entries(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY) {
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            let removed = if is_directory { fs::remove_dir_all(entry.path()) } else { fs::remove_file(entry.path()) };
            removed.map_err(io_error("remove", &entry.path()))?;
            swept += 1;
        }
    }
    Ok(swept)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn temp_dir() -> tempfile::TempDir {
        tempfile::tempdir().expect("a temporary directory")
    }
    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("chmod");
    }
    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("there").mode() & 0o7777
    }

    #[test]
    fn a_temporary_directory_is_swept_with_its_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let left = dir.path().join(format!("{TEMPORARY}credentials"));
        fs::create_dir(&left).and_then(|()| fs::write(left.join("kubeconfig"), "")).expect("written");
        assert!(sweep(dir.path()).is_ok_and(|count| count == 1) && !left.exists());
    }

    #[test]
    fn a_written_file_has_the_given_content_and_mode_and_no_temporary_file_remains() {
        let dir = temp_dir();
        for (name, bits) in [("key", SECRET), ("cert", PUBLIC)] {
            let path = dir.path().join(name);
            for text in ["first", "second, longer"] {
                write_atomic(&path, text.as_bytes(), bits).expect("written");
                assert_eq!((read_text(&path).expect("read"), mode(&path)), (text.to_owned(), bits));
            }
        }
        assert_eq!(read_secret(&dir.path().join("key")).expect("read").expose(), "second, longer");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 2);
    }

    #[test]
    fn a_secret_that_others_can_access_is_refused_with_a_chmod_hint() {
        let dir = temp_dir();
        let path = dir.path().join("it's key");
        write_atomic(&path, b"x", SECRET).expect("written");
        for loose in [0o640, 0o604, 0o610, 0o622] {
            chmod(&path, loose);
            let error = read_secret(&path).expect_err("too loose");
            assert!(matches!(error, FileError::TooPermissive { mode, .. } if mode == loose), "{error}");
            assert!(error.hint().expect("a hint").contains(r"chmod 0600 '") && error.to_string().contains("0600"), "{error}");
        }
        chmod(&path, 0o400);
        assert!(read_secret(&path).is_ok(), "a stricter mode is accepted");
        chmod(&path, 0o644);
        assert!(read_text(&path).is_ok(), "everyone may read a public file");
        chmod(&path, 0o664);
        assert!(read_text(&path).is_err(), "only the owner may write it");
    }

    #[test]
    fn links_directories_pipes_and_binary_files_are_refused_with_specific_errors() {
        let dir = temp_dir();
        let at = |name: &str| dir.path().join(name);
        write_atomic(&at("real"), b"x", SECRET).expect("written");
        symlink(at("real"), at("link")).expect("link");
        symlink(at("nowhere"), at("dangling")).expect("link");
        fs::create_dir(at("dir")).expect("dir");
        nix::unistd::mkfifo(&at("pipe"), nix::sys::stat::Mode::S_IRUSR).expect("fifo");
        write_atomic(&at("binary"), &[0xff, 0xfe, 0], SECRET).expect("written");
        for (name, expected) in [
            ("link", FileKind::Symlink),
            ("dangling", FileKind::Symlink),
            ("dir", FileKind::Directory),
            ("pipe", FileKind::Special),
        ] {
            let error = read_secret(&at(name)).expect_err(name);
            assert!(matches!(error, FileError::Kind { found, .. } if found == expected), "{name}: {error}");
        }
        assert!(matches!(read_secret(&at("binary")), Err(FileError::NotText { .. })));
        let missing = read_secret(&at("missing"));
        assert!(missing.as_ref().is_err_and(FileError::is_missing));
        assert!(if_exists(missing).expect("not an error").is_none());
    }

    #[test]
    fn a_file_above_the_size_limit_is_refused_and_the_hint_names_it() {
        let dir = temp_dir();
        let path = dir.path().join("plan");
        write_atomic(&path, b"x", SECRET).expect("written");
        OpenOptions::new().write(true).open(&path).and_then(|file| file.set_len(LIMIT + 1)).expect("a sparse file");
        let error = read_text(&path).expect_err("too long");
        assert!(matches!(error, FileError::TooLarge { .. }) && error.hint().is_some_and(|hint| hint.contains("plan")), "{error}");
    }

    #[test]
    fn directories_are_created_private_and_refused_when_others_have_access() {
        let dir = temp_dir();
        let at = |name: &str| dir.path().join(name);
        assert!(ensure_dir(&at("new")).expect("made"));
        assert_eq!(mode(&at("new")), 0o700);
        assert!(!ensure_dir(&at("new")).expect("kept"));
        chmod(&at("new"), 0o755);
        assert!(ensure_dir(&at("new")).expect_err("loose").hint().expect("hint").contains("chmod 0700"));
        chmod(&at("new"), 0o700);
        symlink(at("new"), at("link")).expect("link");
        assert!(matches!(ensure_dir(&at("link")), Err(FileError::Kind { found: FileKind::Symlink, .. })));
        write_atomic(&at("file"), b"", SECRET).expect("written");
        assert!(matches!(ensure_dir(&at("file")), Err(FileError::Kind { found: FileKind::Regular, .. })));
    }

    /// As root, the test changes a file's owner; as another user, it reads a file of root.
    #[test]
    fn a_file_owned_by_another_user_is_refused() {
        let dir = temp_dir();
        let us = nix::unistd::geteuid().as_raw();
        let (path, theirs) = if us == 0 {
            let path = dir.path().join("key");
            write_atomic(&path, b"x", SECRET).expect("written");
            std::os::unix::fs::chown(&path, Some(12345), None).expect("chown");
            (path, 12345)
        } else {
            (PathBuf::from("/proc/version"), fs::metadata("/proc/version").expect("there").uid())
        };
        assert_ne!(theirs, us);
        let error = read_text(&path).expect_err("not ours");
        assert!(matches!(error, FileError::Owner { owner, us: we, .. } if owner == theirs && we == us), "{error}");
        assert!(error.hint().expect("hint").contains(&if us == 0 {
            "without sudo".to_owned()
        } else {
            format!("chown -R {us}")
        }));
    }

    #[test]
    fn a_failed_write_keeps_the_old_file_and_leaves_no_temporary_file() {
        let dir = temp_dir();
        let target = dir.path().join("taken");
        fs::create_dir(&target).expect("dir");
        assert!(write_atomic(&target, b"x", SECRET).is_err(), "a directory cannot be renamed over");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 1);
    }

    #[test]
    fn a_full_disk_and_an_exceeded_quota_both_count_as_full() {
        use nix::errno::Errno;
        for (errno, full) in [(Errno::ENOSPC, true), (Errno::EDQUOT, true), (Errno::EIO, false), (Errno::EROFS, false)] {
            let error = || io::Error::from(errno);
            assert_eq!(is_full(&error()), full, "{errno}");
            let file = FileError::Io { action: "write", path: PathBuf::from("plan.json"), source: error() };
            let record = super::super::JournalError::Write { path: PathBuf::from("journal.jsonl"), source: error() };
            assert_eq!((file.is_full(), file.hint().is_some()), (full, full), "{errno}");
            assert_eq!((record.is_full(), record.hint().is_some()), (full, full), "{errno}");
        }
    }

    #[test]
    fn sweep_removes_only_temporary_files() {
        let dir = temp_dir();
        for name in [".tmp-key-abc", "key", ".hidden"] {
            write_atomic(&dir.path().join(name), b"x", SECRET).expect("written");
        }
        assert_eq!(sweep(dir.path()).expect("swept"), 1);
        assert!(dir.path().join("key").exists() && dir.path().join(".hidden").exists());
        assert_eq!(sweep(&dir.path().join("missing")).expect("nothing there"), 0);
    }

    #[test]
    fn concurrent_readers_see_either_the_old_or_the_new_content() {
        let dir = temp_dir();
        let path = dir.path().join("plan");
        let versions = ["a".repeat(70_000), "b".repeat(50_000)];
        write_atomic(&path, versions[0].as_bytes(), SECRET).expect("written");
        std::thread::scope(|scope| {
            let readers: Vec<_> = (0..2)
                .map(|_| scope.spawn(|| (0..200).filter(|_| versions.contains(&read_text(&path).expect("always there"))).count()))
                .collect();
            for i in 1..60 {
                write_atomic(&path, versions[i % 2].as_bytes(), SECRET).expect("written");
            }
            for reader in readers {
                assert_eq!(reader.join().expect("no panic"), 200);
            }
        });
    }
}
