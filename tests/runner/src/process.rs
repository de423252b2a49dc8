//! Starts other programs, and stops them if they hang, if the budget ends, or if the runner is interrupted or killed.

use crate::Result;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// The time that a program gets between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);
/// The exit code of `timeout` for a program that it has stopped.
const TIMED_OUT: i32 = 124;

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// From now on, SIGINT, SIGTERM and SIGHUP only stop the running test, so that the runner can record it and clean up.
pub(crate) fn catch_signals() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
        let mut signals = runtime.block_on(async { signal(kind) })?;
        runtime.spawn(async move {
            signals.recv().await;
            IS_INTERRUPTED.store(true, Ordering::Relaxed);
        });
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(())
}

pub(crate) fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

/// A command that ends with all its children after `limit`, or when the runner dies. Its arguments begin with the program.
pub(crate) fn bounded(limit: Duration) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "TERM", "timeout", &format!("--kill-after={}", GRACE.as_secs())]);
    // For `timeout`, 0 means no limit.
    command.arg(limit.as_secs().max(1).to_string()).stdin(Stdio::null());
    command
}

/// The trimmed standard output of a command that must succeed.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let line = std::iter::once(command.get_program()).chain(command.get_args()).collect::<Vec<_>>().join(" ".as_ref());
    let output = command.output().map_err(|error| format!("could not start {}: {error}", line.display()))?;
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(format!("{} ended with {}:\n{err}{out}", line.display(), output.status).into());
    }
    Ok(out.trim().to_owned())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Exited(i32),
    /// At the limit of [`bounded`].
    TimedOut,
    /// By a signal to the runner, or at the deadline.
    Interrupted,
}

/// Runs a [`bounded`] command. Its output goes to the file `log`, because a daemon that it starts would keep a pipe open.
pub(crate) fn supervise(command: &mut Command, log: &Path, deadline: Option<Instant>, is_shown: bool) -> Result<Ending> {
    let writer = File::options().create(true).append(true).open(log)?;
    let mut reader = File::open(log)?;
    reader.seek(io::SeekFrom::End(0))?;
    let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    let pid = Pid::from_raw(child.id().try_into()?);
    let mut is_stopping = false;
    // `timeout` ends this loop.
    loop {
        let status = child.try_wait()?;
        if is_shown {
            // The log is complete even if the terminal is gone.
            let _ = io::copy(&mut reader, &mut io::stdout());
        }
        if let Some(status) = status {
            if !status.success() {
                // `timeout` leads the process group, and does not wait for the program's children.
                let _ = killpg(pid, Signal::SIGKILL);
            }
            return Ok(match status.code() {
                Some(0) => Ending::Exited(0),
                _ if is_stopping || is_interrupted() => Ending::Interrupted,
                // `timeout` kills itself along with a program that ignores SIGTERM.
                Some(TIMED_OUT) | None => Ending::TimedOut,
                Some(code) => Ending::Exited(code),
            });
        }
        if !is_stopping && (is_interrupted() || deadline.is_some_and(|deadline| Instant::now() >= deadline)) {
            is_stopping = true;
            kill(pid, Signal::SIGTERM)?;
        }
        std::thread::sleep(POLL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    /// Returns how a script has ended, and its log.
    fn run(script: &str, limit: Duration, deadline: Option<Instant>) -> (Ending, String) {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let ending = supervise(bounded(limit).args(["sh", "-c", script]), log.path(), deadline, false).expect("it starts");
        (ending, std::fs::read_to_string(log.path()).expect("the log"))
    }

    #[test]
    fn the_log_has_both_outputs() {
        assert_eq!(run("echo out; echo err >&2; exit 4", LONG, None), (Ending::Exited(4), "out\nerr\n".into()));
    }

    #[test]
    fn a_hanging_program_is_stopped_at_its_limit_or_at_the_deadline() {
        assert_eq!(run("sleep 600", Duration::from_secs(1), None).0, Ending::TimedOut);
        assert_eq!(run("sleep 600", LONG, Some(Instant::now())).0, Ending::Interrupted);
    }
}
