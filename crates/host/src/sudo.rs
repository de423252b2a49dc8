//! Repeats this program's command through sudo, as the same user with [root in reserve](crate::root).
//!
//! ```text
//! ktcw-vm fork …            the user's process; it waits, and passes signals on
//! └ sudo ktcw-vm --continue-process PID
//!   └ ktcw-vm fork …        with the variables, groups, umask and open files of the first
//! ```
//!
//! sudo logs its arguments and removes variables. So it gets only a process ID, and root reads the rest from `/proc`.

use crate::error::Unmet;
use crate::program;
use crate::root::Caller;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Pid, geteuid, setgroups};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{PidfdFlags, pidfd_open};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};

/// The first argument of the program that sudo starts. The ID of the waiting process follows.
const CONTINUE: &str = "--continue-process";
/// This variable has that ID too. Remove it for a process that must outlive the command.
pub const WAITING: &str = "KTCW_WAITING_PROCESS";
/// With this signal, the new process tells the waiting one its ID. Unless a process waits for it, it has no effect.
const HELLO: Signal = Signal::SIGURG;
/// The signals with which programs end a command.
const PASSED_ON: [Signal; 3] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP];

/// The command for sudo, whose prompt says why it asks. `purpose` completes "ktcw-vm needs root to …".
pub fn command(purpose: &str) -> Command {
    let mut sudo = Command::new("sudo");
    sudo.args(["--prompt", &format!("ktcw-vm needs root to {purpose}. Password for %p: "), "--"]);
    sudo
}

/// The path of this program.
///
/// # Errors
/// `/proc` is not mounted.
pub fn own_program() -> Result<PathBuf, Unmet> {
    std::env::current_exe().map_err(|error| Unmet::new(format!("could not find this program: {error}"), "mount /proc"))
}

/// Runs this process's command again with root in reserve, and returns its exit code. Call it before any thread starts.
///
/// # Errors
/// sudo is missing, or has refused. The command has not run then.
pub fn repeat_command(purpose: &str) -> Result<u8, Unmet> {
    let refused = |why: &str, hint: &str| Unmet::new(format!("ktcw-vm needs root to {purpose}, but {why}"), hint);
    if !program::installed("sudo") {
        return Err(refused("sudo is not installed", "ask an administrator to install sudo, and to let you use it"));
    }
    let mut sudo = command(purpose);
    sudo.arg(own_program()?).args([CONTINUE, &std::process::id().to_string()]);
    // A signal to our process group must not reach the command twice. On a terminal, sudo needs that group to ask.
    if std::fs::File::open("/dev/tty").is_err() {
        sudo.process_group(0);
    }
    match sudo.spawn().and_then(wait_and_pass_signals) {
        Ok(Some(status)) => Ok(exit_code(status)),
        Ok(None) => Err(refused("sudo has refused", "repeat the command on a terminal, as a user who may use sudo")),
        Err(error) => Err(refused(&format!("sudo could not be run: {error}"), "check that `sudo true` works")),
    }
}

