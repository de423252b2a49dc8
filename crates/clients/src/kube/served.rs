//! Reads the certificate that a server currently uses from a TLS handshake.

use super::{Api, ApiError, error_chain};
use ktcw_model::cluster_time;
use ktcw_model::secret::Secret;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The certificate (DER) of the server at `address:port`, verified against `ca` (PEM). `identity`: client certificate and key (PEM).
pub async fn served_certificate(
    ca: &str,
    identity: &Secret,
    address: Ipv4Addr,
    port: u16,
    deadline: Duration,
) -> Result<Vec<u8>, ApiError> {
    // An existing connection would still have the old certificate.
    let client = Api::unpooled(ca, identity, deadline)?.client;
    let no_answer = |error: reqwest::Error| ApiError::NoAnswer { address, reason: error_chain(&error) };
    let response = client
        .get(format!("https://{address}:{port}/healthz"))
        .timeout(cluster_time::to_host(deadline))
        .send()
        .await
        .map_err(no_answer)?;
    let certificate = response.extensions().get::<reqwest::tls::TlsInfo>().and_then(|info| info.peer_certificate());
    let none = || ApiError::Invalid { what: format!("the handshake with {address}:{port}"), reason: "no certificate".to_owned() };
    certificate.map(<[u8]>::to_vec).ok_or_else(none)
}

/// Whether the first certificate in `pem` equals `der`.
pub fn is_certificate(pem: &str, der: &[u8]) -> bool {
    use base64::Engine as _;
    let body = pem.split("-----BEGIN CERTIFICATE-----").nth(1).and_then(|rest| rest.split("-----END CERTIFICATE-----").next());
    let text: String = body.unwrap_or_default().split_whitespace().collect();
    base64::engine::general_purpose::STANDARD.decode(text).is_ok_and(|own| !own.is_empty() && own == der)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_compared_by_content() {
        let pem = "-----BEGIN CERTIFICATE-----\nAQID\nBA==\n-----END CERTIFICATE-----\n";
        assert!(is_certificate(pem, &[1, 2, 3, 4]));
        for (pem, der) in [(pem, &[1, 2, 3][..]), ("", &[]), ("-----BEGIN CERTIFICATE-----\n?\n", &[]), ("AQID", &[1, 2, 3])] {
            assert!(!is_certificate(pem, der), "{pem}");
        }
    }
}
