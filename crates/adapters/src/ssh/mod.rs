//! Runs commands on nodes over SSH through the `Guest` trait, which `client` implements with pinned host keys.

pub mod client;
pub mod clock;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
mod put;
pub mod reseed;
pub mod systemd;

pub use client::{Tunnel, keys};
pub use put::{KEEP_EDITS, keep_edits, put};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use systemd::Units;

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The command exited by itself. Code 0 means success.
    Code(u32),
    /// A signal killed the command, so no exit status was sent.
    Signal,
    /// The channel was closed without an exit status.
    Lost,
}

/// The result of a command that has run, successfully or not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    /// How the command ended.
    pub exit: Exit,
    /// The start of its standard output, up to [`Cmd::limit`] bytes.
    pub stdout: Vec<u8>,
    /// The start of its error output, up to [`Cmd::limit`] bytes.
    pub stderr: Vec<u8>,
    /// Whether the output exceeded `Cmd::limit` and was cut off.
    pub truncated: bool,
}

impl Output {
    /// Whether the exit code is 0. The output may still be truncated.
    pub fn ok(&self) -> bool {
        self.exit == Exit::Code(0)
    }
    /// Standard output, untrimmed, with invalid UTF-8 replaced by U+FFFD.
    pub fn stdout_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
    /// Error output, untrimmed, with invalid UTF-8 replaced by U+FFFD.
    pub fn stderr_text(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }
}

/// Why a command or a tunnel on a node has failed.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum GuestError {
    /// The connection, the login or the opening of a session failed. The command has not started.
    #[error("{node}: no SSH connection to {addr}: {reason}")]
    Connect {
        /// The node that was not reached.
        node: NodeName,
        /// `IP:PORT`, or `?` if the cluster has no such node.
        addr: String,
        /// What failed, as text for the user.
        reason: String,
    },
    /// The server presented another key than the pinned one. The command has not started.
    #[error("{node}: the host key at {addr} is {seen} instead of {pinned}; another VM may have this address")]
    HostKey {
        /// The node that was expected at `addr`.
        node: NodeName,
        /// The server's `IP:PORT`.
        addr: String,
        /// The fingerprint (`SHA256:…`) of the key that the server presented.
        seen: String,
        /// The fingerprint of the expected key.
        pinned: String,
    },
    /// No result arrived in time. The command may have run, or may still be running.
    #[error("{node}: {command:?} timed out after {} s", .after.as_secs())]
    Deadline {
        /// Where the command was to run.
        node: NodeName,
        /// The command line, shortened if it is long.
        command: String,
        /// The deadline, in cluster time.
        after: Duration,
    },
    /// The connection or the session ended without a result. The command may have run.
    #[error("{node}: connection lost during {command:?}: {reason}")]
    Lost {
        /// Where the command was to run.
        node: NodeName,
        /// The command line, shortened if it is long.
        command: String,
        /// Why it ended, such as a keepalive timeout.
        reason: String,
    },
    /// The node is reachable, but could not connect to the tunnel's destination.
    #[error("{node}: the node could not connect to {to}: {reason}")]
    TunnelFailed {
        /// Where the tunnel starts.
        node: NodeName,
        /// `IP:PORT`, the path of a Unix socket, or `systemd`.
        to: String,
        /// The cause, such as `connection refused or no route`.
        reason: String,
    },
    /// A command run with `run_ok` did not exit with code 0.
    #[error("{node}: {command:?} failed ({exit:?}): {stderr}")]
    Failed {
        /// Where the command ran.
        node: NodeName,
        /// The command line, without its standard input.
        command: String,
        /// How the command ended, which is anything but code 0.
        exit: Exit,
        /// The last three lines of its error output, or of its standard output if there is none, joined into one.
        stderr: String,
    },
    /// Reading or writing on the local side failed: the terminal, a pipe or a file.
    #[error("{node}: local input or output error: {reason}")]
    Local {
        /// Where the command was to run.
        node: NodeName,
        /// The operating system's message, or the signal that interrupted the command.
        reason: String,
    },
    /// The local reader of the output has closed the pipe, as `head` does. Usually not a failure.
    #[error("{node}: the output pipe was closed")]
    OutputClosed {
        /// Where the command ran.
        node: NodeName,
    },
}

impl GuestError {
    /// The node that the failed call was for.
    pub fn node(&self) -> &NodeName {
        match self {
            GuestError::Connect { node, .. }
            | GuestError::HostKey { node, .. }
            | GuestError::Deadline { node, .. }
            | GuestError::Lost { node, .. }
            | GuestError::TunnelFailed { node, .. }
            | GuestError::Failed { node, .. }
            | GuestError::Local { node, .. }
            | GuestError::OutputClosed { node } => node,
        }
    }

    /// The message without the node's name, for callers that print it themselves.
    pub fn without_node_name(&self) -> String {
        let text = self.to_string();
        text.strip_prefix(&format!("{}: ", self.node())).map_or_else(|| text.clone(), str::to_owned)
    }
}

const DEFAULT_OUTPUT_LIMIT: usize = 4 << 20;

