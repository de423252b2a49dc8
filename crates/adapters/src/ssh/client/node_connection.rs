//! The connection that all commands of one node share. It is opened on first use, and reopened when it is lost.

use super::command::{self, RunError};
use super::link::{Link, SshEndpoint};
use super::shorten;
use super::stream::{self, Tunnel};
use crate::ssh::systemd::{self, Units};
use crate::ssh::{Cmd, GuestError, Output};
use ktcw_model::cluster_time::{self, Instant, timeout_at};
use russh::Channel;
use russh::client::Msg;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// The maximum number of concurrent commands per node. sshd on the nodes allows 64 (`MaxSessions`).
pub(super) const CHANNELS: usize = 16;

/// The loop behind `Guest::shell`. It runs in the shell that sshd starts for every command, so no further process is needed.
const SHELL: &str = "while IFS= read -r -d '' part; do eval \"$part\"; done";

/// The shared connection to one node.
pub(super) struct NodeConnection {
    pub endpoint: SshEndpoint,
    /// Each running command or shell holds one of `CHANNELS` permits.
    permits: Arc<Semaphore>,
    pub current: Mutex<Current>,
}

/// The result of the last attempt to connect.
#[derive(Default)]
pub(super) struct Current {
    pub link: Option<Arc<Link>>,
    /// The last failed attempt to connect. Callers that were waiting for it get the same error.
    failed: Option<(Instant, GuestError)>,
}

impl NodeConnection {
    pub(super) fn new(endpoint: SshEndpoint) -> NodeConnection {
        NodeConnection { endpoint, permits: Arc::new(Semaphore::new(CHANNELS)), current: Mutex::new(Current::default()) }
    }

    /// Drops the connection and the last error, so that the next call connects again.
    pub(super) async fn forget(&self) {
        *self.current.lock().await = Current::default();
    }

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

    /// Runs a command. Its deadline includes the time to wait for a free channel and to connect.
    pub(super) async fn run(&self, cmd: Cmd) -> Result<Output, GuestError> {
        let end = Instant::now() + cmd.deadline;
        let timed_out =
            |_| GuestError::Deadline { node: self.endpoint.node.clone(), command: shorten(&cmd.line), after: cmd.deadline };
        let permit = timeout_at(end, Arc::clone(&self.permits).acquire_owned()).await.map_err(timed_out)?;
        let permit = permit.map_err(|_| self.endpoint.unreachable("shut down"))?;
        timeout_at(end, self.run_at_most_once(&cmd, end, permit)).await.map_err(timed_out)?
    }

    /// Runs the command on the current connection. If that fails before the command was sent, retries once on a new one.
    async fn run_at_most_once(&self, cmd: &Cmd, end: Instant, permit: OwnedSemaphorePermit) -> Result<Output, GuestError> {
        let lost = |reason| GuestError::Lost { node: self.endpoint.node.clone(), command: shorten(&cmd.line), reason };
        let mut permit = Some(permit);
        let mut may_retry = true;
        loop {
            let link = self.link(end).await?;
            let why_not_sent = match link.session().await {
                Ok(channel) => match command::run(channel, Arc::clone(&link), permit.take(), cmd.clone()).await {
                    Ok(output) => return Ok(output),
                    Err(RunError::Lost(reason)) => return Err(lost(reason)),
                    Err(RunError::NotSent(reason)) => reason,
                },
                Err(error) if link.is_closed() => format!("{} ({error})", link.end_reason()),
                // The connection is alive, but the server may refuse a session if hanging processes occupy all of them.
                Err(error) => error.to_string(),
            };
            self.discard(&link).await;
            if !may_retry {
                return Err(lost(why_not_sent));
            }
            may_retry = false;
        }
    }

    /// Opens a channel on the current connection, and retries once on a new one if that fails. Returns `None` after `within`.
    async fn open<T, F>(&self, within: Duration, open: impl Fn(Arc<Link>) -> F) -> Result<Option<(T, Arc<Link>)>, GuestError>
    where
        F: Future<Output = Result<T, russh::Error>>,
    {
        let end = Instant::now() + within;
        let mut may_retry = true;
        loop {
            let link = self.link(end).await?;
            let error = match timeout_at(end, open(Arc::clone(&link))).await {
                Ok(Ok(opened)) => return Ok(Some((opened, link))),
                Ok(Err(error)) => error,
                Err(_) => return Ok(None),
            };
            self.discard(&link).await;
            if !may_retry {
                return Err(self.endpoint.unreachable(error.to_string()));
            }
            may_retry = false;
        }
    }

    /// Opens a channel that the node connects to a port or a Unix socket.
    async fn open_tunnel<F>(&self, to: &str, within: Duration, channel: impl Fn(Arc<Link>) -> F) -> Result<Tunnel, GuestError>
    where
        F: Future<Output = Result<Channel<Msg>, russh::Error>>,
    {
        let failed = |reason: String| GuestError::TunnelFailed { node: self.endpoint.node.clone(), to: to.to_owned(), reason };
        match self.open(within, |link| unless_refused(channel(link))).await? {
            Some((Some(channel), link)) => Ok(stream::tunnel_over(channel, link, None)),
            Some((None, _)) => Err(failed("connection refused or no route".to_owned())),
            None => Err(failed(format!("no answer within {:.0} s", within.as_secs_f32()))),
        }
    }

    /// Opens a TCP connection from the node to `to`.
    pub(super) async fn tunnel(&self, to: SocketAddr, within: Duration) -> Result<Tunnel, GuestError> {
        let host = &to.ip().to_string();
        self.open_tunnel(&to.to_string(), within, |link| async move { link.tcpip(host, to.port()).await }).await
    }

    /// Asks the node's systemd about units, through a tunnel to its system bus.
    pub(super) async fn units(&self, wanted: &[String], within: Duration) -> Result<Units, GuestError> {
        let no_answer =
            |reason: String| GuestError::TunnelFailed { node: self.endpoint.node.clone(), to: "systemd".to_owned(), reason };
        let query = async {
            let bus = self.open_tunnel(systemd::BUS, within, |link| async move { link.unix_socket(systemd::BUS).await }).await?;
            systemd::units(bus, wanted).await.map_err(|error| no_answer(error.to_string()))
        };
        let answer = cluster_time::timeout(within, query).await;
        answer.map_err(|_| no_answer(format!("no answer within {:.0} s", within.as_secs_f32())))?
    }

    /// Starts the loop `SHELL` on the node, and returns a tunnel to its input and output.
    pub(super) async fn shell(&self, within: Duration) -> Result<Tunnel, GuestError> {
        let permit = cluster_time::timeout(within, Arc::clone(&self.permits).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else { return Err(self.endpoint.unreachable("all SSH sessions of the node are in use")) };
        match self.open(within, start_shell).await? {
            Some((channel, link)) => Ok(stream::tunnel_over(channel, link, Some(permit))),
            None => Err(self.endpoint.unreachable(format!("no session within {:.0} s", within.as_secs_f32()))),
        }
    }
}

/// Returns `None` if the node could not connect to a tunnel's destination. Retrying with another SSH connection would not help then.
async fn unless_refused(
    opening: impl Future<Output = Result<Channel<Msg>, russh::Error>>,
) -> Result<Option<Channel<Msg>>, russh::Error> {
    match opening.await {
        Err(russh::Error::ChannelOpenFailure(_)) => Ok(None),
        other => other.map(Some),
    }
}

async fn start_shell(link: Arc<Link>) -> Result<Channel<Msg>, russh::Error> {
    let channel = link.session().await?;
    channel.exec(true, SHELL).await?;
    Ok(channel)
}
