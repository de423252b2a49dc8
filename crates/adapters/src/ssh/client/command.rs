//! Runs one command on an SSH channel: sends its input and collects its output up to a limit.
//! Errors tell whether the command may have started, because only a command that has not started may be sent again.

use super::link::Link;
use crate::ssh::{Cmd, Exit, Output, quote};
use bytes::Bytes;
use russh::client::Msg;
use russh::{Channel, ChannelMsg, ChannelReadHalf, ChannelWriteHalf};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// A command is aborted after this many bytes beyond `Cmd::limit` were dropped.
const MAX_DROPPED: usize = 64 << 20;

/// Why a command has no result. Each variant has the reason as text for the user.
#[derive(Debug)]
pub(super) enum RunError {
    /// The server did not receive the command. It is safe to send it again.
    NotSent(String),
    /// The command may have run.
    Lost(String),
}

/// An open channel. Closes the channel when it is dropped, unless the server has closed it already.
pub(super) struct OpenChannel {
    write: Option<ChannelWriteHalf<Msg>>,
    /// The connection and the permit must outlive the channel.
    held: Option<(Arc<Link>, Option<OwnedSemaphorePermit>)>,
    closed: bool,
}

impl OpenChannel {
    pub(crate) fn new(
        channel: Channel<Msg>,
        link: Arc<Link>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> (OpenChannel, ChannelReadHalf) {
        let (read, write) = channel.split();
        (OpenChannel { write: Some(write), held: Some((link, permit)), closed: false }, read)
    }

    /// Returns the writing half, which is missing only during `drop`.
    pub(crate) fn write(&self) -> Option<&ChannelWriteHalf<Msg>> {
        self.write.as_ref()
    }

    /// Call this when the server has closed the channel.
    pub(crate) fn mark_closed(&mut self) {
        self.closed = true;
    }

    pub(crate) fn end_reason(&self) -> String {
        self.held.as_ref().map_or_else(String::new, |(link, _)| link.end_reason())
    }
}

impl Drop for OpenChannel {
    fn drop(&mut self) {
        let Some(write) = self.write.take() else { return };
        if !self.closed
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let held = self.held.take();
            runtime.spawn(async move {
                let _ = write.close().await;
                drop(held);
            });
        }
    }
}

/// Runs the command to its end, and sends its input while it collects the output.
/// Dropping the future aborts it; the caller does that after the deadline.
/// `Ok` does not mean success: the exit is `Exit::Lost` if none arrived, as when too much output ends the command early.
pub(super) async fn run(
    channel: Channel<Msg>,
    link: Arc<Link>,
    permit: Option<OwnedSemaphorePermit>,
    cmd: Cmd,
) -> Result<Output, RunError> {
    let (mut open, mut read) = OpenChannel::new(channel, link, permit);
    let mut collected = Collected::new(cmd.limit);
    {
        let Some(write) = open.write() else { return Err(RunError::NotSent("no channel".to_owned())) };
        write.exec(true, with_timeout(&cmd)).await.map_err(|_| RunError::NotSent(open.end_reason()))?;
        let mut sending = pin!(send_stdin(write, cmd.stdin.map(Bytes::from)));
        let mut sent = false;
        while collected.end.is_none() {
            tokio::select! {
                () = &mut sending, if !sent => sent = true,
                message = read.wait() => collected.take(message),
            }
        }
    }
    match collected.end {
        Some(End::Closed) => open.mark_closed(),
        // Do not mark it as closed: dropping `open` closes the channel and stops the command.
        Some(End::Flood) | None => {}
        Some(End::Refused) => return Err(RunError::Lost("the SSH server refused to run the command".to_owned())),
        // The output and the exit status are complete; only the channel's close message is missing.
        Some(End::ConnectionLost) if collected.eof && collected.exit.is_some() => open.mark_closed(),
        Some(End::ConnectionLost) => {
            open.mark_closed();
            return Err(RunError::Lost(open.end_reason()));
        }
    }
    let exit = collected.exit.unwrap_or(Exit::Lost);
    Ok(Output { exit, stdout: collected.stdout, stderr: collected.stderr, truncated: collected.truncated })
}

/// Wraps the command in `timeout`, so that it also ends on the node. Closing the channel does not stop the process, and sshd does
/// not forward signals for root. Each hanging process would keep using CPU and one of the node's SSH sessions.
fn with_timeout(cmd: &Cmd) -> String {
    let seconds = cmd.deadline.as_secs().saturating_add(2);
    format!("exec timeout -k 5 {seconds} bash -c {}", quote(&cmd.line))
}

/// Sends standard input and closes it. Errors are ignored here, because reading from the channel returns their cause.
async fn send_stdin(write: &ChannelWriteHalf<Msg>, stdin: Option<Bytes>) {
    if let Some(bytes) = stdin
        && write.data_bytes(bytes).await.is_err()
    {
        return;
    }
    let _ = write.eof().await;
}

/// One of a command's two output streams.
enum Stream {
    Stdout,
    Stderr,
}

