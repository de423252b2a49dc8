//! Allows one writer per cluster, with an exclusive `flock` on a file in the cluster's directory. Read-only commands take no
//! lock. The kernel releases the lock when the process ends, so there are no stale locks.

use super::StoreError;
use super::failpoint::check_space;
use super::files::is_full;
use crate::io_error;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

const NAME: &str = "lock";
/// The maximum number of characters of the command that are stored for error messages.
const COMMAND_LIMIT: usize = 200;

/// An exclusive lock on a cluster's directory, released on drop.
#[derive(Debug)]
pub struct Lock {
    file: File,
    dir: PathBuf,
}

impl Lock {
    /// The locked directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Updates the path after the directory was renamed. The kernel's lock is on the open file and stays valid.
    pub(super) fn renamed(mut self, dir: PathBuf) -> Lock {
        self.dir = dir;
        self
    }
}

impl Drop for Lock {
    /// Unlocks explicitly, because closing the file is not enough: a child process that another thread has just forked shares the
    /// open file until its `exec`, and would keep the lock until then (flock(2)).
    fn drop(&mut self) {
        // Clear our entry, so that nobody reads it after the next process has the lock and before that one has written its own.
        let _ = self.file.set_len(0);
        let _ = self.file.unlock();
    }
}

/// The `command` of the process that repairs the faults of an interrupted drill. Users should not stop it.
pub const WATCH: &str = "drill watch";

/// The process that holds the lock, as it wrote itself into the lock file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Its process id, which hints offer for `kill`.
    pub pid: u32,
    /// What the user typed, or [`WATCH`]. At most 200 characters, without control characters.
    pub command: String,
    pub(crate) since: Timestamp,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({}) since {}", self.pid, self.command, self.since.strftime("%Y-%m-%d %H:%M:%S UTC"))
    }
}

/// How often to retry while the lock is held but its file does not name a live process. The holder may be about to write its
/// entry, or to release the lock.
const HOLDER_RETRIES: u32 = 50;
/// The delay between those retries.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// How often the locked file may turn out to be deleted before the cluster counts as removed.
const REPLACED_LIMIT: u32 = 8;

/// Takes the lock, and does not wait for its holder to finish. `command` is what the user typed; other processes show it in their
/// error message.
///
/// # Errors
/// [`StoreError::Busy`] if another process has the lock. Its `holder` is `None` if that process has not written its entry within
/// a second, for example because the disk is full.
pub(super) fn take(dir: &Path, command: &str, now: Timestamp) -> Result<Lock, StoreError> {
    let path = dir.join(NAME);
    let mut retries = 0;
    let mut replaced = 0;
    while replaced < REPLACED_LIMIT {
        let mut file = open_lock_file(dir)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let holder = live_holder(&mut file);
                if holder.is_some() || retries >= HOLDER_RETRIES {
                    return Err(StoreError::Busy { dir: dir.to_owned(), holder });
                }
                retries += 1;
                pause();
                continue;
            }
            Err(TryLockError::Error(error)) => return Err(io_error("lock", &path, error)),
        }
        // If the cluster was removed in the meantime, we may have locked a deleted file.
        if !is_still_at(&file, &path)? {
            replaced += 1;
            continue;
        }
        let command = command.chars().filter(|c| !c.is_control()).take(COMMAND_LIMIT).collect();
        // On a full disk, keep the lock without an entry: `down` must still work, to free up space.
        if let Err(error) = write_holder(&mut file, &Holder { pid: std::process::id(), command, since: now })
            && !is_full(&error)
        {
            return Err(io_error("write", &path, error));
        }
        return Ok(Lock { file, dir: dir.to_owned() });
    }
    Err(StoreError::Vanished { path: dir.to_owned() })
}

/// Opens or creates the lock file in `dir`. It is not truncated, because it may name the current holder.
fn open_lock_file(dir: &Path) -> Result<File, StoreError> {
    let path = dir.join(NAME);
    let opened = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(nix::fcntl::OFlag::O_NOFOLLOW.bits())
        .open(&path);
    opened.map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => StoreError::Vanished { path: dir.to_owned() },
        _ => io_error("open", &path, error),
    })
}

