//! Streams a command's output while it runs, and tunnels TCP connections through a node.
//! The public methods use a separate connection for each stream, so that a slow reader does not delay others.

use super::command::OpenChannel;
use super::link::Link;
use super::{SshGuests, shorten};
use crate::ssh::{Exit, GuestError};
use bytes::BytesMut;
use futures::FutureExt;
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::{Instant, timeout};
use ktcw_model::spec::NodeName;
use russh::client::Msg;
use russh::{Channel, ChannelMsg, ChannelReadHalf, ChannelWriteHalf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

/// How long opening a channel on a new connection may take.
const CHANNEL_TIMEOUT: Duration = Duration::from_secs(15);

/// How long data written to a tunnel is still sent after the tunnel was dropped.
const LINGER: Duration = Duration::from_secs(5);

impl SshGuests {
    /// Runs a command without a timeout, connected to these streams. `stdout` and `stderr` are shut down at the end of the
    /// output. Dropping the future closes the command's channel.
    ///
    /// # Errors
    /// `Connect`, `HostKey`; `Lost` if the connection ended before the command; `OutputClosed` if the reader of `stdout` or
    /// `stderr` has closed its end; `Local` for other errors of the local streams.
    pub async fn exec_stream(
        &self,
        node: &NodeName,
        line: &str,
        stdin: impl AsyncRead + Send,
        stdout: impl AsyncWrite + Send,
        stderr: impl AsyncWrite + Send,
    ) -> Result<Exit, GuestError> {
        let (mut open, mut read) = self.open_session(node).await?;
        let failed = |error| guest_error(node, line, error);
        if let Some(write) = open.write() {
            write.exec(true, line).await.map_err(|_| failed(StreamError::Lost(open.end_reason())))?;
        }
        let (_, no_resize) = mpsc::channel(1);
        copy_streams(&mut open, &mut read, stdin, stdout, stderr, no_resize).await.map_err(failed)
    }

    /// Opens a TCP connection from the node to `host:port` (SSH `direct-tcpip`).
    ///
    /// # Errors
    /// `Connect`, also if the node could not connect to that address.
    pub async fn direct_tcpip(&self, node: &NodeName, host: &str, port: u16) -> Result<Tunnel, GuestError> {
        let endpoint = &self.connection(node)?.endpoint;
        let link = Arc::new(endpoint.connect(endpoint.timeouts.connect).await?);
        let reason = match timeout(CHANNEL_TIMEOUT, link.tcpip(host, port)).await {
            Ok(Ok(channel)) => return Ok(tunnel_over(channel, link, None)),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {} s", CHANNEL_TIMEOUT.as_secs()),
        };
        Err(GuestError::Connect { node: node.clone(), addr: format!("{host}:{port} from {node}"), reason })
    }

    /// Opens a session channel on a new connection.
    pub(super) async fn open_session(&self, node: &NodeName) -> Result<(OpenChannel, ChannelReadHalf), GuestError> {
        let endpoint = &self.connection(node)?.endpoint;
        let link = Arc::new(endpoint.connect(endpoint.timeouts.connect).await?);
        match timeout(CHANNEL_TIMEOUT, link.session()).await {
            Ok(Ok(channel)) => Ok(OpenChannel::new(channel, link, None)),
            Ok(Err(error)) => Err(endpoint.unreachable(format!("could not open a session: {error}"))),
            Err(_) => Err(endpoint.unreachable(format!("no session within {} s", CHANNEL_TIMEOUT.as_secs()))),
        }
    }
}

/// Why a stream ended without an exit status.
pub(super) enum StreamError {
    /// The connection ended, for this reason.
    Lost(String),
    /// The server refused to run the command.
    Refused,
    /// A stream on this computer failed.
    Local(std::io::Error),
}

pub(super) fn guest_error(node: &NodeName, line: &str, error: StreamError) -> GuestError {
    let lost = |reason| GuestError::Lost { node: node.clone(), command: shorten(line), reason };
    match error {
        StreamError::Lost(reason) => lost(reason),
        StreamError::Refused => lost("the SSH server refused to run the command".to_owned()),
        StreamError::Local(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            GuestError::OutputClosed { node: node.clone() }
        }
        StreamError::Local(error) => GuestError::Local { node: node.clone(), reason: error.to_string() },
    }
}

/// Copies data in both directions until the server closes the channel. `resize` receives new window sizes (columns, rows).
pub(super) async fn copy_streams(
    open: &mut OpenChannel,
    read: &mut ChannelReadHalf,
    stdin: impl AsyncRead + Send,
    stdout: impl AsyncWrite + Send,
    stderr: impl AsyncWrite + Send,
    mut resize: mpsc::Receiver<(u16, u16)>,
) -> Result<Exit, StreamError> {
    let end = {
        let Some(write) = open.write() else { return Err(StreamError::Refused) };
        // Separate futures, so that input is still sent while the reader of the output is blocked.
        let mut sending = pin!(send_stdin(write, stdin));
        let mut reading = pin!(copy_output(read, stdout, stderr));
        let mut sent = false;
        loop {
            tokio::select! {
                result = &mut sending, if !sent => {
                    sent = true;
                    result.map_err(StreamError::Local)?;
                }
                Some((columns, rows)) = resize.recv() => {
                    let _ = write.window_change(u32::from(columns), u32::from(rows), 0, 0).await;
                }
                end = &mut reading => break end?,
            }
        }
    };
    open.mark_closed();
    match end {
        ReadEnd::Closed(exit) => Ok(exit.unwrap_or(Exit::Lost)),
        ReadEnd::ConnectionLost => Err(StreamError::Lost(open.end_reason())),
    }
}

/// How the output of a channel ended.
enum ReadEnd {
    /// The output is complete. The server may not have sent an exit status.
    Closed(Option<Exit>),
    ConnectionLost,
}

/// Writes the command's output to `stdout` and `stderr` until the server closes the channel. If the connection ends after both the
/// end of the output and the exit status, nothing is missing, so that counts as closed too.
async fn copy_output(
    read: &mut ChannelReadHalf,
    stdout: impl AsyncWrite + Send,
    stderr: impl AsyncWrite + Send,
) -> Result<ReadEnd, StreamError> {
    let mut stdout = pin!(stdout);
    let mut stderr = pin!(stderr);
    let mut exit = None;
    let mut eof = false;
    let end = loop {
        match read.wait().await {
            Some(ChannelMsg::Data { data }) => write_all(&mut stdout, &data).await?,
            Some(ChannelMsg::ExtendedData { data, ext: 1 }) => write_all(&mut stderr, &data).await?,
            Some(ChannelMsg::ExitStatus { exit_status }) => {
                exit.get_or_insert(Exit::Code(exit_status));
            }
            Some(ChannelMsg::ExitSignal { .. }) => {
                exit.get_or_insert(Exit::Signal);
            }
            Some(ChannelMsg::Eof) => {
                eof = true;
                let _ = stdout.shutdown().await;
            }
            Some(ChannelMsg::Failure) => return Err(StreamError::Refused),
            Some(ChannelMsg::Close) => break ReadEnd::Closed(exit),
            Some(_) => {}
            None if eof && exit.is_some() => break ReadEnd::Closed(exit),
            None => break ReadEnd::ConnectionLost,
        }
    };
    let _ = stdout.shutdown().await;
    let _ = stderr.shutdown().await;
    Ok(end)
}

async fn write_all(to: &mut Pin<&mut (impl AsyncWrite + Send)>, data: &[u8]) -> Result<(), StreamError> {
    to.write_all(data).await.map_err(StreamError::Local)?;
    to.flush().await.map_err(StreamError::Local)
}

/// Sends standard input and closes it. Errors of the channel are ignored here, because reading from it returns their cause.
async fn send_stdin(write: &ChannelWriteHalf<Msg>, stdin: impl AsyncRead + Send) -> std::io::Result<()> {
    let mut stdin = pin!(stdin);
    let mut buffer = BytesMut::with_capacity(32 << 10);
    loop {
        buffer.reserve(32 << 10);
        if stdin.read_buf(&mut buffer).await? == 0 {
            let _ = write.eof().await;
            return Ok(());
        }
        if write.data_bytes(buffer.split().freeze()).await.is_err() {
            return Ok(());
        }
    }
}

/// A byte stream to a TCP port, a Unix socket or a command on a node. Supports half-closing. After it was dropped, data that was
/// already written is still sent, for a few seconds at most.
pub struct Tunnel {
    io: DuplexStream,
    /// The pump starts with the first read or write, so that `splice` can do without it.
    pump: Option<Box<Pump>>,
    /// Dropping this sender tells the pump that the tunnel was dropped and not only half-closed.
    _dropped: oneshot::Sender<()>,
}

/// Copies between a channel and the other end of a tunnel's `io`.
struct Pump {
    open: OpenChannel,
    read: ChannelReadHalf,
    local: DuplexStream,
    dropped: oneshot::Receiver<()>,
}

/// Wraps a connected channel in a `Tunnel`.
pub(super) fn tunnel_over(channel: Channel<Msg>, link: Arc<Link>, permit: Option<OwnedSemaphorePermit>) -> Tunnel {
    let (open, read) = OpenChannel::new(channel, link, permit);
    let (ours, theirs) = tokio::io::duplex(64 << 10);
    let (on_drop, dropped) = oneshot::channel();
    Tunnel { io: ours, pump: Some(Box::new(Pump { open, read, local: theirs, dropped })), _dropped: on_drop }
}

impl Tunnel {
    /// A tunnel to a local stream, for fake nodes.
    pub fn of(io: DuplexStream) -> Tunnel {
        Tunnel { io, pump: None, _dropped: oneshot::channel().0 }
    }

    /// Copies in both directions until the connection ends, for whatever reason. For an unused tunnel, this needs one task and one
    /// buffer less than `copy_bidirectional`, which counts when each message is small.
    pub async fn splice(mut self, mut socket: impl AsyncRead + AsyncWrite + Send + Unpin) {
        let Some(mut pump) = self.pump.take() else { return drop(tokio::io::copy_bidirectional(&mut self, &mut socket).await) };
        let (reader, writer) = tokio::io::split(socket);
        let (_, no_resize) = mpsc::channel(1);
        let _ = copy_streams(&mut pump.open, &mut pump.read, reader, writer, tokio::io::sink(), no_resize).await;
    }

    /// Starts the pump unless it is running, and returns our end of the stream.
    fn started(&mut self) -> Pin<&mut DuplexStream> {
        if let Some(pump) = self.pump.take() {
            tokio::spawn(run_pump(*pump));
        }
        Pin::new(&mut self.io)
    }
}

impl std::fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tunnel").finish_non_exhaustive()
    }
}

/// Copies until the channel closes, or until `LINGER` after the tunnel was dropped.
async fn run_pump(Pump { mut open, mut read, local, dropped }: Pump) {
    let (reader, writer) = tokio::io::split(local);
    let (_, no_resize) = mpsc::channel(1);
    let copying = copy_streams(&mut open, &mut read, reader, writer, tokio::io::sink(), no_resize).fuse();
    let mut copying = pin!(copying);
    tokio::select! {
        _ = &mut copying => return,
        _ = dropped => {}
    }
    let _ = cluster_time::timeout_at(Instant::now() + LINGER, copying).await;
}

impl AsyncRead for Tunnel {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        self.started().poll_read(cx, buf)
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        self.started().poll_write(cx, buf)
    }
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.started().poll_flush(cx)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.started().poll_shutdown(cx)
    }
}
