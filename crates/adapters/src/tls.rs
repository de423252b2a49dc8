//! TLS for all HTTPS requests of the program: with a client certificate for the cluster, and without any check for probes.

use ktcw_model::secret::Secret;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ConfigBuilder, DigitallySignedStruct, RootCertStore, SignatureScheme, WantsVerifier};
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The cryptography behind every TLS connection of the program.
#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but its alternative, aws-lc, needs cmake (see deny.toml)")]
pub fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

#[expect(clippy::expect_used, reason = "the provider is fixed, and the tests connect with it")]
fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
}

/// Begins TLS with a user's application. Like the kubelet's probes, it accepts every certificate, because most are issued inside the
/// cluster. A probe's headers therefore go to a server that has not been verified.
///
/// # Errors
/// `name` is neither a DNS name nor an IP address, or the handshake fails. There is no timeout.
pub async fn connect_unverified<S: AsyncRead + AsyncWrite + Unpin>(name: &str, stream: S) -> io::Result<TlsStream<S>> {
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let config = builder().dangerous().with_custom_certificate_verifier(Arc::new(AnyServer)).with_no_client_auth();
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// A verifier that accepts every certificate and every signature.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer,
        _: &[CertificateDer],
        _: &ServerName,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// A client certificate with its key, and the only CA that it trusts, all PEM.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The certificate of the CA that must have signed the server's. Only the first one in the text is used for HTTPS.
    pub ca: String,
    /// The client's certificate, optionally followed by its chain.
    pub cert: String,
    /// The private key of `cert`.
    pub key: Secret,
}

impl Tls {
    /// The rustls configuration that presents `cert` and trusts only `ca`.
    ///
    /// # Errors
    /// A certificate or the key cannot be parsed.
    pub fn config(&self) -> io::Result<ClientConfig> {
        self.parse().map_err(|error| io::Error::other(format!("invalid client certificate: {error}")))
    }

    fn parse(&self) -> Result<ClientConfig, Box<dyn Error>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.ca.as_bytes())?)?;
        let chain = CertificateDer::pem_slice_iter(self.cert.as_bytes()).collect::<Result<_, _>>()?;
        let key = PrivateKeyDer::from_pem_slice(self.key.expose().as_bytes())?;
        Ok(builder().with_root_certificates(roots).with_client_auth_cert(chain, key)?)
    }

    /// Whether `server` presents `certificate` (PEM) in a new handshake. There is no timeout.
    ///
    /// # Errors
    /// A certificate or the key cannot be parsed, or the connection or the handshake fails. So a server certificate that is expired, from
    /// another CA or for another address is an error, not `false`.
    pub async fn is_served(&self, server: SocketAddr, certificate: &str) -> io::Result<bool> {
        let expected = CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(self.config()?));
        let stream = connector.connect(ServerName::from(server.ip()), TcpStream::connect(server).await?).await?;
        Ok(stream.get_ref().1.peer_certificates().and_then(<[_]>::first) == Some(&expected))
    }
}