/// Whether `path` still names the open `file`.
fn is_still_at(file: &File, path: &Path) -> Result<bool, StoreError> {
    let opened = file.metadata().map_err(|error| io_error("read the metadata of", path, error))?;
    Ok(std::fs::symlink_metadata(path).is_ok_and(|named| named.dev() == opened.dev() && named.ino() == opened.ino()))
}

/// Writes the holder's entry into the locked file. Not atomic: a partly written entry is read as an unknown holder.
pub(super) fn write_holder(file: &mut File, holder: &Holder) -> std::io::Result<()> {
    let text = serde_json::to_vec(holder)?;
    file.set_len(0)?;
    file.rewind()?;
    check_space()?;
    file.write_all(&text)
}

#[expect(clippy::disallowed_methods, reason = "may be called without an async runtime")]
fn pause() {
    std::thread::sleep(RETRY_DELAY);
}

fn live_holder(file: &mut File) -> Option<Holder> {
    read_holder(file).filter(is_alive)
}

/// The process that has the lock now. This takes no lock, so that it is in nobody's way.
pub(super) fn holder(dir: &Path) -> Option<Holder> {
    live_holder(&mut File::open(dir.join(NAME)).ok()?)
}

fn read_holder(file: &mut File) -> Option<Holder> {
    let mut text = Vec::new();
    file.rewind().ok()?;
    file.take(4096).read_to_end(&mut text).ok()?;
    serde_json::from_slice(&text).ok()
}

fn is_alive(holder: &Holder) -> bool {
    // Without /proc we cannot check, and trust the entry.
    let Ok(kernel) = std::fs::read_to_string("/proc/stat") else { return true };
    let process = std::fs::read_to_string(format!("/proc/{}/stat", holder.pid)).ok();
    is_same_process(holder, process.as_deref(), &kernel)
}

/// Whether the process with the holder's pid is the one that wrote the entry. It is not if it is dead, or if it started after the
/// entry was written: then the pid was reused. `process` is the text of `/proc/PID/stat`, `kernel` that of `/proc/stat`.
fn is_same_process(holder: &Holder, process: Option<&str>, kernel: &str) -> bool {
    /// Both times are rounded to seconds.
    const TOLERANCE_S: i64 = 2;
    let started = process.and_then(|process| start_of_live_process(process, kernel));
    started.is_some_and(|started| started <= holder.since.as_second().saturating_add(TOLERANCE_S))
}

