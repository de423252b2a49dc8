//! Runs the user's commands on this computer. No error has the text of a command, which may hold a password.

use crate::interface::{ClientPipes, keep_end};
use crate::network::sandbox::Sandbox;
use ktcw_engine::cluster::isolation::Isolate as _;
use ktcw_fault::model::clock::human;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, ChildStderr, ChildStdout, Command};

/// Linux allows one argument 128 KiB, including its final zero.
const MAX_ARGUMENT_BYTES: usize = (128 << 10) - 1;

/// Where the commands of a drill run.
#[derive(Debug, Clone)]
pub struct Shell {
    /// The working directory. A relative path starts at that of this program.
    pub directory: PathBuf,
    /// Variables in addition to those of this program that concern no other cluster. A later entry overrides an earlier one.
    pub environment: Vec<(OsString, OsString)>,
    /// The sandbox in which commands run. Without one, they run in this program's own network.
    pub sandbox: Option<Arc<Sandbox>>,
}

/// A command that has failed.
#[derive(Debug)]
pub(crate) struct CommandError {
    pub failure: Failure,
    /// The last MiB of its errors, or else of its output. `failure` has only a few shortened lines, which is too little to decide on.
    pub printed: String,
}

impl From<Failure> for CommandError {
    fn from(failure: Failure) -> CommandError {
        CommandError { failure, printed: String::new() }
    }
}

