//! Edits a user's file that other programs edit too, such as `~/.kube/config`. Uses the same lock file as kubectl
//! (`<path>.lock`), follows symbolic links and keeps the file's owner.

use super::files::{FileError, FileKind, if_exists, io_error, remove_if_exists};
use super::parent_dir::{ensure_dir, inherit_owner, is_missing, parent_of};
use super::{Class, StoreError, failpoint};
use ktcw_model::secret::Secret;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// Reads the file, passes its text to `change` (empty if the file does not exist), and atomically writes the text that `change`
/// returns. Returns whether the file was written: it is not if `change` returns `None` or the same text.
///
/// The new file contains keys, so only its owner can access it. Also removes temporary files of interrupted edits.
///
/// # Errors
/// [`StoreError::Refused`] with the error of `change`, [`StoreError::Shared`] if another program has the lock.
pub fn edit(path: &Path, change: impl FnOnce(&str) -> Result<Option<Secret>, String>) -> Result<bool, StoreError> {
    let path = resolve(path)?;
    let _lock = LockFile::take(&path)?;
    let temporary = path.with_added_extension("ktcw-new");
    remove_if_exists(&temporary)?;
    let existing = if_exists(fs::metadata(&path).map_err(io_error("read the metadata of", &path)))?;
    if existing.as_ref().is_some_and(|metadata| !metadata.is_file()) {
        return Err(FileError::Kind { path, found: FileKind::NotRegular, want: FileKind::Regular }.into());
    }
    let old = match &existing {
        Some(_) => Secret::from(fs::read_to_string(&path).map_err(io_error("read", &path))?),
        None => Secret::new(""),
    };
    let new = change(old.expose()).map_err(|why| StoreError::Refused { path: path.clone(), why })?;
    let Some(new) = new.filter(|new| *new != old) else { return Ok(false) };
    replace(&path, &temporary, &new, existing.as_ref())?;
    Ok(true)
}

/// Writes `text` to `temporary`, and renames that to `path`. `existing` describes the file that is replaced, whose owner and
/// owner's permissions are kept. A new file gets the owner of its directory.
fn replace(path: &Path, temporary: &Path, text: &Secret, existing: Option<&fs::Metadata>) -> Result<(), FileError> {
    let mut file = tempfile::Builder::new()
        .prefix(temporary.file_name().unwrap_or_default())
        .rand_bytes(0)
        .tempfile_in(parent(path))
        .map_err(io_error("create", temporary))?;
    failpoint::check_space().and_then(|()| file.write_all(text.expose().as_bytes())).map_err(io_error("write", path))?;
    match existing {
        Some(metadata) => {
            // Under sudo we are root, but the file must still belong to the user.
            fchown(&file, Some(metadata.uid()), Some(metadata.gid())).map_err(io_error("keep the owner of", path))?;
            let mode = Permissions::from_mode(metadata.mode() & 0o700);
            file.as_file().set_permissions(mode).map_err(io_error("set the mode of", path))?;
        }
        None => inherit_owner(file.as_file(), parent(path))?,
    }
    file.as_file().sync_all().map_err(io_error("flush", path))?;
    failpoint(Class::File, "shared/written");
    file.persist(path).map_err(|error| io_error("rename into place", path)(error.error))?;
    super::files::sync_dir(parent(path))?;
    failpoint(Class::File, "shared/renamed");
    Ok(())
}

/// The file's path without symbolic links. Creates missing parent directories.
fn resolve(path: &Path) -> Result<PathBuf, FileError> {
    if is_missing(path) {
        return Ok(ensure_dir(parent_of(path))?.join(path.file_name().unwrap_or_default()));
    }
    fs::canonicalize(path).map_err(io_error("resolve", path))
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new("/"))
}

/// The lock file `<path>.lock`, removed on drop. kubectl's is an empty file, and ours a symbolic link to `OURS`.
struct LockFile {
    path: PathBuf,
    /// The file's directory, which we lock with `flock` first. If a lock file of ours exists nevertheless, its process has died.
    directory: File,
}

/// The target of our lock file, by which it can be told from kubectl's.
const OURS: &str = "locked-by-ktcw-vm";