/// Why no further messages are read from a channel.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// The server closed the channel.
    Closed,
    /// The connection was lost.
    ConnectionLost,
    /// The server refused to run the command.
    Refused,
    /// More than `MAX_DROPPED` bytes were dropped.
    Flood,
}

/// Collects the output and exit status of a command. Output may arrive after the exit status and even after the end-of-file
/// message, so only the close message is the end.
struct Collected {
    limit: usize,
    stdout: Vec<u8>,
    stderr: Vec<u8>,
    truncated: bool,
    dropped: usize,
    eof: bool,
    exit: Option<Exit>,
    end: Option<End>,
}

impl Collected {
    fn new(limit: usize) -> Self {
        Self { limit, stdout: Vec::new(), stderr: Vec::new(), truncated: false, dropped: 0, eof: false, exit: None, end: None }
    }

    /// Records the next message of the channel. `None` means that the connection was lost.
    fn take(&mut self, message: Option<ChannelMsg>) {
        match message {
            None => self.end = Some(End::ConnectionLost),
            Some(ChannelMsg::Close) => self.end = Some(End::Closed),
            Some(ChannelMsg::Failure) => self.end = Some(End::Refused),
            Some(ChannelMsg::Eof) => self.eof = true,
            Some(ChannelMsg::ExitStatus { exit_status }) => {
                self.exit.get_or_insert(Exit::Code(exit_status));
            }
            Some(ChannelMsg::ExitSignal { .. }) => {
                self.exit.get_or_insert(Exit::Signal);
            }
            Some(ChannelMsg::Data { data }) => self.keep(&data, Stream::Stdout),
            Some(ChannelMsg::ExtendedData { data, ext: 1 }) => self.keep(&data, Stream::Stderr),
            Some(_) => {}
        }
    }

    /// Appends as much of `data` as the limit allows, and counts the rest as dropped.
    fn keep(&mut self, data: &[u8], stream: Stream) {
        let kept = match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        };
        let room = self.limit.saturating_sub(kept.len()).min(data.len());
        let (keep, rest) = data.split_at(room);
        kept.extend_from_slice(keep);
        if !rest.is_empty() {
            self.truncated = true;
            self.dropped = self.dropped.saturating_add(rest.len());
            if self.dropped > MAX_DROPPED {
                self.end = Some(End::Flood);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_beyond_the_limit_is_dropped_and_reported_as_truncated() {
        let mut collected = Collected::new(4);
        let data = |text: &'static str| Some(ChannelMsg::Data { data: Bytes::from_static(text.as_bytes()) });
        collected.take(data("abc"));
        collected.take(Some(ChannelMsg::ExtendedData { data: Bytes::from_static(b"xyz"), ext: 1 }));
        assert!(!collected.truncated);
        collected.take(data("def"));
        assert_eq!((&collected.stdout[..], &collected.stderr[..], collected.truncated), (&b"abcd"[..], &b"xyz"[..], true));
        collected.take(Some(ChannelMsg::Eof));
        collected.take(Some(ChannelMsg::ExitStatus { exit_status: 3 }));
        collected.take(Some(ChannelMsg::ExtendedData { data: Bytes::from_static(b"!"), ext: 1 }));
        assert_eq!((&collected.stderr[..], collected.exit, &collected.end), (&b"xyz!"[..], Some(Exit::Code(3)), &None));
        collected.take(Some(ChannelMsg::Close));
        assert_eq!(collected.end, Some(End::Closed));
    }

    proptest::proptest! {
        /// The result does not depend on how the server splits and interleaves the streams.
        #[test]
        fn any_sequence_of_messages_keeps_the_beginning_of_each_stream(
            limit in 0_usize..40,
            parts in proptest::collection::vec((0_u8..6, proptest::collection::vec(proptest::prelude::any::<u8>(), 0..12)), 0..30),
        ) {
            let mut collected = Collected::new(limit);
            let mut out = Vec::new();
            let mut err = Vec::new();
            let mut exit = None;
            for (kind, bytes) in parts {
                let status = bytes.len() as u32;
                let data = Bytes::from(bytes.clone());
                collected.take(Some(match kind {
                    0 | 1 => { out.extend(bytes); ChannelMsg::Data { data } }
                    2 => { err.extend(bytes); ChannelMsg::ExtendedData { data, ext: 1 } }
                    3 => ChannelMsg::ExtendedData { data, ext: 2 },
                    4 => { exit.get_or_insert(Exit::Code(status)); ChannelMsg::ExitStatus { exit_status: status } }
                    _ => ChannelMsg::Eof,
                }));
            }
            proptest::prop_assert_eq!(collected.truncated, out.len() > limit || err.len() > limit);
            out.truncate(limit);
            err.truncate(limit);
            proptest::prop_assert_eq!((collected.stdout, collected.stderr, collected.exit, collected.end), (out, err, exit, None));
        }
    }

    #[test]
    fn a_command_with_excessive_output_is_aborted() {
        let mut collected = Collected::new(10);
        let chunk = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..=64 {
            assert_eq!(collected.end, None);
            collected.take(Some(ChannelMsg::Data { data: chunk.clone() }));
        }
        assert_eq!((collected.end, collected.stdout.len()), (Some(End::Flood), 10));
    }
}
