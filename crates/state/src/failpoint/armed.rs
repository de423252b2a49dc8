//! The failpoints of a build for tests.

use super::Class;
use nix::errno::Errno;
use std::cell::Cell;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The failpoint at which the process aborts.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The failpoint with this number in its class, counted from 1.
    Number(Class, u64),
    /// The first failpoint with this name in its class.
    Name(Class, String),
}

/// What the environment asks of the failpoints of this process, and how many of them it has reached.
struct Armed {
    /// Where to abort, from `KTCW_FAIL_AT`.
    trigger: Option<Trigger>,
    /// The file that lists the failpoints reached, from `KTCW_FAIL_COUNT`.
    log: Option<PathBuf>,
    /// The directory whose fingerprint goes into the log, from `KTCW_FAIL_LOOK`.
    watched_dir: Option<PathBuf>,
    /// The number of failpoints reached so far, for each [`Class`].
    reached: [AtomicU64; 3],
}

impl Armed {
    fn from_environment() -> Armed {
        Armed {
            trigger: std::env::var("KTCW_FAIL_AT").ok().as_deref().and_then(parse),
            log: std::env::var_os("KTCW_FAIL_COUNT").map(Into::into),
            watched_dir: std::env::var_os("KTCW_FAIL_LOOK").map(Into::into),
            reached: [const { AtomicU64::new(0) }; 3],
        }
    }

    /// Counts and logs a failpoint, and returns whether the process must abort there.
    fn reach(&self, class: Class, name: &str) -> bool {
        let number = self.reached[class as usize].fetch_add(1, Ordering::SeqCst) + 1;
        if let Some(log) = &self.log {
            let state = self.watched_dir.as_deref().map(|dir| format!("\t{}", fingerprint(dir))).unwrap_or_default();
            if let Ok(mut file) = std::fs::OpenOptions::new().append(true).create(true).open(log) {
                let _ = file.write_all(format!("{}:{name}{state}\n", class.word()).as_bytes());
            }
        }
        match &self.trigger {
            Some(Trigger::Number(wanted_class, wanted)) => *wanted_class == class && *wanted == number,
            Some(Trigger::Name(wanted_class, wanted)) => *wanted_class == class && wanted == name,
            None => false,
        }
    }
}

/// Parses the value of `KTCW_FAIL_AT`. Without a class, it means a journal failpoint.
pub(super) fn parse(text: &str) -> Option<Trigger> {
    let named = [Class::Journal, Class::File, Class::Effect].into_iter().find_map(|class| {
        let rest = text.strip_prefix(class.word())?.strip_prefix(':')?;
        Some((class, rest))
    });
    let (class, rest) = named.unwrap_or((Class::Journal, text));
    match rest.parse() {
        Ok(number) => Some(Trigger::Number(class, number)),
        Err(_) if rest.is_empty() => None,
        Err(_) => Some(Trigger::Name(class, rest.to_owned())),
    }
}

/// Counts the events of a thread, one of which a test has chosen to fail.
#[derive(Clone, Copy)]
struct Counter {
    /// The number of the chosen event, counted from 1. It is 0 if none is chosen.
    chosen: u64,
    /// The number of events so far.
    seen: u64,
}

impl Counter {
    const fn new(chosen: u64) -> Counter {
        Counter { chosen, seen: 0 }
    }

    /// Counts one more event, and returns the new state.
    fn advance(cell: &Cell<Counter>) -> Counter {
        let mut counter = cell.get();
        counter.seen += 1;
        cell.set(counter);
        counter
    }
}

thread_local! {
    /// Whether [`super::without_failpoints`] is running.
    static DISABLED: Cell<bool> = const { Cell::new(false) };
    /// Counts journal failpoints. The chosen one panics.
    static UNWIND: Cell<Counter> = const { Cell::new(Counter::new(0)) };
    /// Counts writes. The chosen one and all later ones fail.
    static FULL_FROM: Cell<Counter> = const { Cell::new(Counter::new(0)) };
    /// The error of those writes.
    static WRITE_ERROR: Cell<Errno> = const { Cell::new(Errno::ENOSPC) };
}

