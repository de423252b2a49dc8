//! The failpoints of a build for tests.

use super::Class;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    Number(Class, u64),
    Name(Class, String),
}

struct Armed {
    target: Option<Trigger>,
    count: Option<PathBuf>,
    look: Option<PathBuf>,
    passed: [AtomicU64; 3],
}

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

thread_local! {
    /// Whether [`super::without_failpoints`] is running.
    pub(super) static DISABLED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    /// Number of the journal failpoint that panics, and of those reached so far.
    pub(super) static UNWIND: std::cell::Cell<(u64, u64)> = const { std::cell::Cell::new((0, 0)) };
    /// Number of the first write that fails, and of the writes so far.
    pub(super) static FULL_FROM: std::cell::Cell<(u64, u64)> = const { std::cell::Cell::new((0, 0)) };
    /// The error of those writes.
    pub(super) static WRITE_ERROR: std::cell::Cell<nix::errno::Errno> =
        const { std::cell::Cell::new(nix::errno::Errno::ENOSPC) };
}

/// Marks a failpoint. Aborts the process if `KTCW_FAIL_AT` selects it, and unwinds the thread if [`unwind_at`] does.
pub fn at(class: Class, name: &str) {
    if DISABLED.with(std::cell::Cell::get) {
        return;
    }
    if class == Class::Journal {
        let (target, passed) = UNWIND.with(std::cell::Cell::get);
        UNWIND.with(|cell| cell.set((target, passed + 1)));
        if target == passed + 1 {
            // Skips the panic hook, which would print a message and a backtrace.
            std::panic::resume_unwind(Box::new(format!("killed at {name}")));
        }
    }
    static ARMED: OnceLock<Armed> = OnceLock::new();
    let armed = ARMED.get_or_init(|| Armed {
        target: std::env::var("KTCW_FAIL_AT").ok().as_deref().and_then(parse),
        count: std::env::var_os("KTCW_FAIL_COUNT").map(Into::into),
        look: std::env::var_os("KTCW_FAIL_LOOK").map(Into::into),
        passed: [const { AtomicU64::new(0) }; 3],
    });
    let number = armed.passed[class as usize].fetch_add(1, Ordering::SeqCst) + 1;
    if let Some(path) = &armed.count {
        let (class, look) = (class.word(), armed.look.as_deref().map(|dir| format!("\t{}", fingerprint(dir))));
        if let Ok(mut file) = std::fs::OpenOptions::new().append(true).create(true).open(path) {
            let _ = file.write_all(format!("{class}:{name}{}\n", look.unwrap_or_default()).as_bytes());
        }
    }
    let hit = match &armed.target {
        Some(Trigger::Number(of, at)) => *of == class && *at == number,
        Some(Trigger::Name(of, at)) => *of == class && at == name,
        None => false,
    };
    if hit {
        #[expect(
            clippy::disallowed_methods,
            reason = "tests need an end without destructors and flushed buffers, like `kill -9`"
        )]
        std::process::abort();
    }
}

/// Call this before a write. Fails if a test simulates a full disk.
pub(super) fn check_space() -> std::io::Result<()> {
    if DISABLED.with(std::cell::Cell::get) {
        return Ok(());
    }
    let (from, passed) = FULL_FROM.with(std::cell::Cell::get);
    FULL_FROM.with(|cell| cell.set((from, passed + 1)));
    if from != 0 && passed + 1 >= from { Err(WRITE_ERROR.with(std::cell::Cell::get).into()) } else { Ok(()) }
}

/// For tests: simulates a full disk for this thread from its `number`th write on; 0 ends the simulation. Returns the number of
/// writes since the last call.
pub fn full_from(number: u64) -> u64 {
    WRITE_ERROR.with(|cell| cell.set(nix::errno::Errno::ENOSPC));
    FULL_FROM.with(|cell| cell.replace((number, 0)).1)
}

/// Like [`full_from`], but simulates an exceeded quota.
pub fn over_quota_from(number: u64) -> u64 {
    let passed = full_from(number);
    WRITE_ERROR.with(|cell| cell.set(nix::errno::Errno::EDQUOT));
    passed
}

/// For tests: panics at the `number`th journal failpoint of this thread instead of aborting the process, so that fakes in memory
/// survive; 0 disables it. Returns the number of journal failpoints reached since the last call.
pub fn unwind_at(number: u64) -> u64 {
    UNWIND.with(|cell| cell.replace((number, 0)).1)
}

/// For tests: runs `work` without failpoints and with enough disk space. Fakes save their own state this way.
pub fn without_failpoints<T>(work: impl FnOnce() -> T) -> T {
    DISABLED.with(|cell| cell.set(true));
    let result = work();
    DISABLED.with(|cell| cell.set(false));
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
    let (mut hasher, mut dirs) = (DefaultHasher::new(), vec![dir.to_owned()]);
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
