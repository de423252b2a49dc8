//! Runs shell scripts as root, on another host or on this computer. Scripts are arguments, so they must not contain secrets.

use crate::ssh::quote;
use ktcw_model::host::{HostError, OutageCause};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::HostName;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// How long a script may take. Most take a second or two. On this computer, the user may have to type a password.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The exit code of `ssh` for its own errors.
const SSH_FAILED: i32 = 255;
/// The exit code with which a script on this computer asks to be run again with sudo.
const NEEDS_ROOT: i32 = 77;
/// Every script begins with this line. An ordinary user's PATH may lack the `sbin` directories.
const PROLOGUE: &str = "set -euo pipefail; export LC_ALL=C PATH=$PATH:/usr/sbin:/sbin\n";

/// Where a script runs. It holds no connection: each script on another host starts its own `ssh`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shell {
    /// This computer. A script runs as the current user first, so that sudo is needed only if there is something to change.
    Local,
    /// Another host, with sudo if the login is not root.
    Remote {
        /// Its name in messages.
        host: HostName,
        /// The script that runs `ssh` with the host's login, pinned key and timeouts.
        wrapper: PathBuf,
        /// The host name or address that `ssh` connects to.
        destination: String,
    },
}

impl Shell {
    /// The name in messages, such as `nuc1` or `this computer`.
    pub fn name(&self) -> &str {
        match self {
            Shell::Local => "this computer",
            Shell::Remote { host, .. } => host.as_str(),
        }
    }

    /// Returns the error for an action that has failed here. `action` completes "could not …".
    pub(super) fn error(&self, action: &'static str, reason: impl ToString) -> HostError {
        HostError::Script { place: self.name().to_owned(), action, reason: reason.to_string() }
    }

    /// Returns the command that runs a bash script. The script ends at the first error.
    pub fn command(&self, script: &str) -> Command {
        let script = format!("{PROLOGUE}{script}");
        if *self == Shell::Local {
            let mut command = Command::new("bash");
            command.args(["-c", &script]);
            return command;
        }
        let as_root = r#"if [ "$(id -u)" = 0 ]; then exec bash -c "$1"; else exec sudo -n bash -c "$1"; fi"#;
        self.as_login_user(&format!("sh -c {} sh {}", quote(as_root), quote(&script)))
    }

    /// Returns the command that runs a line of shell without becoming root.
    fn as_login_user(&self, line: &str) -> Command {
        match self {
            Shell::Local => {
                let mut command = Command::new("sh");
                command.args(["-c", line]);
                command
            }
            Shell::Remote { wrapper, destination, .. } => {
                let mut command = Command::new(wrapper);
                // In its own process group, Ctrl-C in the terminal does not end a script halfway.
                command.args(["--", destination, line]).process_group(0);
                command
            }
        }
    }

    /// The address at which this computer's SSH connections arrive on the host. It is empty if the host does not set `SSH_CONNECTION`.
    ///
    /// # Errors
    /// [`HostError::HostUnreachable`] if the connection or the login fails, [`HostError::Script`] if `ssh` cannot start or hangs.
    pub fn server_address(&self) -> Result<String, HostError> {
        let output = run_with_timeout(&mut self.as_login_user("echo $SSH_CONNECTION"), &[], TIMEOUT);
        let text = self.check("log in", output)?;
        Ok(String::from_utf8_lossy(&text).split_whitespace().nth_back(1).unwrap_or_default().to_owned())
    }

    /// Runs a script and returns its output. `action` completes "could not …".
    ///
    /// # Errors
    /// [`HostError::HostUnreachable`] if SSH fails. [`HostError::Script`] if the script cannot start, gets no root privileges, exits with
    /// an error, or takes more than 120 s of real time. In both cases a part of the script may have run.
    pub fn run(&self, action: &'static str, script: &str) -> Result<String, HostError> {
        self.transfer(action, script, &[]).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Like `run`, with binary input and output.
    pub fn transfer(&self, action: &'static str, script: &str, input: &[u8]) -> Result<Vec<u8>, HostError> {
        let mut output = run_with_timeout(&mut self.command(script), input, TIMEOUT);
        if *self == Shell::Local && output.as_ref().is_ok_and(|output| output.status.code() == Some(NEEDS_ROOT)) {
            let mut sudo = ktcw_host::sudo::command(action);
            output = run_with_timeout(sudo.args(["bash", "-c", &format!("{PROLOGUE}{script}")]), input, TIMEOUT)
                .map_err(|error| io::Error::new(error.kind(), format!("this needs root; sudo: {error}")));
        }
        self.check(action, output)
    }

    /// Returns the standard output of a script that has succeeded. Tells a failure of `ssh` from a failure of the script.
    fn check(&self, action: &'static str, output: io::Result<Output>) -> Result<Vec<u8>, HostError> {
        let output = output.map_err(|error| self.error(action, error))?;
        let message = String::from_utf8_lossy(&output.stderr);
        match (self, output.status.code()) {
            (_, Some(0)) => Ok(output.stdout),
            (Shell::Remote { host, .. }, Some(SSH_FAILED)) => Err(OutageCause::classify(host, &message)),
            _ if message.trim().is_empty() => Err(self.error(action, output.status)),
            _ => Err(self.error(action, one_line(message.trim()))),
        }
    }
}

/// Runs a program to its end, and ends it after `timeout`.
pub(super) fn run_with_timeout(command: &mut Command, input: &[u8], timeout: Duration) -> io::Result<Output> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let pid = child.id();
    let stdin = child.stdin.take();
    let input = input.to_vec();
    // A program that does not read its input reports that through its exit code.
    std::thread::spawn(move || stdin.map(|mut stdin| stdin.write_all(&input)));
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    receiver.recv_timeout(timeout).unwrap_or_else(|_| {
        let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM);
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("no result after {} s", timeout.as_secs())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_gets_its_input_and_ends_at_the_first_error() {
        assert_eq!(Shell::Local.transfer("copy", "cat", b"\0\xff").expect("copied"), b"\0\xff");
        let failed = Shell::Local.run("test", "echo broken >&2; false; echo too far");
        assert!(matches!(&failed, Err(HostError::Script { reason, .. }) if reason == "broken"), "{failed:?}");
    }

    #[test]
    fn a_program_that_takes_too_long_is_ended() {
        let late = run_with_timeout(Command::new("sleep").arg("60"), &[], Duration::from_millis(50));
        assert_eq!(late.expect_err("too slow").kind(), io::ErrorKind::TimedOut);
    }
}