/// Marks a failpoint. Aborts the process if `KTCW_FAIL_AT` selects it, and unwinds the thread if [`unwind_at`] does.
pub fn at(class: Class, name: &str) {
    static ARMED: OnceLock<Armed> = OnceLock::new();
    if DISABLED.get() {
        return;
    }
    if class == Class::Journal {
        let failpoints = UNWIND.with(Counter::advance);
        if failpoints.seen == failpoints.chosen {
            // This skips the panic hook, which would print a message and a backtrace.
            std::panic::resume_unwind(Box::new(format!("killed at {name}")));
        }
    }
    if ARMED.get_or_init(Armed::from_environment).reach(class, name) {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an end without destructors and flushed buffers, like `kill -9`"
        )]
        std::process::abort();
    }
}

/// Call this before a write. Fails if a test simulates a full disk.
pub(super) fn check_space() -> std::io::Result<()> {
    if DISABLED.get() {
        return Ok(());
    }
    let writes = FULL_FROM.with(Counter::advance);
    if writes.chosen != 0 && writes.seen >= writes.chosen { Err(WRITE_ERROR.get().into()) } else { Ok(()) }
}

/// For tests: simulates a full disk for this thread from its `number`th write on; 0 ends the simulation. Returns the number of
/// writes since the last call.
pub fn full_from(number: u64) -> u64 {
    WRITE_ERROR.set(Errno::ENOSPC);
    FULL_FROM.replace(Counter::new(number)).seen
}

/// Like [`full_from`], but simulates an exceeded quota.
pub fn over_quota_from(number: u64) -> u64 {
    let passed = full_from(number);
    WRITE_ERROR.set(Errno::EDQUOT);
    passed
}

/// For tests: panics at the `number`th journal failpoint of this thread instead of aborting the process, so that fakes in memory
/// survive; 0 disables it. Returns the number of journal failpoints reached since the last call.
pub fn unwind_at(number: u64) -> u64 {
    UNWIND.replace(Counter::new(number)).seen
}

/// For tests: runs `work` without failpoints and with enough disk space. Fakes save their own state this way.
pub fn without_failpoints<T>(work: impl FnOnce() -> T) -> T {
    DISABLED.set(true);
    let result = work();
    DISABLED.set(false);
    result
}

impl Class {
    fn word(self) -> &'static str {
        match self {
            Class::Journal => "journal",
            Class::File => "file",
            Class::Effect => "effect",
        }
    }
}

/// A fingerprint of a directory tree, which changes when a file is created, deleted or written.
pub(super) fn fingerprint(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let mut hasher = DefaultHasher::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        // Ignore errors: other threads may be changing the tree.
        let mut all: Vec<PathBuf> = std::fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        all.sort();
        for path in all {
            let Ok(data) = path.symlink_metadata() else { continue };
            if data.is_dir() {
                dirs.push(path.clone());
                (path, data.mode()).hash(&mut hasher);
            } else {
                (path, data.mode(), data.ino(), data.len(), data.mtime(), data.mtime_nsec()).hash(&mut hasher);
            }
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failpoint_is_selected_by_class_and_by_number_or_name() {
        assert_eq!(parse("17"), Some(Trigger::Number(Class::Journal, 17)));
        assert_eq!(parse("file:3"), Some(Trigger::Number(Class::File, 3)));
        assert_eq!(
            parse("journal:begin start controller-0"),
            Some(Trigger::Name(Class::Journal, "begin start controller-0".into()))
        );
        assert_eq!(parse("effect:2"), Some(Trigger::Number(Class::Effect, 2)));
        assert_eq!(parse("file:a:b"), Some(Trigger::Name(Class::File, "a:b".into())));
        assert_eq!(parse(""), None);
    }
}
