//! `ktcw-vm proxy`: forwards a local port to the API, without terminating TLS.
//! Uses SSH through a controller if the host cannot reach the VIP.

use ktcw_engine::certs::stored::item;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::port_forward::{ForwardTarget, first_request, forward_all, listen_for_user};
use ktcw_model::plan::{Ca, PkiItem};
use ktcw_state::files;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// A local address that is bound.
pub struct Proxy {
    session: Session,
    listener: TcpListener,
    /// Where it listens, with the actual port if port 0 was requested.
    pub address: SocketAddr,
    /// A command with which the user can try the proxy.
    pub request: String,
}

/// Binds `listen` in the user's network, and writes the CA certificate for clients to `ca.pem` in the cluster's directory.
///
/// # Errors
/// `Kind::Failed` if the address cannot be bound, or the certificate is missing or cannot be written. See also the
/// [common errors](crate#errors).
pub fn bind(env: &Env, listen: SocketAddr) -> Result<Proxy, OpError> {
    let session = Session::open(env)?;
    let ca = item(&session.keyring, &PkiItem::CaCert { ca: Ca::Kubernetes })?;
    let ca_path = session.dir.path().join("ca.pem");
    files::write_atomic(&ca_path, ca.expose().as_bytes(), 0o644).map_err(OpError::failed)?;
    let listener = listen_for_user(listen).map_err(|error| {
        OpError::failed(error).context(format!("--listen {}", listen)).hint("choose another port: --listen 127.0.0.1:16443")
    })?;
    let address = listener.local_addr().map_err(OpError::failed)?;
    let sudo_uid = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok());
    let request = first_request(address, &ca_path, nix::unistd::geteuid().as_raw(), sudo_uid);
    Ok(Proxy { session, listener, address, request })
}

/// Serves until Ctrl-C.
///
/// # Errors
/// `Kind::Failed` if the SSH keys are unusable, or the port cannot accept connections. A connection that fails is only reported.
pub async fn serve(env: &Env, proxy: Proxy) -> Result<(), OpError> {
    let Proxy { session, listener, .. } = proxy;
    let via = session.plan.control_planes().map(|node| node.name.clone()).collect();
    forward_all(env, &session, listener, ForwardTarget { address: session.plan.network.vip, port: 6443, direct: true, via }).await
}
