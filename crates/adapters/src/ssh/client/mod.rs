//! `Guest` over SSH, with additional methods for streams, terminals and tunnels. Only this module uses the `russh` crate.
//! Never runs a command twice: if the connection is lost after a command may have started, the result is `GuestError::Lost`.

mod command;
pub mod keys;
mod link;
mod stream;
mod terminal;
#[cfg(test)]
mod tests;

pub use link::ConnectionTimeouts;
pub use stream::Tunnel;

use super::systemd::{self, Units};
use super::{Cmd, Guest, GuestError, Output};
use command::RunError;
use futures::FutureExt;
use futures::future::BoxFuture;
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::{Instant, timeout_at};
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use link::{Link, SshEndpoint};
use russh::Channel;
use russh::client::Msg;
use russh::keys::{PrivateKey, PublicKey};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// Maximum number of concurrent commands per node. sshd on the nodes allows 64 (`MaxSessions`).
const CHANNELS: usize = 16;

/// The loop behind `Guest::shell`. It runs in the shell that sshd starts for every command, so no further process is needed.
const SHELL: &str = "while IFS= read -r -d '' part; do eval \"$part\"; done";

/// A node's address and host key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SshTarget {
    /// The name by which calls select this target.
    pub node: NodeName,
    /// Where its sshd listens.
    pub addr: SocketAddr,
    /// One line of OpenSSH public key text, as in `ssh_host_ed25519_key.pub`.
    pub host_key: String,
}

/// An SSH key could not be parsed or created.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum KeyError {
    /// The text is not a key in OpenSSH format.
    #[error("{key} is invalid: {reason}")]
    Unreadable {
        /// Which key, such as `the SSH host key of worker-0`. Never the key itself.
        key: String,
        /// The parser's message.
        reason: String,
    },
    /// A new key could not be created or encoded.
    #[error("could not generate an SSH key: {reason}")]
    Generate {
        /// The SSH library's message.
        reason: String,
    },
}

/// SSH connections to the nodes of a cluster. All commands of a node share one connection, which is opened on first use and
/// reopened when it is lost. Interactive streams, terminals and tunnels get separate connections, because a slow reader (a pager,
/// a paused terminal) blocks everything else on its connection.
pub struct SshGuests {
    slots: BTreeMap<NodeName, Slot>,
}

struct Slot {
    endpoint: SshEndpoint,
    permits: Arc<Semaphore>,
    current: Mutex<Current>,
}

#[derive(Default)]
struct Current {
    link: Option<Arc<Link>>,
    /// The last failed attempt to connect. Callers that were waiting for it get the same error.
    failed: Option<(Instant, GuestError)>,
}

impl SshGuests {
    /// Parses the keys. Does not connect yet. `client_key` is a private key in OpenSSH format.
    ///
    /// # Errors
    /// [`KeyError::Unreadable`] if `client_key` or a host key is not in OpenSSH format.
    pub fn new(targets: Vec<SshTarget>, user: &str, client_key: &Secret) -> Result<Self, KeyError> {
        Self::with_timeouts(targets, user, client_key, ConnectionTimeouts::default())
    }

    /// Like [`SshGuests::new`], with another connect timeout and other keepalives.
    ///
    /// # Errors
    /// [`KeyError::Unreadable`] if `client_key` or a host key is not in OpenSSH format.
    pub fn with_timeouts(
        targets: Vec<SshTarget>,
        user: &str,
        client_key: &Secret,
        timeouts: ConnectionTimeouts,
    ) -> Result<Self, KeyError> {
        let unreadable =
            |key: String| move |error: russh::keys::ssh_key::Error| KeyError::Unreadable { key, reason: error.to_string() };
        let client_key = PrivateKey::from_openssh(client_key.expose()).map_err(unreadable("our SSH client key".to_owned()))?;
        let client_key = Arc::new(client_key);
        let mut slots = BTreeMap::new();
        for SshTarget { node, addr, host_key } in targets {
            let host_key = PublicKey::from_openssh(&host_key).map_err(unreadable(format!("the SSH host key of {node}")))?;
            let client_key = Arc::clone(&client_key);
            let endpoint = SshEndpoint { node: node.clone(), addr, host_key, user: user.to_owned(), client_key, timeouts };
            let slot = Slot { endpoint, permits: Arc::new(Semaphore::new(CHANNELS)), current: Mutex::new(Current::default()) };
            slots.insert(node, slot);
        }
        Ok(Self { slots })
    }

    fn slot(&self, node: &NodeName) -> Result<&Slot, GuestError> {
        self.slots.get(node).ok_or_else(|| GuestError::Connect {
            node: node.clone(),
            addr: "?".to_owned(),
            reason: "the cluster has no such node".to_owned(),
        })
    }
}

