//! `Guest` over SSH, with additional methods for streams, terminals and tunnels. Only this module uses the `russh` crate.
//! Never runs a command twice: if the connection is lost after a command may have started, the result is `GuestError::Lost`.

mod command;
pub mod keys;
mod link;
mod node_connection;
mod stream;
mod terminal;
#[cfg(test)]
mod tests;

pub use link::ConnectionTimeouts;
pub use stream::Tunnel;

use super::systemd::Units;
use super::{Cmd, Guest, GuestError, Output};
use futures::FutureExt;
use futures::future::BoxFuture;
use ktcw_model::cluster_time;
use ktcw_model::secret::Secret;
use ktcw_model::spec::NodeName;
use link::SshEndpoint;
use node_connection::NodeConnection;
use russh::keys::{PrivateKey, PublicKey};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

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
        /// Which key, such as `the SSH host key of worker-0`. This is never the key itself.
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

impl KeyError {
    fn unreadable(key: &str, error: &russh::keys::ssh_key::Error) -> KeyError {
        KeyError::Unreadable { key: key.to_owned(), reason: error.to_string() }
    }
}

/// SSH connections to the nodes of a cluster. All commands of a node share one connection, which is opened on first use and
/// reopened when it is lost. Interactive streams, terminals and tunnels get separate connections, because a slow reader (a pager,
/// a paused terminal) blocks everything else on its connection.
pub struct SshGuests {
    connections: BTreeMap<NodeName, NodeConnection>,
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
        let client_key =
            PrivateKey::from_openssh(client_key.expose()).map_err(|error| KeyError::unreadable("our SSH client key", &error))?;
        let client_key = Arc::new(client_key);
        let mut connections = BTreeMap::new();
        for SshTarget { node, addr, host_key } in targets {
            let host_key = PublicKey::from_openssh(&host_key)
                .map_err(|error| KeyError::unreadable(&format!("the SSH host key of {node}"), &error))?;
            let client_key = Arc::clone(&client_key);
            let endpoint = SshEndpoint { node: node.clone(), addr, host_key, user: user.to_owned(), client_key, timeouts };
            connections.insert(node, NodeConnection::new(endpoint));
        }
        Ok(Self { connections })
    }

    fn connection(&self, node: &NodeName) -> Result<&NodeConnection, GuestError> {
        self.connections.get(node).ok_or_else(|| GuestError::Connect {
            node: node.clone(),
            addr: "?".to_owned(),
            reason: "the cluster has no such node".to_owned(),
        })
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
        async move { self.connection(node)?.run(cmd).await }.boxed()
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
            let mut stdout = Vec::new();
            let mut stderr = Vec::new();
            let sent = self.exec_stream(node, line, stdin, &mut stdout, &mut stderr);
            let Ok(ended) = cluster_time::timeout(deadline, sent).await else {
                return Err(GuestError::Deadline { node: node.clone(), command: shorten(line), after: deadline });
            };
            Ok(Output { exit: ended?, stdout, stderr, truncated: false })
        }
        .boxed()
    }

    fn shell<'a>(&'a self, node: &'a NodeName, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        async move { self.connection(node)?.shell(within).await }.boxed()
    }

    fn tunnel<'a>(&'a self, node: &'a NodeName, to: SocketAddr, within: Duration) -> BoxFuture<'a, Result<Tunnel, GuestError>> {
        async move { self.connection(node)?.tunnel(to, within).await }.boxed()
    }

    fn units<'a>(
        &'a self,
        node: &'a NodeName,
        wanted: &'a [String],
        within: Duration,
    ) -> BoxFuture<'a, Result<Units, GuestError>> {
        async move { self.connection(node)?.units(wanted, within).await }.boxed()
    }

    fn forget<'a>(&'a self, node: &'a NodeName) -> BoxFuture<'a, ()> {
        async move {
            if let Some(connection) = self.connections.get(node) {
                connection.forget().await;
            }
        }
        .boxed()
    }
}