/// A shell command. The caller quotes its arguments with `quote`.
#[derive(Debug, Clone)]
pub struct Cmd {
    /// The line that the node's shell runs. It appears in error messages and in the process list, so secrets belong in `stdin`.
    pub line: String,
    /// The command's whole input, if it gets any.
    pub stdin: Option<Vec<u8>>,
    /// How long the call may take, including the time to connect, in cluster time.
    pub deadline: Duration,
    /// The maximum number of bytes kept of stdout and of stderr. The rest is dropped, and `Output::truncated` is set.
    pub limit: usize,
}

impl Cmd {
    /// A command with a deadline and a 4 MiB output limit.
    pub fn new(line: impl Into<String>, deadline: Duration) -> Self {
        Self { line: line.into(), stdin: None, deadline, limit: DEFAULT_OUTPUT_LIMIT }
    }
    /// A script for `bash -s`. It is sent on standard input, so that secrets do not appear in the node's process list.
    pub fn script(text: impl Into<Vec<u8>>, deadline: Duration) -> Self {
        Self { line: "bash -s".to_owned(), stdin: Some(text.into()), deadline, limit: DEFAULT_OUTPUT_LIMIT }
    }
}

/// Runs commands on the nodes of a cluster, with one connection per node.
pub trait Guest: Send + Sync {
    /// Runs a command. A command that fails is `Ok` with its exit code; `Err` means that the result is unknown.
    fn run<'a>(&'a self, node: &'a NodeName, cmd: Cmd) -> BoxFuture<'a, Result<Output, GuestError>>;
    /// Runs a command with the content of a file as its standard input. The file may be large.
    fn send_file<'a>(
        &'a self,
        node: &'a NodeName,
        line: &'a str,
        file: &'a Path,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Output, GuestError>> {
        async move {
            let stdin = std::fs::read(file).map_err(|error| unreadable(node, file, &error))?;
            self.run(node, Cmd { stdin: Some(stdin), ..Cmd::new(line, deadline) }).await
        }
        .boxed()
    }
    /// Opens a shell that evaluates each NUL-terminated script written to the tunnel. Several commands can run in it without a
    /// new process for each. The shell ends when the tunnel is dropped, but processes that it has started do not.
    fn shell<'a>(&'a self, node: &'a NodeName, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>>;
    /// Opens a TCP connection from the node to `to`. It shares the node's SSH connection with commands, so the caller must read
    /// without delay. Fails with `TunnelFailed` if the node could not connect.
    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>>;
    /// The state of these systemd units, and of all failed units. Does not start a process on the node.
    fn units<'a>(
        &'a self,
        node: &'a NodeName,
        wanted: &'a [String],
        within: Duration,
    ) -> BoxFuture<'a, Result<Units, GuestError>>;
    /// Closes the connection to the node. The next call opens a new one.
    fn forget<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, ()>;
}

fn unreadable(node: &NodeName, file: &Path, error: &std::io::Error) -> GuestError {
    GuestError::Local { node: node.clone(), reason: format!("{}: {error}", file.display()) }
}

/// Runs a command that must succeed.
///
/// # Errors
/// [`GuestError::Failed`], with the end of its output, unless it exits with code 0. After `Connect` or `HostKey` it has not started;
/// after `Deadline` or `Lost` it may have run.
pub async fn run_ok(guest: &dyn Guest, node: &NodeName, cmd: Cmd) -> Result<Output, GuestError> {
    let command = cmd.line.clone();
    succeeded(node, &command, guest.run(node, cmd).await?)
}

/// Returns the output of a command that has exited with code 0. `node` and `command` are for the error.
///
/// # Errors
/// [`GuestError::Failed`], with the end of the output, if it has ended in any other way.
pub fn succeeded(node: &NodeName, command: &str, output: Output) -> Result<Output, GuestError> {
    if output.ok() {
        return Ok(output);
    }
    let message = if output.stderr.is_empty() { output.stdout_text() } else { output.stderr_text() };
    Err(GuestError::Failed { node: node.clone(), command: command.to_owned(), exit: output.exit, stderr: last_lines(&message) })
}

/// The last three lines, shortened and joined into one for error messages.
fn last_lines(text: &str) -> String {
    let mut lines: Vec<String> = text.lines().rev().map(one_line).filter(|line| !line.is_empty()).take(3).collect();
    lines.reverse();
    lines.join(" / ")
}

/// Quotes one word for a POSIX shell.
pub fn quote(word: &str) -> String {
    let plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c));
    if plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_name_can_be_omitted_from_a_message() {
        let node = NodeName::controller(0);
        let addr = "192.168.77.11:22".to_owned();
        let reason = "no route to host".to_owned();
        let error = GuestError::Connect { node: node.clone(), addr, reason };
        assert_eq!(format!("{node}: {}", error.without_node_name()), error.to_string());
        let messages = [error, GuestError::OutputClosed { node }].map(|error| error.without_node_name());
        insta::assert_snapshot!(messages.join("\n"));
    }
}
