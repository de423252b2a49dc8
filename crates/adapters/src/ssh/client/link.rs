//! A single SSH connection with a pinned host key and keepalives. Does not reconnect.

use crate::ssh::GuestError;
use ktcw_model::cluster_time;
use ktcw_model::cluster_time::timeout;
use ktcw_model::host_time;
use ktcw_model::spec::NodeName;
use russh::client::{self, AuthResult, DisconnectReason};
use russh::keys::{Algorithm, EcdsaCurve, HashAlg, PrivateKey, PrivateKeyWithHashAlg, PublicKey, PublicKeyOrCertificate};
use russh::{Channel, cipher, compression};
use std::borrow::Cow;
use std::io::ErrorKind;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;

/// The timeout for the TCP connection, as part of `ConnectionTimeouts::connect`. A running node answers immediately. A longer timeout would delay
/// the detection of a node that starts meanwhile, because the kernel waits longer before each retry.
const TCP_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeouts of a connection, in cluster time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionTimeouts {
    /// The total time for connecting, the handshake and the login. The port may accept connections before sshd responds.
    pub connect: Duration,
    /// The idle time after which a keepalive is sent.
    pub keepalive: Duration,
    /// The number of unanswered keepalives after which the connection is considered lost.
    pub keepalive_max: usize,
}

impl Default for ConnectionTimeouts {
    fn default() -> Self {
        Self { connect: Duration::from_secs(30), keepalive: Duration::from_secs(5), keepalive_max: 3 }
    }
}

/// A node's address, its expected host key, and our credentials.
pub(super) struct SshEndpoint {
    pub node: NodeName,
    pub addr: SocketAddr,
    pub host_key: PublicKey,
    pub user: String,
    pub client_key: Arc<PrivateKey>,
    pub timeouts: ConnectionTimeouts,
}

/// An authenticated connection. It is closed when the link and all its channels are dropped.
pub(super) struct Link {
    handle: client::Handle<PinnedKey>,
    ended: Arc<OnceLock<String>>,
}

impl Link {
    pub(crate) fn is_closed(&self) -> bool {
        self.handle.is_closed()
    }

    /// Why the connection ended, if known.
    pub(crate) fn end_reason(&self) -> String {
        self.ended.get().cloned().unwrap_or_else(|| "the connection was closed".to_owned())
    }

    pub(crate) async fn session(&self) -> Result<Channel<client::Msg>, russh::Error> {
        self.handle.channel_open_session().await
    }

    pub(crate) async fn tcpip(&self, host: &str, port: u16) -> Result<Channel<client::Msg>, russh::Error> {
        self.handle.channel_open_direct_tcpip(host, u32::from(port), "127.0.0.1", 0).await
    }

    /// Opens a channel to a Unix socket on the node, as the logged-in user.
    pub(crate) async fn unix_socket(&self, path: &str) -> Result<Channel<client::Msg>, russh::Error> {
        self.handle.channel_open_direct_streamlocal(path).await
    }
}

/// Checks the server's host key, and records why the connection ended.
struct PinnedKey {
    key: PublicKey,
    ended: Arc<OnceLock<String>>,
}

/// Why the handshake failed or the connection ended.
enum ConnectionError {
    /// The fingerprint that the server presented instead of the pinned one.
    HostKey(String),
    Ssh(russh::Error),
}

impl std::fmt::Debug for ConnectionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ConnectionError::HostKey(seen) => write!(f, "host key {seen}"),
            ConnectionError::Ssh(error) => write!(f, "{error}"),
        }
    }
}

impl From<russh::Error> for ConnectionError {
    fn from(error: russh::Error) -> Self {
        ConnectionError::Ssh(error)
    }
}

impl client::Handler for PinnedKey {
    type Error = ConnectionError;