/// Waits for sudo. Returns `None` if it has not started the command.
fn wait_and_pass_signals(mut sudo: Child) -> io::Result<Option<ExitStatus>> {
    let awaited: SigSet = PASSED_ON.into_iter().chain([HELLO, Signal::SIGCHLD]).collect();
    awaited.thread_block()?;
    let signals = SignalFd::with_flags(&awaited, SfdFlags::SFD_CLOEXEC)?;
    // sudo may have ended before its signal was blocked.
    kill(Pid::this(), Signal::SIGCHLD)?;
    let mut command: Option<Pid> = None;
    while let Some(received) = signals.read_signal()? {
        match (Signal::try_from(received.ssi_signo.cast_signed())?, command) {
            (HELLO, _) => command = command.or(Some(Pid::from_raw(received.ssi_pid.cast_signed()))),
            (Signal::SIGCHLD, _) => {
                if let Some(status) = sudo.try_wait()? {
                    return Ok((command.is_some() || status.code() != Some(1)).then_some(status));
                }
            }
            // The terminal sends its signals to the command too, and a second Ctrl-C would skip the cleanup.
            _ if received.ssi_pid == 0 => {}
            (signal, Some(command)) => drop(kill(command, signal)),
            (signal, None) => return Ok(Some(ExitStatus::from_raw(signal as i32))),
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

/// The exit code of a program, or 128 plus the signal that has ended it, as shells report it.
pub fn exit_code(status: ExitStatus) -> u8 {
    status.code().or(status.signal().map(|signal| 128 + signal)).and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// The other half of [`repeat_command`]. Call it first in `main`. It does nothing for a command that a user has typed.
///
/// # Errors
/// The waiting process has ended, or this one cannot become its user.
pub fn take_over() -> Result<(), Unmet> {
    let failed = |error| Unmet::new(format!("could not continue the command after sudo: {error}"), "repeat the command");
    if !geteuid().is_root() {
        return Ok(());
    }
    if let Some(process) = waiting_process() {
        continue_command_of(process, own_program()?).map_err(failed)?;
    }
    let Some(caller) = Caller::of_environment() else { return Ok(()) };
    caller.become_with_reserve().and_then(|()| end_with_waiting_process()).map_err(failed)
}

fn waiting_process() -> Option<Pid> {
    let mut arguments = std::env::args_os().skip(1);
    arguments.next().filter(|first| first == CONTINUE)?;
    Some(Pid::from_raw(arguments.next()?.to_str()?.parse().ok()?))
}

/// Replaces this process with the command of the waiting one.
fn continue_command_of(process: Pid, program: PathBuf) -> io::Result<Infallible> {
    let read = |name: &str| std::fs::read(format!("/proc/{process}/{name}"));
    let status = Status::parse(&String::from_utf8_lossy(&read("status")?)).ok_or(io::ErrorKind::InvalidData)?;
    let mut command = Command::new(program);
    let arguments = read("cmdline")?;
    command.args(strings(&arguments).skip(1)).env_clear();
    command.envs(strings(&read("environ")?).filter_map(variable)).env(Caller::VARIABLE, status.caller.value());
    command.env(WAITING, process.to_string());
    setgroups(&status.groups)?;
    umask(status.umask);
    give_streams_of_sudo(process, status.caller);
    inherit_named_files(process, &arguments)?;
    kill(process, HELLO)?;
    Err(command.exec())
}

/// Splits a list in which a zero byte ends each string.
fn strings(list: &[u8]) -> impl Iterator<Item = &OsStr> {
    list.split_inclusive(|byte| *byte == 0).map(|string| OsStr::from_bytes(string.strip_suffix(&[0]).unwrap_or(string)))
}

/// Splits `NAME=VALUE`.
fn variable(entry: &OsStr) -> Option<(&OsStr, &OsStr)> {
    let mut parts = entry.as_bytes().splitn(2, |byte| *byte == b'=').map(OsStr::from_bytes);
    parts.next().zip(parts.next())
}

/// sudo may put a terminal or pipes of its own in between. They belong to root, so the user's scripts could not open `/dev/stderr`.
fn give_streams_of_sudo(process: Pid, caller: Caller) {
    let identity = |path: &str| std::fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    for stream in 0..=2 {
        let ours = format!("/proc/self/fd/{stream}");
        if identity(&ours) != identity(&format!("/proc/{process}/fd/{stream}")) {
            let _ = chown(&ours, Some(caller.uid), None);
        }
    }
}

/// sudo closes all files but the standard streams. An argument may name another, as a shell's `<(…)` does.
fn inherit_named_files(process: Pid, arguments: &[u8]) -> io::Result<()> {
    let number_in = |argument: &OsStr| argument.to_str()?.rsplit_once("/fd/")?.1.parse::<i32>().ok();
    for number in strings(arguments).filter_map(number_in).filter(|number| *number > 2).collect::<BTreeSet<i32>>() {
        // The command opens it again by its name, so a path is enough.
        let Ok(file) = open(format!("/proc/{process}/fd/{number}").as_str(), OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        else {
            continue;
        };
        // Our own copy must not keep that number.
        let file = move_above(file, number)?;
        fcntl(&file, FcntlArg::F_DUPFD(number))?;
    }
    Ok(())
}

fn move_above(file: OwnedFd, number: i32) -> io::Result<OwnedFd> {
    Ok(fcntl_dupfd_cloexec(file, number + 1)?)
}

/// The waiting process cannot pass SIGKILL on. So this one ends in the same way when that is gone.
fn end_with_waiting_process() -> io::Result<()> {
    let Some(id) = std::env::var(WAITING).ok().and_then(|id| rustix::process::Pid::from_raw(id.parse().ok()?)) else {
        return Ok(());
    };
    let waiting = pidfd_open(id, PidfdFlags::empty())?;
    std::thread::spawn(move || {
        while poll(&mut [PollFd::new(waiting.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE) == Err(Errno::EINTR) {}
        kill(Pid::this(), Signal::SIGKILL)
    });
    Ok(())
}

/// What the new process takes from `/proc/PID/status` of the waiting one.
#[derive(Debug, PartialEq)]
struct Status {
    caller: Caller,
    groups: Vec<Gid>,
    umask: Mode,
}

impl Status {
    fn parse(text: &str) -> Option<Status> {
        let words = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)).map(str::split_whitespace);
        let first_id = |key: &str| words(key)?.next()?.parse().ok();
        Some(Status {
            caller: Caller { uid: first_id("Uid:")?, gid: first_id("Gid:")? },
            groups: words("Groups:")?.map(|id| id.parse().ok().map(Gid::from_raw)).collect::<Option<_>>()?,
            umask: Mode::from_bits(u32::from_str_radix(words("Umask:")?.next()?, 8).ok()?)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_status_of_a_process_has_its_user_groups_and_umask() {
        let text = "Name:\tUid: 0\nUmask:\t0027\nUid:\t1000\t1000\t1000\t1000\nGid:\t100\t100\t100\t100\nGroups:\t27 108 \n";
        let groups = [27, 108].map(Gid::from_raw).into();
        let expected = Status { caller: Caller { uid: 1000, gid: 100 }, groups, umask: Mode::from_bits_truncate(0o027) };
        assert_eq!(Status::parse(text), Some(expected));
        assert_eq!(Status::parse("Uid:\t1000\n"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(109), ..ProptestConfig::default() })]

        #[test]
        fn arguments_and_variables_arrive_unchanged(pairs in prop::collection::vec(("[A-Z_]{1,4}", "[^\0]{0,8}"), 0..5)) {
            let arguments: String = pairs.iter().map(|(_, value)| format!("{value}\0")).collect();
            prop_assert!(strings(arguments.as_bytes()).eq(pairs.iter().map(|(_, value)| OsStr::new(value))));
            let environment: String = pairs.iter().map(|(name, value)| format!("{name}={value}\0")).collect();
            let expected = pairs.iter().map(|(name, value)| (OsStr::new(name), OsStr::new(value)));
            prop_assert!(strings(environment.as_bytes()).filter_map(variable).eq(expected));
        }
    }
}
