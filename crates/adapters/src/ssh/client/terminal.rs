//! Runs an interactive shell or command on a node in the user's terminal. Always restores the terminal's settings.

use super::SshGuests;
use super::command::OpenChannel;
use super::stream::{StreamError, copy_streams, guest_error};
use crate::ssh::{Cmd, Exit, Guest, GuestError, quote};
use ktcw_model::spec::NodeName;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::{self, IsTerminal, Read as _, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as Pair;
use std::time::Duration;
use terminal_size::{Height, Width, terminal_size_of};
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// How long the node may take to look up the user's terminal type.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

impl SshGuests {
    /// Runs `command`, or a login shell, connected to this process's standard streams. If standard input and output are a
    /// terminal, the command gets a PTY of the same size.
    ///
    /// Installs handlers for SIGTERM, SIGHUP and SIGINT, which stay for the rest of the process's life. During this call these
    /// signals do not end the process; the call returns `Local` instead.
    ///
    /// # Errors
    /// `Connect` or `HostKey` if no session opens, `Lost` if it breaks, `OutputClosed` if the reader of the output has gone, and `Local`
    /// for a signal or a failure of the terminal. An exit code other than 0 is not an error.
    pub async fn interactive(&self, node: &NodeName, command: Option<&str>) -> Result<Exit, GuestError> {
        let line = command.unwrap_or("a login shell");
        let local = |error: io::Error| guest_error(node, line, StreamError::Local(error));
        let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
        let terminal_type = if is_terminal { Some(self.terminal_type(node).await) } else { None };
        let (mut open, mut read) = self.open_session(node).await?;
        start(&open, terminal_type.as_deref(), command).await.map_err(|error| guest_error(node, line, error))?;

        let mut signals = TerminationSignals::new().map_err(local)?;
        let (resized, resize) = mpsc::channel(1);
        let mut window_changes = signal(SignalKind::window_change()).map_err(local)?;
        let (stdin, _reader) = read_stdin().map_err(local)?;
        let _raw = if is_terminal { Some(RawMode::enter().map_err(local)?) } else { None };
        let stdout = async_writer(io::stdout()).map_err(local)?;
        let stderr = async_writer(io::stderr()).map_err(local)?;
        let session = copy_streams(&mut open, &mut read, stdin, stdout, stderr, resize);
        let mut session = std::pin::pin!(session);
        loop {
            tokio::select! {
                end = &mut session => return end.map_err(|error| guest_error(node, line, error)),
                Some(()) = window_changes.recv(), if is_terminal => {
                    let _ = resized.try_send(window_size());
                }
                name = signals.next() => return Err(local(io::Error::new(io::ErrorKind::Interrupted, format!("interrupted by {name}")))),
            }
        }
    }

    /// The user's `TERM` if the node knows it. Editors and pagers refuse an unknown one, and every modern terminal can act as an xterm.
    async fn terminal_type(&self, node: &NodeName) -> String {
        let own = std::env::var("TERM").unwrap_or_default();
        let lookup = self.run(node, Cmd::new(format!("tput -T {} longname", quote(&own)), LOOKUP_TIMEOUT)).await;
        if lookup.is_ok_and(|output| output.ok()) { own } else { "xterm-256color".to_owned() }
    }
}

/// Starts `command`, or a login shell, on the channel. With a `terminal_type`, it gets a PTY of the size of the user's terminal.
async fn start(open: &OpenChannel, terminal_type: Option<&str>, command: Option<&str>) -> Result<(), StreamError> {
    let lost = || StreamError::Lost(open.end_reason());
    let write = open.write().ok_or_else(lost)?;
    if let Some(terminal_type) = terminal_type {
        let (columns, rows) = window_size();
        write.request_pty(false, terminal_type, u32::from(columns), u32::from(rows), 0, 0, &[]).await.map_err(|_| lost())?;
    }
    let started = match command {
        Some(command) => write.exec(true, command).await,
        None => write.request_shell(true).await,
    };
    started.map_err(|_| lost())
}

/// An async writer for one of this process's standard streams.
fn async_writer(stream: impl AsFd) -> io::Result<tokio::fs::File> {
    Ok(tokio::fs::File::from_std(File::from(stream.as_fd().try_clone_to_owned()?)))
}

/// Returns the columns and rows of the terminal on standard output, or 80×24 if they are unknown.
fn window_size() -> (u16, u16) {
    terminal_size_of(io::stdout()).map_or((80, 24), |(Width(columns), Height(rows))| (columns, rows))
}

/// Signals that would otherwise end the process without restoring the terminal.
struct TerminationSignals([Signal; 3]);

impl TerminationSignals {
    fn new() -> io::Result<Self> {
        Ok(Self([signal(SignalKind::terminate())?, signal(SignalKind::hangup())?, signal(SignalKind::interrupt())?]))
    }

    async fn next(&mut self) -> &'static str {
        let [terminate, hangup, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = hangup.recv() => "SIGHUP",
            _ = interrupt.recv() => "SIGINT",
        }
    }
}

