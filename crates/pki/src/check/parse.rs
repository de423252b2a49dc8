//! Reads the fields of a certificate that the checks need.

use jiff::Timestamp;
use ktcw_model::digest::hex;
use std::collections::BTreeSet;
use std::net::IpAddr;
use x509_parser::prelude::{ExtendedKeyUsage, FromDer, GeneralName, ParsedExtension, X509Certificate};

/// The relevant fields of a certificate.
pub(super) struct Parsed {
    pub der: Vec<u8>,
    /// `O=…` and `CN=…` in the certificate's order. Other attributes have their object identifier as name.
    pub subject: Vec<String>,
    /// DNS names and IP addresses. Names of other kinds are included as a description, so that they count as unexpected.
    pub names: BTreeSet<String>,
    /// Extended key usages: `server`, `client`, `anything` or `something else`.
    pub usages: BTreeSet<String>,
    /// Whether it has the CA flag.
    pub is_authority: bool,
    /// Whether it has the key usage `keyCertSign`.
    pub signs_certificates: bool,
    /// Whether it has the key usage `digitalSignature`.
    pub has_digital_signature: bool,
    /// Whether its public key is on the curve P-256.
    pub is_p256: bool,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    /// The serial number, in lower-case hex.
    pub serial: String,
}

/// Why a text is not exactly one certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum ParseError {
    #[error("more than one PEM block")]
    SeveralBlocks,
    #[error("no PEM block")]
    NoBlock,
    #[error("the PEM block is a {label}")]
    OtherBlock { label: String },
    #[error("invalid DER")]
    InvalidDer,
    #[error("extra bytes after the certificate")]
    ExtraBytes,
    #[error("an extension cannot be parsed")]
    InvalidExtension,
    #[error("a date is out of range")]
    DateOutOfRange,
}

pub(super) fn parse(pem: &str) -> Result<Parsed, ParseError> {
    with_certificate(pem, read_fields)?
}

/// Parses text that must contain exactly one certificate, and passes it to `read`.
pub(super) fn with_certificate<T>(pem: &str, read: impl FnOnce(&X509Certificate<'_>) -> T) -> Result<T, ParseError> {
    if pem.matches("-----BEGIN ").count() > 1 {
        return Err(ParseError::SeveralBlocks);
    }
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|_| ParseError::NoBlock)?;
    if block.label != "CERTIFICATE" {
        return Err(ParseError::OtherBlock { label: block.label });
    }
    let (rest, cert) = X509Certificate::from_der(&block.contents).map_err(|_| ParseError::InvalidDer)?;
    if !rest.is_empty() {
        return Err(ParseError::ExtraBytes);
    }
    Ok(read(&cert))
}

/// Copies the relevant fields out of a certificate. A field whose extension is missing stays empty or false.
fn read_fields(cert: &X509Certificate<'_>) -> Result<Parsed, ParseError> {
    let mut parsed = Parsed {
        der: cert.as_raw().to_vec(),
        subject: subject(cert),
        names: BTreeSet::new(),
        usages: BTreeSet::new(),
        is_authority: false,
        signs_certificates: false,
        has_digital_signature: false,
        is_p256: has_p256_key(cert),
        not_before: timestamp(cert.validity().not_before.timestamp())?,
        not_after: timestamp(cert.validity().not_after.timestamp())?,
        serial: hex(cert.raw_serial()),
    };
    for extension in cert.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(san) => parsed.names.extend(san.general_names.iter().map(name_as_text)),
            ParsedExtension::BasicConstraints(constraints) => parsed.is_authority = constraints.ca,
            ParsedExtension::KeyUsage(usage) => {
                parsed.signs_certificates = usage.key_cert_sign();
                parsed.has_digital_signature = usage.digital_signature();
            }
            ParsedExtension::ExtendedKeyUsage(usage) => parsed.usages.extend(usage_names(usage)),
            ParsedExtension::ParseError { .. } => return Err(ParseError::InvalidExtension),
            _ => {}
        }
    }
    Ok(parsed)
}

fn has_p256_key(cert: &X509Certificate<'_>) -> bool {
    const CURVE_P256: &str = "1.2.840.10045.3.1.7";
    let Some(curve) = &cert.public_key().algorithm.parameters else { return false };
    curve.as_oid().is_ok_and(|oid| oid.to_id_string() == CURVE_P256)
}

fn subject(cert: &X509Certificate<'_>) -> Vec<String> {
    const COMMON_NAME: &str = "2.5.4.3";
    const ORGANIZATION: &str = "2.5.4.10";
    let mut attributes = Vec::new();
    for attribute in cert.subject().iter_attributes() {
        let oid = attribute.attr_type().to_id_string();
        let name = match oid.as_str() {
            COMMON_NAME => "CN",
            ORGANIZATION => "O",
            other => other,
        };
        attributes.push(format!("{name}={}", attribute.as_str().unwrap_or("(not text)")));
    }
    attributes
}

fn usage_names(usage: &ExtendedKeyUsage<'_>) -> Vec<String> {
    let has_others =
        usage.code_signing || usage.email_protection || usage.time_stamping || usage.ocsp_signing || !usage.other.is_empty();
    let names =
        [(usage.server_auth, "server"), (usage.client_auth, "client"), (usage.any, "anything"), (has_others, "something else")];
    names.into_iter().filter(|(is_set, _)| *is_set).map(|(_, name)| name.to_owned()).collect()
}

fn name_as_text(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(*octets).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*octets).map(IpAddr::from));
            address.map_or_else(|_| "(an address of odd length)".to_owned(), |address| address.to_string())
        }
        other => format!("({other:?})"),
    }
}

fn timestamp(seconds: i64) -> Result<Timestamp, ParseError> {
    Timestamp::from_second(seconds).map_err(|_| ParseError::DateOutOfRange)
}
