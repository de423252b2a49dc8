//! Opens connections from inside the cluster.
//!
//! They go through SSH to a controller, and from there to a Service's cluster IP or to a pod. So they follow the Service like those of any
//! pod, need no NodePort, and still arrive at a worker that is cut off from its peers. If no controller is left, a worker carries them.

use crate::history::failure::Failure;
use ktcw_clients::ssh::{Guest, GuestError, Tunnel};
use ktcw_model::cluster_time;
use ktcw_model::spec::NodeName;
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// kube-proxy's port for health checks. Any answer shows that the node is alive, but an open port keeps sshd from logging errors.
const HEARTBEAT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 10256);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Gateway {
    guest: Arc<dyn Guest>,
    /// The nodes that can carry connections, the best ones first. Not empty.
    nodes: Vec<NodeName>,
    /// The index of the node that does. A change closes all forwarded connections, so that clients open new ones.
    current: tokio::sync::watch::Sender<usize>,
}

impl Gateway {
    pub fn new(guest: Arc<dyn Guest>, nodes: Vec<NodeName>) -> Gateway {
        Gateway { guest, nodes, current: tokio::sync::watch::Sender::new(0) }
    }

    fn node(&self) -> &NodeName {
        &self.nodes[*self.current.borrow()]
    }

    pub fn fail_over(&self) {
        self.current.send_modify(|current| *current = (*current + 1) % self.nodes.len());
    }

    /// Returns whether another node has taken over.
    pub fn avoid(&self, avoided: &BTreeSet<NodeName>) -> bool {
        let other = self.nodes.iter().position(|node| !avoided.contains(node)).filter(|_| avoided.contains(self.node()));
        other.map(|other| self.current.send_replace(other)).is_some()
    }

    pub async fn answers(&self) -> bool {
        let node = self.node();
        // With the longer inner timeout, a failed tunnel can only be the node's own answer.
        let answer =
            cluster_time::timeout(HEARTBEAT_TIMEOUT, self.guest.tunnel(node, HEARTBEAT.into(), HEARTBEAT_TIMEOUT * 2)).await;
        let is_alive = matches!(answer, Ok(Ok(_) | Err(GuestError::TunnelFailed { .. })));
        if !is_alive {
            // After a reboot, the old connection would never answer.
            self.guest.forget(node).await;
        }
        is_alive
    }

    pub async fn connect(&self, to: SocketAddr, timeout: Duration) -> Result<Tunnel, Failure> {
        self.guest.tunnel(self.node(), to, timeout).await.map_err(|error| match error {
            GuestError::TunnelFailed { reason, .. } => Failure::application(reason),
            other => Failure::ours(other),
        })
    }

    /// Copies between a local connection and `to`, until either side closes it or another node takes over.
    pub async fn forward(&self, mut client: TcpStream, to: SocketAddr) {
        let mut current = self.current.subscribe();
        let copy = async {
            client.set_nodelay(true).ok()?;
            let mut server = self.connect(to, Duration::from_secs(5)).await.ok()?;
            tokio::io::copy_bidirectional(&mut client, &mut server).await.ok()
        };
        tokio::select! { _ = copy => (), _ = current.changed() => () }
    }
}
