//! TLS with a client certificate, for all HTTPS requests of the program.

use ktcw_model::secret::Secret;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A client certificate with its key, and the only CA that it trusts, all PEM.
#[derive(Debug, Clone)]
pub struct Tls {
    pub ca: String,
    pub cert: String,
    pub key: Secret,
}

impl Tls {
    /// # Errors
    /// A certificate or the key cannot be parsed.
    pub fn config(&self) -> io::Result<ClientConfig> {
        let parse = || -> Result<_, Box<dyn Error>> {
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from_pem_slice(self.ca.as_bytes())?)?;
            let chain = CertificateDer::pem_slice_iter(self.cert.as_bytes()).collect::<Result<_, _>>()?;
            let key = PrivateKeyDer::from_pem_slice(self.key.expose().as_bytes())?;
            Ok(ClientConfig::builder().with_root_certificates(roots).with_client_auth_cert(chain, key)?)
        };
        parse().map_err(|error| io::Error::other(format!("invalid client certificate: {error}")))
    }

    /// Whether `server` presents `certificate` (PEM) in a new handshake. Has no timeout.
    pub async fn is_served(&self, server: SocketAddr, certificate: &str) -> io::Result<bool> {
        let expected = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(self.config()?));
        let stream = connector.connect(ServerName::from(server.ip()), TcpStream::connect(server).await?).await?;
        Ok(stream.get_ref().1.peer_certificates().and_then(<[_]>::first) == Some(&expected))
    }
}