impl Slot {
    /// Returns the node's connection, and opens one if necessary. Callers that wait for an ongoing attempt share its result.
    async fn link(&self, end: Instant) -> Result<Arc<Link>, GuestError> {
        let started = Instant::now();
        let Ok(mut current) = timeout_at(end, self.current.lock()).await else {
            return Err(self.endpoint.unreachable("timed out while another attempt was connecting"));
        };
        if let Some(link) = current.link.as_ref().filter(|link| !link.is_closed()) {
            return Ok(Arc::clone(link));
        }
        current.link = None;
        if let Some((_, error)) = current.failed.as_ref().filter(|(at, _)| *at >= started) {
            return Err(error.clone());
        }
        let within = end.saturating_duration_since(Instant::now());
        match self.endpoint.connect(within).await {
            Ok(link) => {
                let link = Arc::new(link);
                *current = Current { link: Some(Arc::clone(&link)), failed: None };
                Ok(link)
            }
            Err(error) => {
                // Do not share the error of an attempt that only failed because of its caller's short deadline.
                let conclusive = within >= self.endpoint.timeouts.connect || !matches!(error, GuestError::Connect { .. });
                current.failed = conclusive.then(|| (Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    /// Stops using this connection for new commands. Commands that are running on it continue.
    async fn discard(&self, link: &Arc<Link>) {
        let mut current = self.current.lock().await;
        if current.link.as_ref().is_some_and(|now| Arc::ptr_eq(now, link)) {
            current.link = None;
        }
    }

    async fn run(&self, cmd: Cmd) -> Result<Output, GuestError> {
        let end = Instant::now() + cmd.deadline;
        let node = self.endpoint.node.clone();
        let (command, after) = (shorten(&cmd.line), cmd.deadline);
        let timed_out = || GuestError::Deadline { node: node.clone(), command: command.clone(), after };
        let lost = |reason| GuestError::Lost { node: node.clone(), command: command.clone(), reason };
        let permit = match timeout_at(end, Arc::clone(&self.permits).acquire_owned()).await {
            Ok(Ok(permit)) => permit,
            Ok(Err(_)) => return Err(self.endpoint.unreachable("shut down")),
            Err(_) => return Err(timed_out()),
        };
        match timeout_at(end, self.attempt(&cmd, end, permit)).await {
            Ok(Ok(Ok(output))) => Ok(output),
            Ok(Ok(Err(RunError::Lost(reason) | RunError::NotSent(reason)))) => Err(lost(reason)),
            Ok(Err(connect)) => Err(connect),
            Err(_) => Err(timed_out()),
        }
    }

    /// Opens a channel on the current connection, and retries once on a new one if that fails. `None`: timed out.
    async fn open<T, F>(&self, within: Duration, open: impl Fn(Arc<Link>) -> F) -> Result<Option<(T, Arc<Link>)>, GuestError>
    where
        F: Future<Output = Result<T, russh::Error>>,
    {
        let end = Instant::now() + within;
        let mut again = true;
        loop {
            let link = self.link(end).await?;
            let error = match timeout_at(end, open(Arc::clone(&link))).await {
                Ok(Ok(opened)) => return Ok(Some((opened, link))),
                Ok(Err(error)) => error,
                Err(_) => return Ok(None),
            };
            self.discard(&link).await;
            if !again {
                return Err(self.endpoint.unreachable(error.to_string()));
            }
            again = false;
        }
    }

    /// Opens a channel that the node connects to a port or a Unix socket.
    async fn open_tunnel<F>(&self, to: &str, within: Duration, channel: impl Fn(Arc<Link>) -> F) -> Result<Tunnel, GuestError>
    where
        F: Future<Output = Result<Channel<Msg>, russh::Error>>,
    {
        let failed = |reason: String| GuestError::TunnelFailed { node: self.endpoint.node.clone(), to: to.to_owned(), reason };
        let open = |link: Arc<Link>| {
            let channel = channel(link);
            async move {
                match channel.await {
                    // The node could not connect to the destination. Retrying with another SSH connection would not help.
                    Err(russh::Error::ChannelOpenFailure(_)) => Ok(None),
                    other => other.map(Some),
                }
            }
        };
        match self.open(within, open).await? {
            Some((Some(channel), link)) => Ok(stream::tunnel_over(channel, link, None)),
            Some((None, _)) => Err(failed("connection refused or no route".to_owned())),
            None => Err(failed(format!("no answer within {:.0} s", within.as_secs_f32()))),
        }
    }

    async fn tunnel(&self, to: SocketAddr, within: Duration) -> Result<Tunnel, GuestError> {
        let (host, port) = (&to.ip().to_string(), to.port());
        self.open_tunnel(&to.to_string(), within, |link| async move { link.tcpip(host, port).await }).await
    }

    async fn units(&self, wanted: &[String], within: Duration) -> Result<Units, GuestError> {
        let no_answer =
            |reason: String| GuestError::TunnelFailed { node: self.endpoint.node.clone(), to: "systemd".to_owned(), reason };
        let query = async {
            let bus = self.open_tunnel(systemd::BUS, within, |link| async move { link.unix_socket(systemd::BUS).await }).await?;
            systemd::units(bus, wanted).await.map_err(|error| no_answer(error.to_string()))
        };
        let timed_out = |_| no_answer(format!("no answer within {:.0} s", within.as_secs_f32()));
        cluster_time::timeout(within, query).await.map_err(timed_out)?
    }

    async fn shell(&self, within: Duration) -> Result<Tunnel, GuestError> {
        let permit = cluster_time::timeout(within, Arc::clone(&self.permits).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return Err(self.endpoint.unreachable("all SSH sessions of the node are in use")) };
        let open = |link: Arc<Link>| async move {
            let channel = link.session().await?;
            channel.exec(true, SHELL).await.map(|()| channel)
        };
        match self.open(within, open).await? {
            Some((channel, link)) => Ok(stream::tunnel_over(channel, link, Some(permit))),
            None => Err(self.endpoint.unreachable(format!("no session within {:.0} s", within.as_secs_f32()))),
        }
    }

    /// Runs the command on the current connection. If that fails before the command was sent, retries once on a new one.
    async fn attempt(
        &self,
        cmd: &Cmd,
        end: Instant,
        permit: OwnedSemaphorePermit,
    ) -> Result<Result<Output, RunError>, GuestError> {
        let mut permit = Some(permit);
        let mut again = true;
        loop {
            let link = self.link(end).await?;
            let reason = match link.session().await {
                Ok(channel) => match command::run(channel, Arc::clone(&link), permit.take(), cmd.clone()).await {
                    Err(RunError::NotSent(reason)) => reason,
                    other => return Ok(other),
                },
                // An error on a live connection: the server may refuse a session if hanging processes occupy all of them.
                Err(error) if link.is_closed() => format!("{} ({error})", link.end_reason()),
                Err(error) => error.to_string(),
            };
            self.discard(&link).await;
            if !again {
                return Ok(Err(RunError::NotSent(reason)));
            }
            again = false;
        }
    }
}

/// Shortens a command for error messages.
fn shorten(line: &str) -> String {
    let mut short: String = line.chars().take(160).collect();
    if short.len() < line.len() {
        short.push('…');
    }
    short
}

impl Guest for SshGuests {
    fn run<'a>(&'a self, node: &'a NodeName, cmd: Cmd) -> BoxFuture<'a, Result<Output, GuestError>> {
        async move { self.slot(node)?.run(cmd).await }.boxed()
    }

    /// Uses a connection of its own, so that other commands are not delayed.
    fn send_file<'a>(
        &'a self,
        node: &'a NodeName,
        line: &'a str,
        file: &'a Path,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Output, GuestError>> {
        async move {
            let stdin = tokio::fs::File::open(file).await.map_err(|error| super::unreadable(node, file, &error))?;
            let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
            let sent = self.exec_stream(node, line, stdin, &mut stdout, &mut stderr);
            let exit = cluster_time::timeout(deadline, sent).await.map_err(|_| GuestError::Deadline {
                node: node.clone(),
                command: shorten(line),
                after: deadline,
            })??;
            Ok(Output { exit, stdout, stderr, truncated: false })
        }
        .boxed()
    }

    fn shell<'a>(&'a self, node: &'a NodeName, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        async move { self.slot(node)?.shell(within).await }.boxed()
    }

    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        async move { self.slot(node)?.tunnel(to, within).await }.boxed()
    }

    fn units<'a>(
        &'a self,
        node: &'a NodeName,
        wanted: &'a [String],
        within: Duration,
    ) -> BoxFuture<'a, Result<Units, GuestError>> {
        async move { self.slot(node)?.units(wanted, within).await }.boxed()
    }

    fn forget<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, ()> {
        async move {
            if let Some(slot) = self.slots.get(node) {
                *slot.current.lock().await = Current::default();
            }
        }
        .boxed()
    }
}

/// Timeout for opening a channel on a new connection.
const CHANNEL_TIMEOUT: Duration = Duration::from_secs(15);