    /// Compares the key data without the comment. Rejects certificates, because they would shift trust to their issuer.
    async fn check_server_key(&mut self, shown: &PublicKeyOrCertificate) -> Result<bool, ConnectionError> {
        match shown {
            PublicKeyOrCertificate::PublicKey { key, .. } if key.key_data() == self.key.key_data() => Ok(true),
            PublicKeyOrCertificate::PublicKey { key, .. } => Err(ConnectionError::HostKey(fingerprint(key))),
            PublicKeyOrCertificate::Certificate(certificate) => {
                let key = PublicKey::from(certificate.public_key().clone());
                Err(ConnectionError::HostKey(format!("a certificate for {}", fingerprint(&key))))
            }
        }
    }

    async fn disconnected(&mut self, reason: DisconnectReason<ConnectionError>) -> Result<(), ConnectionError> {
        let why = match reason {
            DisconnectReason::ReceivedDisconnect(info) => format!("the server closed the connection: {}", info.message),
            DisconnectReason::Error(ConnectionError::Ssh(russh::Error::IO(io))) if io.kind() == ErrorKind::UnexpectedEof => {
                "the server closed the connection".to_owned()
            }
            DisconnectReason::Error(error) => format!("{error:?}"),
        };
        let _ = self.ended.set(why);
        Ok(())
    }
}

/// The fingerprint in the format of `ssh-keygen -l`: `SHA256:…`.
pub(super) fn fingerprint(key: &PublicKey) -> String {
    key.fingerprint(HashAlg::Sha256).to_string()
}

