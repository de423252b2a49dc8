//! Helpers for crash tests. A test starts its own binary again to run one `#[ignore]`d test as a child process, which aborts at a
//! failpoint. State that must survive the crash has to be in files.

#![expect(clippy::expect_used, clippy::panic, reason = "test helpers: a panic fails the test")]

use super::{Class, failpoint};
use ktcw_adapters::libvirt::fake::FakeHost;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Starts an ignored test, given by its full path, in a child process.
pub fn child(test: &str, env: &[(&str, &dyn AsRef<OsStr>)]) -> Child {
    let mut command = Command::new(std::env::current_exe().expect("this test binary"));
    command.args(["--exact", test, "--ignored", "--test-threads=1"]).stdout(Stdio::null()).stderr(Stdio::null());
    for (name, value) in env {
        command.env(name, value);
    }
    command.spawn().expect("a second copy of this binary")
}

/// Runs an ignored test in a child process. Returns whether it was aborted at a failpoint. Panics if the test fails.
pub fn aborts(test: &str, env: &[(&str, &dyn AsRef<OsStr>)]) -> bool {
    use std::os::unix::process::ExitStatusExt;
    let status = child(test, env).wait().expect("ended");
    match (status.signal(), status.code()) {
        (Some(signal), _) if signal == nix::sys::signal::Signal::SIGABRT as i32 => true,
        (None, Some(0)) => false,
        other => panic!("the child's test failed: {other:?}"),
    }
}

/// Runs an ignored test in a child process and returns its output, without the lines of the test harness. Panics if the test
/// fails.
pub fn passes(test: &str, env: &[(&str, &dyn AsRef<OsStr>)]) -> String {
    let mut command = Command::new(std::env::current_exe().expect("this test binary"));
    for (name, value) in env {
        command.env(name, value);
    }
    let ran = command.args(["--exact", test, "--ignored", "--test-threads=1", "--nocapture"]).output().expect("a second copy");
    let out = String::from_utf8_lossy(&ran.stdout);
    let error = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success() && out.contains("1 passed"), "the child's test failed:\n{out}\n{error}");
    // The harness prints this without a newline before the test runs, so the test's first line follows it.
    let prefix = format!("test {test} ... ");
    let lines = out.lines().map(|line| line.strip_prefix(&prefix).unwrap_or(line)).filter(|line| !is_harness_output(line));
    lines.map(|line| format!("{line}\n")).collect()
}

fn is_harness_output(line: &str) -> bool {
    line.is_empty() || line == "ok" || line.starts_with("running ") || line.starts_with("test ")
}

/// The failpoints that a child test reaches, as values for `KTCW_FAIL_AT`: `journal:1`, `effect:40`, … Skips a failpoint if
/// nothing in `KTCW_TEST_DIR` changed since the one before it, because aborting there would leave the same state. `log` is a path
/// for a temporary file outside of that directory.
pub fn points(test: &str, env: &[(&str, &dyn AsRef<OsStr>)], log: &Path) -> Vec<String> {
    let dir = env.iter().find(|(name, _)| *name == "KTCW_TEST_DIR").expect("KTCW_TEST_DIR is set").1;
    assert!(!log.starts_with(dir.as_ref()), "the log would change the directory's state");
    let more: [(&str, &dyn AsRef<OsStr>); 2] = [("KTCW_FAIL_COUNT", &log), ("KTCW_FAIL_LOOK", &dir)];
    assert!(!aborts(test, &[env, &more].concat()), "aborted without KTCW_FAIL_AT");
    let text = std::fs::read_to_string(log).expect("the log");
    std::fs::remove_file(log).expect("removed");
    let mut reached_by_class = BTreeMap::new();
    let mut previous_state = "";
    let mut points = Vec::new();
    for line in text.lines() {
        let (point, state) = line.rsplit_once('\t').expect("a state");
        let class = point.split(':').next().expect("a class");
        let number = reached_by_class.entry(class).and_modify(|number| *number += 1).or_insert(1);
        if state != previous_state {
            points.push(format!("{class}:{number}"));
        }
        previous_state = state;
    }
    points
}

/// A summary line for the output of a crash test.
pub fn summary(verb: &str, points: &[String]) -> String {
    let count = |class: &str| points.iter().filter(|point| point.starts_with(class)).count();
    format!(
        "{verb}: killed at {} failpoints: {} journal, {} file, {} effect",
        points.len(),
        count("journal:"),
        count("file:"),
        count("effect:")
    )
}

/// A temporary directory, in memory if possible: crash tests flush many files.
pub fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory")
}

/// Runs `work` for every failpoint, each with its own temporary directory, on several threads. A panic in `work` fails the test.
pub fn for_each_point(points: &[String], work: impl Fn(&str, &Path) + Sync) {
    let next = AtomicUsize::new(0);
    let workers = std::thread::available_parallelism().map_or(2, usize::from).clamp(2, 8);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(point) = points.get(next.fetch_add(1, Ordering::SeqCst)) {
                    let dir = temp_dir();
                    work(point, dir.path());
                }
            });
        }
    });
}

/// The paths directly in `dir`, in no particular order. Empty if the directory cannot be opened.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).map(|all| all.map(|entry| entry.expect("an entry").path()).collect()).unwrap_or_default()
}

/// Copies a directory tree with its file modes.
pub fn copy_dir(from: &Path, to: &Path) {
    use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
    let mode = std::fs::metadata(from).expect("there").mode();
    std::fs::DirBuilder::new().mode(mode & 0o777).create(to).expect("made");
    for path in entries(from) {
        let target = to.join(path.file_name().expect("a name"));
        if let Ok(link) = std::fs::read_link(&path) {
            std::os::unix::fs::symlink(link, &target).expect("copied");
        } else if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            std::fs::copy(&path, &target).expect("copied");
        }
    }
}

/// A fake libvirt that survives a crash: it saves its state to `file` after every change, and has a failpoint before and after
/// each change. It is empty if the file does not exist.
pub fn persistent_host(file: &Path) -> FakeHost {
    let path = file.to_owned();
    let saving = Mutex::new(());
    let on_change = move |call: &str, done: bool, host: &FakeHost| {
        if done {
            // Save one state at a time, so that an older one does not overwrite a newer one.
            let _guard = saving.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            super::failpoint::without_failpoints(|| super::files::write_atomic(&path, host.to_json().as_bytes(), 0o600))
                .expect("written");
        }
        failpoint(Class::Effect, &format!("{} {call}", if done { "after" } else { "before" }));
    };
    let saved = std::fs::read_to_string(file).ok();
    FakeHost::from_json(saved.as_deref(), Box::new(on_change)).expect("a valid state")
}
