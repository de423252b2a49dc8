//! `up` and `down` with a full disk under the state directory: simulated at every write, and on real file systems that are too
//! small. `up` must report the reason and continue once there is space. `down` must work without any free space.

use super::killed::TestHost;
use crate::error::OpError;
use ktcw_model::host::ObservedHost;
use ktcw_state::crash::{for_each_point, temp_dir};
use ktcw_state::failpoint;
use std::path::Path;
use std::process::Command;

/// The error as the user sees it.
fn error_text(error: &OpError) -> String {
    error.text()
}

#[test]
fn up_reports_a_full_disk_at_any_write_and_continues_once_there_is_space() {
    let place = temp_dir();
    let fresh = TestHost::fresh(&place.path().join("fresh"));
    let before = fresh.lab().host_seen();
    let whole = fresh.copied(&place.path().join("counted"));
    failpoint::full_from(0);
    whole.up().expect("undisturbed");
    let writes = failpoint::full_from(0);
    assert!(writes > 80, "{writes}");
    let all: Vec<String> = (1..=writes).map(|number| number.to_string()).collect();
    for_each_point(&all, |number, at| {
        let about = format!("full from write {number} of {writes}");
        let cut = fresh.copied(&at.join("cut"));
        failpoint::full_from(number.parse().expect("a number"));
        let ended = cut.up();
        let error = ended.as_ref().err().map(error_text);
        assert!(error.as_ref().is_some_and(|error| error.contains("No space left on device")), "{about}: {error:?}");
        let down = cut.copied(&at.join("down"));
        down.down().unwrap_or_else(|error| panic!("{about}, down: {}", error_text(&error)));
        failpoint::full_from(0);
        down.goes_down(&before, &format!("{about}, down"));
        cut.comes_up(&format!("{about}, up"));
    });
    println!("up: the disk full from each of {writes} writes on");
}

/// A user over quota must be able to free space.
#[test]
fn down_works_over_quota() {
    let place = temp_dir();
    let whole = TestHost::fresh(&place.path().join("computer"));
    let before = whole.lab().host_seen();
    whole.comes_up("undisturbed");
    failpoint::over_quota_from(1);
    let ended = whole.down();
    assert!(failpoint::full_from(0) > 0, "it tried to write");
    ended.unwrap_or_else(|error| panic!("over quota: {}", error_text(&error)));
    whole.goes_down(&before, "over quota");
}

const CHILD: &str = "apply::tests::full::child_on_a_small_file_system";

/// The scarce resource: blocks or inodes.
#[derive(Debug, Clone, Copy)]
enum DiskLimit {
    Pages(u64),
    Inodes(u64),
}

impl DiskLimit {
    fn options(self) -> String {
        match self {
            DiskLimit::Pages(pages) => format!("size={},nr_inodes=4096", pages << 12),
            DiskLimit::Inodes(names) => format!("size=64m,nr_inodes={names}"),
        }
    }
}

/// Runs a command in its own mount namespace, so that its mounts disappear with it.
fn in_namespaces() -> Command {
    let mut command = Command::new("unshare");
    if !nix::unistd::geteuid().is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["--mount", "--propagation", "private", "--"]);
    command
}

/// Skipped if mounting is not permitted, except under CI.
#[test]
fn up_reports_a_file_system_that_is_too_small_and_continues_once_it_is_larger() {
    let tried = in_namespaces().args(["mount", "-t", "tmpfs", "tmpfs", "/mnt"]).output().expect("unshare");
    if !tried.status.success() {
        let why = String::from_utf8_lossy(&tried.stderr);
        assert!(std::env::var_os("CI").is_none(), "CI needs root or user namespaces: {why}");
        // libtest would hide the output of `eprintln!`.
        let notice = format!("skipped: mounting needs root or user namespaces: {why}");
        std::io::Write::write_all(&mut std::io::stderr(), notice.as_bytes()).expect("written");
        return;
    }
    let mut command = in_namespaces();
    command.arg(std::env::current_exe().expect("this test binary"));
    let ran = command.args(["--exact", CHILD, "--ignored", "--test-threads=1", "--nocapture"]).output().expect("unshare");
    let out = String::from_utf8_lossy(&ran.stdout);
    let error = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{out}\n{error}");
    let figures = out.lines().find_map(|line| line.find("up on a file system").map(|at| &line[at..])).expect("it ran");
    println!("{figures}");
}

fn mount(at: &Path, options: &str) {
    let status = Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(at).status().expect("mount");
    assert!(status.success(), "mount -o {options}");
}

/// Blocks and inodes in use.
fn used(at: &Path) -> (u64, u64) {
    let seen = nix::sys::statvfs::statvfs(at).expect("mounted");
    (seen.blocks() - seen.blocks_free(), seen.files() - seen.files_free())
}

#[test]
#[ignore = "only as a child of the test above"]
fn child_on_a_small_file_system() {
    let place = temp_dir();
    let test_host = |name: &str, options: &str| {
        let test_host = TestHost::fresh(&place.path().join(name));
        std::fs::create_dir(test_host.clusters()).expect("made");
        mount(&test_host.clusters(), options);
        test_host
    };
    let whole = test_host("whole", "size=64m,nr_inodes=4096");
    let before: ObservedHost = whole.lab().host_seen();
    whole.up().expect("there is room");
    let (pages, names) = used(&whole.clusters());
    let limits: Vec<DiskLimit> =
        (1..pages).step_by(2).map(DiskLimit::Pages).chain((3..names).step_by(2).map(DiskLimit::Inodes)).collect();
    assert!(limits.len() > 40, "{pages} pages, {names} names");
    for (i, limit) in limits.iter().enumerate() {
        let about = format!("{limit:?}");
        let cut = test_host(&format!("cut-{i}"), &limit.options());
        let error = error_text(&cut.up().expect_err(&about));
        assert!(error.contains("No space left on device"), "{about}: {error}");
        if i % 2 == 0 {
            cut.down().unwrap_or_else(|error| panic!("{about}, down: {}", error_text(&error)));
            cut.goes_down(&before, &format!("{about}, down"));
        }
        mount(&cut.clusters(), "remount,size=64m,nr_inodes=4096");
        cut.comes_up(&format!("{about}, up"));
        cut.goes_down(&before, &format!("{about}, up, down"));
        let status = Command::new("umount").arg(cut.clusters()).status().expect("umount");
        assert!(status.success(), "{about}");
    }
    println!("up on a file system of {pages} pages and {names} names: too small in {} ways", limits.len());
}
