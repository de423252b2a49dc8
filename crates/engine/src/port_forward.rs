//! Forwards connections from a local port in the user's network to an address in the cluster.

use crate::cluster::session::Session;
use crate::env::Env;
use crate::error::OpError;
use ktcw_adapters::netns;
use ktcw_adapters::ssh::client::SshGuests;
use ktcw_adapters::ssh::quote;
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// How long a direct connection may take before a tunnel is tried.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Listens in the user's network. This process may run in the network namespace of libvirt or a fork.
///
/// # Errors
/// The user's network namespace cannot be entered, or `at` cannot be bound: for example `AddrInUse`, or `PermissionDenied` for a privileged
/// port.
pub fn listen_for_user(at: SocketAddr) -> io::Result<TcpListener> {
    let bound = netns::in_caller_network(|| std::net::TcpListener::bind(at)).and_then(|bound| bound)?;
    bound.set_nonblocking(true)?;
    TcpListener::from_std(bound)
}

/// Where connections are forwarded to.
#[derive(Debug, Clone)]
pub struct ForwardTarget {
    /// The server's address as the nodes see it.
    pub address: Ipv4Addr,
    /// The server's TCP port, which may differ from the local one.
    pub port: u16,
    /// Whether this host may reach it without a tunnel.
    pub direct: bool,
    /// Nodes that can reach it, for SSH tunnels.
    pub via: Vec<NodeName>,
}

/// Forwards every connection until Ctrl-C.
///
/// # Errors
/// `Kind::Failed` if the SSH keys are unusable or the listener cannot accept a connection. An unreachable target is only reported, and
/// Ctrl-C returns `Ok`.
pub async fn forward_all(env: &Env, session: &Session, listener: TcpListener, target: ForwardTarget) -> Result<(), OpError> {
    let guests = session.guests()?;
    let mut stop = env.frontend.interrupted();
    loop {
        let (client, _) = tokio::select! {
            accepted = listener.accept() => accepted.map_err(OpError::failed)?,
            _ = stop.changed() => return Ok(()),
        };
        let target = target.clone();
        let guests = guests.clone();
        let env = env.clone();
        tokio::spawn(async move {
            if let Err(reason) = forward(client, &target, &guests).await {
                env.status(&reason);
            }
        });
    }
}

/// The command for the first request. With sudo the user (`typed_by`) cannot read the CA file, which belongs to `us`, so the command copies
/// it first.
pub fn first_request(at: SocketAddr, ca: &Path, us: u32, typed_by: Option<u32>) -> String {
    let ca = quote(&ca.display().to_string());
    if typed_by.is_none_or(|user| user == us) {
        return format!("  curl --cacert {ca} https://{at}/");
    }
    format!("  sudo cat {ca} > ca.pem\n  curl --cacert ca.pem https://{at}/")
}

/// Forwards one connection: directly if possible, or else through the first node that opens a tunnel. The error is a message for
/// the user.
async fn forward(client: TcpStream, target: &ForwardTarget, guests: &Arc<SshGuests>) -> Result<(), String> {
    let ForwardTarget { address, port, direct, via } = target;
    if *direct && let Ok(Ok(server)) = cluster_time::timeout(DIRECT_TIMEOUT, TcpStream::connect((*address, *port))).await {
        pump(client, server).await;
        return Ok(());
    }
    let mut reasons = Vec::new();
    for node in via {
        match guests.direct_tcpip(node, &address.to_string(), *port).await {
            Ok(tunnel) => {
                pump(client, tunnel).await;
                return Ok(());
            }
            Err(error) => reasons.push(error.to_string()),
        }
    }
    Err(format!("{address}:{port} cannot be reached: {}", reasons.join("; ")))
}

/// Copies data in both directions until the connection ends.
async fn pump(mut client: TcpStream, mut server: impl AsyncRead + AsyncWrite + Unpin) {
    // A closed connection is not an error of the proxy.
    let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_sudo_the_command_copies_the_ca_file_first() {
        let at = SocketAddr::from(([127, 0, 0, 1], 6443));
        let message = |ca: &str, us, typed_by| first_request(at, Path::new(ca), us, typed_by);
        let ca = "/home/me/.local/state/ktcw-vm/lab/ca.pem";
        let own = format!("  curl --cacert {ca} https://127.0.0.1:6443/");
        // No copy is needed without sudo, or if sudo did not change the user.
        for (us, typed_by) in [(1000, None), (0, None), (0, Some(0)), (1000, Some(1000))] {
            assert_eq!(message(ca, us, typed_by), own, "{us} {typed_by:?}");
        }
        let with_sudo = format!("  sudo cat {ca} > ca.pem\n  curl --cacert ca.pem https://127.0.0.1:6443/");
        assert_eq!(message(ca, 0, Some(1000)), with_sudo);
        let spaced = message("/my state/ca.pem", 0, Some(1000));
        assert!(spaced.starts_with("  sudo cat '/my state/ca.pem' > ca.pem\n"), "{spaced}");
    }
}