/// When a process started, in seconds since the epoch, from the texts of `/proc/PID/stat` and `/proc/stat`. Returns `None` if the
/// process is dead or a text cannot be parsed.
fn start_of_live_process(process: &str, kernel: &str) -> Option<i64> {
    /// The unit of the start time, which is the same on every architecture.
    const TICKS_PER_S: i64 = 100;
    /// The state is field 3, and the start time field 22.
    const FIELDS_BETWEEN_STATE_AND_START: usize = 18;
    let booted: i64 = kernel.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()?;
    // The second field is the process name in parentheses, which may itself contain spaces and parentheses.
    let (_, after_name) = process.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace();
    let is_dead = matches!(fields.next()?, "Z" | "X");
    if is_dead {
        return None;
    }
    let ticks: i64 = fields.nth(FIELDS_BETWEEN_STATE_AND_START)?.parse().ok()?;
    Some(booted.saturating_add(ticks / TICKS_PER_S))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::wait::{Id, WaitPidFlag, waitid};
    use nix::unistd::Pid;
    use std::sync::atomic::{AtomicU32, Ordering};

    fn now() -> Timestamp {
        Timestamp::now()
    }

    #[test]
    fn a_second_process_gets_the_holders_name_and_later_the_lock() {
        let dir = tempfile::tempdir().expect("dir");
        let since = now();
        let held = take(dir.path(), "ktcw-vm up --etcd 3\n", since).expect("free");
        let refused = take(dir.path(), "ktcw-vm down", now()).expect_err("busy");
        let StoreError::Busy { holder: Some(holder), .. } = &refused else { panic!("{refused}") };
        assert_eq!((holder.pid, holder.command.as_str(), holder.since), (std::process::id(), "ktcw-vm up --etcd 3", since));
        assert!(refused.to_string().contains("ktcw-vm up --etcd 3"), "{refused}");
        assert!(refused.hint().is_some_and(|hint| hint.contains(&format!("kill -INT {}", holder.pid))), "{refused}");
        drop(held);
        drop(take(dir.path(), "ktcw-vm down", now()).expect("free again"));
    }

    #[test]
    fn the_hint_does_not_suggest_to_kill_a_process_that_repairs_faults() {
        let dir = tempfile::tempdir().expect("dir");
        let _repairing = take(dir.path(), WATCH, now()).expect("free");
        let hint = take(dir.path(), "fault repair", now()).expect_err("busy").hint().expect("a hint");
        assert!(!hint.contains("kill -"), "{hint}");
        insta::assert_snapshot!(hint.replace(&std::process::id().to_string(), "[PID]"));
    }

    #[test]
    fn dropping_releases_the_lock_even_if_a_forked_child_has_the_file_open() {
        let dir = tempfile::tempdir().expect("dir");
        let held = take(dir.path(), "up", now()).expect("free");
        let childs_file = held.file.try_clone().expect("shares the open file, as a fork does");
        drop(held);
        drop(take(dir.path(), "down", now()).expect("free at once"));
        drop(childs_file);
    }

    #[test]
    fn invalid_content_in_the_lock_file_only_hides_the_holder() {
        let dir = tempfile::tempdir().expect("dir");
        let held = take(dir.path(), "up", now()).expect("free");
        std::fs::write(dir.path().join(NAME), [0xff; 100]).expect("written");
        assert!(matches!(take(dir.path(), "down", now()), Err(StoreError::Busy { holder: None, .. })));
        drop(held);
        assert!(take(dir.path(), "down", now()).is_ok());
    }

    #[test]
    fn the_lock_works_on_a_full_disk() {
        use crate::failpoint::{full_from, over_quota_from};
        for fill_disk in [full_from as fn(u64) -> u64, over_quota_from] {
            let dir = tempfile::tempdir().expect("dir");
            fill_disk(1);
            let taken = take(dir.path(), "down", now());
            full_from(0);
            let _held = taken.expect("held");
            assert!(matches!(take(dir.path(), "up", now()), Err(StoreError::Busy { holder: None, .. })));
        }
    }

    #[test]
    fn releasing_the_lock_clears_the_holders_entry() {
        let dir = tempfile::tempdir().expect("dir");
        drop(take(dir.path(), "up", now()).expect("free"));
        assert_eq!(std::fs::read(dir.path().join(NAME)).expect("there"), b"");
    }

    /// The entry of a killed process can still be in the file when the next process has the lock. The hint must not name the dead
    /// process, nor another one that now has its pid.
    #[test]
    fn the_entry_of_a_dead_process_is_ignored() {
        let dir = tempfile::tempdir().expect("dir");
        let mut dead = std::process::Command::new("true").spawn().expect("started");
        let entry = |pid, since| serde_json::to_vec(&Holder { pid, command: "killed".to_owned(), since }).expect("JSON");
        let long_ago = Timestamp::from_second(1_000_000_000).expect("a time");
        let own = std::process::id();
        let gone = dead.id();
        // The child is a zombie at first, because `WNOWAIT` does not reap it.
        waitid(Id::Pid(Pid::from_raw(gone.cast_signed())), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT).expect("ended");
        let held = take(dir.path(), "next", now()).expect("free");
        for (content, trusted) in
            [(entry(gone, now()), false), (entry(own, long_ago), false), (entry(own, now()), true), (entry(gone, now()), false)]
        {
            std::fs::write(dir.path().join(NAME), &content).expect("written");
            let refused = take(dir.path(), "down", now()).expect_err("busy");
            let StoreError::Busy { holder, .. } = &refused else { panic!("{refused}") };
            assert_eq!(holder.is_some(), trusted, "{refused}");
            let _ = dead.wait();
        }
        drop(held);
    }

    #[test]
    fn a_reused_pid_is_detected_by_its_start_time() {
        let kernel = "cpu  1 2 3\nbtime 1000000\nprocesses 7\n";
        let holder = Holder { pid: 7, command: "up".to_owned(), since: Timestamp::from_second(1_000_500).expect("a time") };
        let stat = |name: &str, state: &str, ticks: u64| {
            format!("7 ({name}) {state} 1 7 7 0 -1 4 1 0 0 0 0 0 0 0 20 0 1 0 {ticks} 31 38")
        };
        for (process, same) in [
            (Some(stat("ktcw-vm", "S", 49_900)), true),
            (Some(stat("a) Z (b", "R", 50_000)), true),
            (Some(stat("ktcw-vm", "S", 60_000)), false),
            (Some(stat("ktcw-vm", "Z", 49_900)), false),
            (Some("7 (x".to_owned()), false),
            (None, false),
        ] {
            assert_eq!(is_same_process(&holder, process.as_deref(), kernel), same, "{process:?}");
        }
    }

    /// 8 threads take the lock 50 times each.
    #[test]
    fn many_contenders_get_the_lock_one_at_a_time() {
        let dir = tempfile::tempdir().expect("dir");
        let inside = AtomicU32::new(0);
        let turns = AtomicU32::new(0);
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    for _ in 0..50 {
                        let lock = loop {
                            match take(dir.path(), "thread", now()) {
                                Ok(lock) => break lock,
                                Err(StoreError::Busy { .. }) => std::thread::yield_now(),
                                Err(other) => panic!("{other}"),
                            }
                        };
                        assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two threads have the lock");
                        turns.fetch_add(1, Ordering::SeqCst);
                        inside.fetch_sub(1, Ordering::SeqCst);
                        drop(lock);
                    }
                });
            }
        });
        assert_eq!(turns.into_inner(), 400);
    }

    /// Every thread deletes the lock file while it has the lock, as removing a cluster does.
    #[test]
    fn a_lock_on_a_deleted_file_does_not_count() {
        let dir = tempfile::tempdir().expect("dir");
        let inside = AtomicU32::new(0);
        let turns = AtomicU32::new(0);
        let start = std::time::Instant::now();
        // On a busy host, the threads may need longer to take the lock often enough.
        let enough = || turns.load(Ordering::SeqCst) >= 8;
        let duration = || if enough() { Duration::from_millis(500) } else { Duration::from_secs(60) };
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    while start.elapsed() < duration() {
                        if let Ok(lock) = take(dir.path(), "thread", now()) {
                            assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two threads have the lock");
                            std::thread::yield_now();
                            // After the deletion another thread may create a new file and lock it.
                            inside.fetch_sub(1, Ordering::SeqCst);
                            std::fs::remove_file(dir.path().join(NAME)).expect("the locked file");
                            drop(lock);
                            turns.fetch_add(1, Ordering::SeqCst);
                        }
                    }
                });
            }
        });
        assert!(enough(), "the lock was taken only {turns:?} times");
    }

    #[test]
    fn a_killed_process_leaves_no_stale_lock() {
        let dir = tempfile::tempdir().expect("dir");
        let mut child = crate::crash::child("lock::tests::child_holds_the_lock", &[("KTCW_TEST_DIR", &dir.path())]);
        let start = std::time::Instant::now();
        while !matches!(take(dir.path(), "parent", now()), Err(StoreError::Busy { holder: Some(h), .. }) if h.pid == child.id()) {
            assert!(start.elapsed().as_secs() < 30, "the child never took the lock");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        child.kill().expect("killed");
        child.wait().expect("ended");
        take(dir.path(), "parent", now()).expect("free at once");
    }

    #[test]
    #[ignore = "only as a child of the test above"]
    fn child_holds_the_lock() {
        let dir = std::env::var_os("KTCW_TEST_DIR").expect("set by the parent");
        let _lock = loop {
            match take(Path::new(&dir), "child", now()) {
                Ok(lock) => break lock,
                Err(StoreError::Busy { .. }) => std::thread::yield_now(),
                Err(other) => panic!("{other}"),
            }
        };
        // The parent kills this process; the sleep ends it if the parent is gone.
        std::thread::sleep(std::time::Duration::from_secs(60));
    }

    #[test]
    fn locking_a_removed_directory_fails() {
        let parent = tempfile::tempdir().expect("dir");
        let dir = parent.path().join("gone");
        assert!(matches!(take(&dir, "up", now()), Err(StoreError::Vanished { .. })));
    }
}