/// Shuts the socket down when dropped, unless it was set to `None`. Without it, the task that `russh` spawns for the handshake
/// would wait forever for a server that does not respond.
struct CloseOnDrop(Option<std::net::TcpStream>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(socket) = &self.0 {
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

impl SshEndpoint {
    /// Connects, checks the host key and logs in. Fails after `within` or `ConnectionTimeouts::connect`, whichever is shorter.
    pub(crate) async fn connect(&self, within: Duration) -> Result<Link, GuestError> {
        let within = within.min(self.timeouts.connect);
        let mut waiting_for = "TCP connection";
        match timeout(within, self.attempt(&mut waiting_for)).await {
            Ok(result) => result,
            Err(_) => Err(self.unreachable(format!("no {waiting_for} within {:.1} s", within.as_secs_f32()))),
        }
    }

    pub(crate) fn unreachable(&self, reason: impl Into<String>) -> GuestError {
        GuestError::Connect { node: self.node.clone(), addr: self.addr.to_string(), reason: reason.into() }
    }

    /// Opens the TCP connection, makes the handshake, and logs in. `waiting_for` always names the current step, so that the caller can
    /// tell what has timed out.
    async fn attempt(&self, waiting_for: &mut &'static str) -> Result<Link, GuestError> {
        let io = |error: std::io::Error| self.unreachable(error.to_string());
        let Ok(socket) = host_time::timeout(TCP_TIMEOUT, TcpStream::connect(self.addr)).await else {
            return Err(self.unreachable(format!("no TCP connection within {} s", TCP_TIMEOUT.as_secs())));
        };
        let socket = socket.map_err(io)?;
        socket.set_nodelay(true).map_err(io)?;
        let mut close_on_drop = CloseOnDrop(Some(std::net::TcpStream::from(socket.as_fd().try_clone_to_owned().map_err(io)?)));
        *waiting_for = "response from the SSH server (the port accepted the connection)";
        let ended = Arc::new(OnceLock::new());
        let pinned = PinnedKey { key: self.host_key.clone(), ended: Arc::clone(&ended) };
        let handshake = client::connect_stream(Arc::new(self.config()), socket, pinned).await;
        let mut handle = handshake.map_err(|error| self.handshake_error(error))?;
        *waiting_for = "response to the login";
        self.log_in(&mut handle).await?;
        close_on_drop.0 = None;
        Ok(Link { handle, ended })
    }

    fn handshake_error(&self, error: ConnectionError) -> GuestError {
        match error {
            ConnectionError::HostKey(seen) => GuestError::HostKey {
                node: self.node.clone(),
                addr: self.addr.to_string(),
                seen,
                pinned: fingerprint(&self.host_key),
            },
            ConnectionError::Ssh(error) => self.unreachable(error.to_string()),
        }
    }

    async fn log_in(&self, handle: &mut client::Handle<PinnedKey>) -> Result<(), GuestError> {
        let key = PrivateKeyWithHashAlg::new(Arc::clone(&self.client_key), None);
        match handle.authenticate_publickey(self.user.as_str(), key).await {
            Ok(AuthResult::Success) => Ok(()),
            Ok(AuthResult::Failure { .. }) => {
                let ours = fingerprint(self.client_key.public_key());
                Err(self.unreachable(format!("the server rejected our key {ours} for user {}", self.user)))
            }
            Err(error) => Err(self.unreachable(format!("login failed: {error}"))),
        }
    }

    fn config(&self) -> client::Config {
        let keepalive = cluster_time::to_host(self.timeouts.keepalive);
        let mut config = client::Config::default();
        config.keepalive_interval = Some(keepalive);
        config.keepalive_max = self.timeouts.keepalive_max;
        // This is only a fallback: answers to keepalives reset this timer.
        config.inactivity_timeout = Some(keepalive * (self.timeouts.keepalive_max as u32 + 4));
        config.nodelay = true;
        // Only the pinned key's algorithm is needed. With the others, another VM is reported with its fingerprint
        // instead of "no common algorithm".
        config.preferred.key = Cow::Owned(host_key_algorithms(self.host_key.algorithm()));
        // With emulated CPUs, compression is slower than the network.
        config.preferred.compression = Cow::Borrowed(&[compression::NONE]);
        // CPUs have instructions for AES, which makes large uploads faster than with the default, ChaCha20.
        config.preferred.cipher = Cow::Borrowed(&[cipher::AES_256_GCM, cipher::CHACHA20_POLY1305]);
        config
    }
}

fn host_key_algorithms(pinned: Algorithm) -> Vec<Algorithm> {
    let others = [Algorithm::Ed25519, Algorithm::Ecdsa { curve: EcdsaCurve::NistP256 }];
    let mut algorithms = vec![pinned.clone()];
    algorithms.extend(others.into_iter().filter(|algorithm| *algorithm != pinned));
    algorithms
}

#[cfg(test)]
mod tests {
    use super::*;
    use russh::client::Handler as _;
    use russh::keys::ssh_key::certificate::{Builder, CertType};

    #[tokio::test]
    async fn only_the_pinned_host_key_is_accepted_whatever_its_comment() {
        let mut rng = russh::keys::key::safe_rng();
        let mut key = || PrivateKey::random(&mut rng, Algorithm::Ed25519).expect("made");
        let ours = key();
        let other = key();
        let authority = key();
        let mut pinned = PinnedKey { key: ours.public_key().clone(), ended: Arc::default() };
        let mut same = ours.public_key().clone();
        same.set_comment("root@controller-0");
        assert!(matches!(pinned.check_server_key(&same.into()).await, Ok(true)));
        let shown = fingerprint(other.public_key());
        let refused = pinned.check_server_key(&other.public_key().clone().into()).await;
        assert!(matches!(&refused, Err(ConnectionError::HostKey(seen)) if *seen == shown), "{refused:?}");

        // A certificate is rejected even if it is for the pinned key, because its issuer is unknown.
        let mut builder = Builder::new(vec![7; 16], ours.public_key().key_data().clone(), 0, u64::MAX - 1).expect("builder");
        builder.cert_type(CertType::Host).expect("type");
        builder.all_principals_valid().expect("principals");
        let certificate = builder.sign(&authority).expect("signed");
        let refused = pinned.check_server_key(&certificate.into()).await;
        let Err(ConnectionError::HostKey(seen)) = &refused else { panic!("{refused:?}") };
        assert!(seen.contains("SHA256:") && *seen != fingerprint(ours.public_key()), "{seen}");
    }
}