/// A running command. Dropping it kills the command, and everything that it has started.
struct Process {
    child: Child,
    group: Option<Pid>,
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(group) = self.group {
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

impl Shell {
    /// A command that runs its arguments in this shell's directory, environment and network.
    ///
    /// # Errors
    /// The directory is relative, and the current one no longer exists.
    pub fn command(&self) -> std::io::Result<Command> {
        let directory = std::path::absolute(&self.directory)?;
        let mut command = self.sandbox.as_ref().map_or_else(|| Command::new("env"), |sandbox| sandbox.enter(&directory));
        command.arg("setpriv").current_dir(directory).isolate(&self.environment);
        // A loop in the command must end even if this process is killed.
        command.args(["--pdeathsig", "KILL", "--"]);
        Ok(command)
    }

    /// Starts a line in a process group of its own, with pipes for all three streams.
    fn spawn(&self, line: &str) -> Result<(Process, ChildStdout, ChildStderr), Failure> {
        let mut command = self.command().map_err(Failure::ours)?;
        command.args(["/bin/sh", "-ec"]).args(script_arguments(line)).process_group(0);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().map_err(Failure::ours)?;
        let (output, errors) = child.stdout.take().zip(child.stderr.take()).ok_or_else(|| Failure::ours("it has no pipes"))?;
        Ok((Process { group: child.id().map(|id| Pid::from_raw(id.cast_signed())), child }, output, errors))
    }

    /// Starts a client, which runs until its pipes are dropped.
    pub(crate) fn start(&self, line: &str) -> Result<ClientPipes, Failure> {
        let (mut process, output, errors) = self.spawn(line)?;
        let input = process.child.stdin.take().ok_or_else(|| Failure::ours("it has no pipes"))?;
        Ok(ClientPipes { input: Box::pin(input), output: Box::pin(output), errors: Box::pin(errors), process: Box::new(process) })
    }

    /// Runs a line with `sh -e`, and returns the last MiB of its standard output. `timeout` is in cluster time.
    ///
    /// # Errors
    /// `Blame::User`, with the last lines of output, if the command exits with a code other than 0, dies from a signal, or is killed at
    /// the timeout. `Blame::KtcwVm` if its process cannot be started or waited for.
    pub async fn run(&self, line: &str, timeout: Duration) -> Result<String, Failure> {
        self.try_run(line, timeout).await.map_err(|error| error.failure)
    }

    /// Like `run`, for a caller that examines what a failed command has printed.
    pub(crate) async fn try_run(&self, line: &str, timeout: Duration) -> Result<String, CommandError> {
        self.execute(line, String::new(), timeout, |_| false).await
    }

    /// Like `run`, but exit code 1 means that the command has found a failure of the application.
    ///
    /// # Errors
    /// `Blame::Application` for exit code 1. Otherwise as for [`run`](Self::run).
    pub async fn check(&self, line: &str, input: String, timeout: Duration) -> Result<String, Failure> {
        self.execute(line, input, timeout, |code| code == Some(1)).await.map_err(|error| error.failure)
    }

    /// Like `run`, for a command that works on the application. Only a program that the shell cannot start (126, 127) is the user's fault.
    pub(super) async fn run_step(&self, line: &str, timeout: Duration) -> Result<String, Failure> {
        self.execute(line, String::new(), timeout, |code| !matches!(code, Some(126 | 127))).await.map_err(|error| error.failure)
    }

    /// Runs a line to its end or to the timeout, with `input` on its standard input. Returns the last MiB of its standard output.
    ///
    /// If it fails, `blames_application` decides whether the application or the user is responsible. It gets the exit code, or
    /// `None` after a signal or the timeout.
    async fn execute(
        &self,
        line: &str,
        input: String,
        timeout: Duration,
        blames_application: fn(Option<i32>) -> bool,
    ) -> Result<String, CommandError> {
        let (mut process, stdout, stderr) = self.spawn(line)?;
        let mut stdin = process.child.stdin.take().ok_or_else(|| Failure::ours("it has no pipes"))?;
        // The command need not read its input.
        let feeding = async move { stdin.write_all(input.as_bytes()).await.is_ok() };
        let mut output = Vec::new();
        let mut errors = Vec::new();
        // Background processes must end with the command, because they would keep its pipes open.
        let status = async move {
            let status = process.child.wait().await;
            drop(process);
            status
        };
        let all = async { tokio::join!(status, feeding, keep_end(stdout, &mut output), keep_end(stderr, &mut errors)).0 };
        let (code, message) = match cluster_time::timeout(timeout, all).await {
            Ok(Ok(status)) if status.success() => return Ok(String::from_utf8_lossy(&output).into_owned()),
            Ok(Ok(status)) => (status.code(), status.to_string()),
            Ok(Err(error)) => return Err(Failure::ours(error).into()),
            Err(_) => (None, format!("it did not end within {}", human(timeout))),
        };
        let failure = if blames_application(code) { Failure::application(message) } else { Failure::user(message) };
        let printed = if errors.is_empty() { output } else { errors };
        Err(CommandError { failure: failure.with_output(&printed), printed: String::from_utf8_lossy(&printed).into_owned() })
    }
}

/// The arguments after `sh -c`. A line that is too long for one argument is passed in pieces, which the shell joins again.
fn script_arguments(line: &str) -> Vec<&str> {
    if line.len() <= MAX_ARGUMENT_BYTES {
        return vec![line];
    }
    let mut arguments = vec![r#"eval "set --; $(printf %s "$@")""#, "/bin/sh"];
    let mut rest = line;
    while !rest.is_empty() {
        let (piece, after) = rest.split_at(rest.floor_char_boundary(MAX_ARGUMENT_BYTES));
        arguments.push(piece);
        rest = after;
    }
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_judge::history::failure::Blame;

    #[tokio::test]
    async fn a_command_ends_at_its_first_error_and_takes_its_background_processes_along() {
        let shell = Shell { directory: "/".into(), environment: Vec::new(), sandbox: None };
        let minute = Duration::from_secs(60);
        assert_eq!(shell.run("sleep 600 & echo a", minute).await, Ok("a\n".to_owned()));
        let failure = shell.run("echo why >&2; false; true", minute).await.expect_err("it fails");
        assert_eq!((failure.to_string(), failure.with_its_output()), ("exit status: 1".into(), "exit status: 1\n    why".into()));
    }

    #[tokio::test]
    async fn a_check_blames_the_application_only_with_exit_code_1() {
        let shell = Shell { directory: "/".into(), environment: Vec::new(), sandbox: None };
        let blame =
            async |line, timeout| shell.check(line, "7\n".repeat(100_000), timeout).await.err().map(|failure| failure.blame);
        let minute = Duration::from_secs(60);
        assert_eq!(blame("test $(grep -c 7) = 100000", minute).await, None);
        assert_eq!(blame("false", minute).await, Some(Blame::Application));
        for crash in ["exit 2", "kill -KILL $$", "no-such-program"] {
            assert_eq!(blame(crash, minute).await, Some(Blame::User), "{crash}");
        }
        for (step, blame) in [("exit 2", Blame::Application), ("no-such-program", Blame::User)] {
            assert_eq!(shell.run_step(step, minute).await.expect_err(step).blame, blame);
        }
        assert_eq!(blame("sleep 600", Duration::from_millis(10)).await, Some(Blame::User));
    }

    #[tokio::test]
    async fn a_line_may_be_longer_than_one_argument() {
        let shell = Shell { directory: "/".into(), environment: Vec::new(), sandbox: None };
        let minute = Duration::from_secs(60);
        for text in ["ä $a".to_owned(), "ä $a".repeat(60_000)] {
            assert_eq!(shell.run(&format!("echo $# '{text}'"), minute).await, Ok(format!("0 {text}\n")));
            assert_eq!(shell.run(&format!(": '{text}'; false; true"), minute).await.map_err(|why| why.blame), Err(Blame::User));
        }
    }

    #[tokio::test]
    async fn a_command_does_not_use_the_kuberc_of_the_user() {
        let shell = Shell { directory: "/".into(), environment: Vec::new(), sandbox: None };
        assert_eq!(shell.run("echo $KUBERC", Duration::from_secs(60)).await, Ok("off\n".to_owned()));
    }
}