impl LockFile {
    /// Creates the lock file of `path`, or takes over one that a dead process of ours has left behind.
    fn take(path: &Path) -> Result<LockFile, StoreError> {
        let lock = path.with_added_extension("lock");
        let directory = File::open(parent(path)).map_err(io_error("open", parent(path)))?;
        // Not all file systems support `flock`. There, a stale lock file must be removed by hand.
        let locked = directory.try_lock();
        if matches!(locked, Err(fs::TryLockError::WouldBlock)) {
            return Err(StoreError::Shared { path: path.to_owned(), lock });
        }
        let is_stale = locked.is_ok() && fs::read_link(&lock).is_ok_and(|target| target == Path::new(OURS));
        failpoint(Class::File, "shared/locking");
        match std::os::unix::fs::symlink(OURS, &lock) {
            Err(_) if is_stale => {}
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(StoreError::Shared { path: path.to_owned(), lock });
            }
            // Some file systems have no symbolic links.
            Err(_) => drop(File::create_new(&lock).map_err(io_error("create", &lock))?),
            Ok(()) => {}
        }
        failpoint(Class::File, "shared/locked");
        Ok(LockFile { path: lock, directory })
    }
}

impl Drop for LockFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        // Closing is not enough: a child process that was just forked may still have the directory open.
        let _ = self.directory.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crash;
    use std::os::unix::fs::{chown, symlink};

    fn append(text: &'static str) -> impl FnOnce(&str) -> Result<Option<Secret>, String> {
        move |old| Ok(Some(Secret::new(format!("{old}{text}"))))
    }
    fn entries(dir: &Path) -> usize {
        fs::read_dir(dir).expect("listed").count()
    }

    #[test]
    fn an_edit_creates_or_changes_the_file_and_makes_it_private() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("new/.kube/config");
        assert!(edit(&path, append("a")).expect("made"));
        let mode = |path: &Path| fs::metadata(path).expect("there").mode() & 0o777;
        assert_eq!((fs::read_to_string(&path).expect("read").as_str(), mode(&path)), ("a", 0o600));
        assert_eq!(mode(path.parent().expect("one")), 0o700);
        fs::set_permissions(&path, Permissions::from_mode(0o664)).expect("chmod");
        assert!(!edit(&path, |_| Ok(None)).expect("unchanged") && !edit(&path, append("")).expect("the same"));
        assert_eq!(mode(&path), 0o664, "without a change, the mode stays");
        assert!(edit(&path, append("b")).expect("changed"));
        assert_eq!((fs::read_to_string(&path).expect("read").as_str(), mode(&path)), ("ab", 0o600));
        assert_eq!(entries(path.parent().expect("one")), 1, "no lock, no temporary file");
    }

    #[test]
    fn an_edit_keeps_symbolic_links_and_the_owner() {
        let dir = tempfile::tempdir().expect("dir");
        let real = dir.path().join("real");
        let link = dir.path().join("link");
        fs::write(&real, "x").expect("written");
        if nix::unistd::geteuid().is_root() {
            chown(&real, Some(12345), Some(12345)).expect("chown");
        }
        let owner = |path: &Path| fs::metadata(path).expect("there").uid();
        let before = owner(&real);
        symlink(&real, &link).expect("link");
        assert!(edit(&link, append("y")).expect("changed"));
        assert!(link.symlink_metadata().expect("there").is_symlink());
        assert_eq!((fs::read_to_string(&real).expect("read").as_str(), owner(&real)), ("xy", before));
        symlink(dir.path().join("nowhere"), dir.path().join("dangling")).expect("link");
        assert!(edit(&dir.path().join("dangling"), append("y")).is_err(), "a dangling link");
    }

    /// As root, this tests the behaviour under sudo.
    #[test]
    fn new_files_and_directories_inherit_the_owner_of_the_nearest_existing_directory() {
        let dir = tempfile::tempdir().expect("dir");
        let home = dir.path().join("home");
        fs::create_dir(&home).expect("made");
        let root = nix::unistd::geteuid().is_root();
        if root {
            chown(&home, Some(12345), Some(12346)).expect("chown");
        }
        let owner = |path: &Path| fs::metadata(path).map(|seen| (seen.uid(), seen.gid())).expect("there");
        let theirs = owner(&home);
        let path = home.join("new/.kube/config");
        assert!(edit(&path, append("a")).expect("made"));
        for made in path.ancestors().take(3) {
            assert_eq!(owner(made), theirs, "{}", made.display());
        }
        assert_eq!(fs::metadata(&path).expect("there").mode() & 0o777, 0o600);
        if root {
            chown(&path, Some(1), Some(1)).expect("chown");
            assert!(edit(&path, append("b")).expect("changed"));
            assert_eq!(owner(&path), (1, 1), "an existing file keeps its owner");
        }
        assert!(edit(&home.join("gone/../here/config"), append("a")).expect("made"));
        assert_eq!((owner(&home.join("here/config")), owner(&home.join("gone"))), (theirs, theirs));
    }

    #[test]
    fn a_refused_edit_leaves_the_file_unchanged() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("config");
        fs::write(&path, "theirs").expect("written");
        let error = edit(&path, |_| Err("not a kubeconfig".to_owned())).expect_err("refused");
        assert!(error.to_string().contains("not a kubeconfig"), "{error}");
        assert_eq!((fs::read_to_string(&path).expect("read").as_str(), entries(dir.path())), ("theirs", 1));
    }

    #[test]
    fn a_file_that_another_program_has_locked_stays_unchanged() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("config");
        fs::write(&path, "theirs").expect("written");
        fs::write(dir.path().join("config.lock"), "").expect("written");
        let error = edit(&path, append("x")).expect_err("locked");
        assert!(matches!(error, StoreError::Shared { .. }) && error.hint().expect("hint").contains("config.lock"));
        assert!(dir.path().join("config.lock").exists(), "another program's lock file stays");
        fs::remove_file(dir.path().join("config.lock")).expect("removed");
        assert_eq!((fs::read_to_string(&path).expect("read").as_str(), entries(dir.path())), ("theirs", 1));
    }

    #[test]
    fn only_text_files_can_be_edited() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("config");
        fs::write(&path, [0xff, 0xfe]).expect("written");
        assert!(edit(&path, append("x")).is_err(), "not text");
        assert!(edit(dir.path(), append("x")).is_err(), "a directory");
    }

    #[test]
    fn concurrent_edits_lose_no_change() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("config");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..10 {
                        while let Err(error) = edit(&path, append("x")) {
                            assert!(matches!(error, StoreError::Shared { .. }), "{error}");
                            std::thread::yield_now();
                        }
                    }
                });
            }
        });
        assert_eq!((fs::read_to_string(&path).expect("read"), entries(dir.path())), ("x".repeat(40), 1));
    }

    /// The race lasts only microseconds, so the test repeats it.
    #[test]
    fn a_path_resolves_while_another_process_creates_it() {
        let dir = crash::temp_dir();
        for round in 0..100 {
            let path = dir.path().join(format!("{round}/.kube/config"));
            std::thread::scope(|scope| {
                let creator = scope.spawn(|| fs::create_dir_all(parent(&path)).and_then(|()| fs::write(&path, "")));
                for _ in (0..10_000).take_while(|_| !creator.is_finished()) {
                    resolve(&path).expect("resolved");
                }
            });
        }
    }

    /// The file has the old or the new content, the next edit succeeds, and no temporary file with keys remains.
    #[test]
    fn an_edit_survives_a_crash_at_every_failpoint() {
        let place = crash::temp_dir();
        let child = "shared::tests::child_edits";
        let uninterrupted = place.path().join("uninterrupted");
        fs::create_dir(&uninterrupted).expect("made");
        let points = crash::points(child, &[("KTCW_TEST_DIR", &uninterrupted)], &place.path().join("count"));
        assert!(points.len() >= 4, "{points:?}");
        for point in &points {
            let dir = place.path().join(point.replace(':', "-"));
            fs::create_dir(&dir).expect("made");
            let path = dir.join("config");
            fs::write(&path, "old").expect("written");
            assert!(crash::aborts(child, &[("KTCW_TEST_DIR", &dir), ("KTCW_FAIL_AT", point)]), "{point}");
            let left = fs::read_to_string(&path).expect("there");
            assert!(["old", "old and new"].contains(&left.as_str()), "{point}: {left}");
            assert!(edit(&path, append("!")).unwrap_or_else(|error| panic!("{point}: {error}")));
            assert_eq!(fs::read_to_string(&path).expect("there"), format!("{left}!"), "{point}");
            assert_eq!(crash::entries(&dir), [path], "{point}");
        }
        println!("{}", crash::summary("an edit", &points));
    }

    #[test]
    #[ignore = "only as a child of the test above"]
    fn child_edits() {
        let dir = PathBuf::from(std::env::var_os("KTCW_TEST_DIR").expect("set by the parent"));
        edit(&dir.join("config"), append(" and new")).expect("changed");
    }
}