/// Sets the terminal to raw mode and restores its settings when dropped.
struct RawMode {
    terminal: OwnedFd,
    before: Termios,
}

impl RawMode {
    fn enter() -> io::Result<Self> {
        let terminal = io::stdin().as_fd().try_clone_to_owned()?;
        let before = tcgetattr(&terminal)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(&terminal, SetArg::TCSADRAIN, &raw)?;
        Ok(Self { terminal, before })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(&self.terminal, SetArg::TCSADRAIN, &self.before);
    }
}

/// An async reader for standard input, whose thread ends when the `InputGuard` is dropped. Tokio's own reader cannot be
/// cancelled: its thread would consume the next key typed, and keep the process from exiting until then.
fn read_stdin() -> io::Result<(UnixStream, InputGuard)> {
    let (ours, theirs) = Pair::pair()?;
    let (stop, stopped) = Pair::pair()?;
    let input = File::from(io::stdin().as_fd().try_clone_to_owned()?);
    ours.set_nonblocking(true)?;
    std::thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        // When this returns, `theirs` is closed, which also closes the input of the remote command.
        let _ = copy_until(input, theirs, &stopped);
    })?;
    Ok((UnixStream::from_std(ours)?, InputGuard { _stop: stop }))
}

/// Dropping this guard ends the thread that reads standard input.
struct InputGuard {
    _stop: Pair,
}

/// Copies until `from` ends, or until the other end of `stopped` is closed. It never reads after that.
fn copy_until(mut from: File, mut to: Pair, stopped: &Pair) -> io::Result<()> {
    let mut buffer = [0; 8 << 10];
    loop {
        let mut fds = [PollFd::new(from.as_fd(), PollFlags::POLLIN), PollFd::new(stopped.as_fd(), PollFlags::POLLIN)];
        match poll(&mut fds, PollTimeout::NONE) {
            Err(nix::errno::Errno::EINTR) => continue,
            other => other?,
        };
        let [input, stop] = fds.map(|fd| fd.any().unwrap_or(false));
        if stop {
            return Ok(());
        }
        if input {
            let read = from.read(&mut buffer)?;
            match buffer.get(..read) {
                None | Some([]) => return Ok(()),
                Some(bytes) => to.write_all(bytes)?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_input_thread_copies_bytes_and_ends_when_stopped() {
        let (mut keyboard, input) = Pair::pair().expect("pair");
        let (out, mut taken) = Pair::pair().expect("pair");
        let (stop, stopped) = Pair::pair().expect("pair");
        let thread = std::thread::spawn(move || copy_until(File::from(OwnedFd::from(input)), out, &stopped));
        keyboard.write_all(b"ls\n").expect("typed");
        let mut got = [0; 3];
        taken.read_exact(&mut got).expect("copied");
        assert_eq!(&got, b"ls\n");
        drop(stop);
        thread.join().expect("no panic").expect("no error");
        assert!(keyboard.write_all(b"x").is_err(), "the next key is not consumed");
        assert_eq!(taken.read(&mut got).expect("end of file"), 0);
    }
}
