//! Generates keys (ECDSA P-256) and the planned certificates with `rcgen`. Reads and writes no files.

use super::PkiError;
use jiff::{SignedDuration, Timestamp};
use ktcw_model::plan::{Ca, CertPlan, Usage};
use ktcw_model::secret::Secret;
use rand::TryRng;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
};
use std::net::IpAddr;
use std::time::Duration;
use time::OffsetDateTime;

/// How long new certificates are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetimes {
    pub(crate) ca: Duration,
    /// The lifetime of leaf certificates. It is limited by the remaining lifetime of the CA.
    pub leaf: Duration,
}

impl Default for Lifetimes {
    /// Ten years for CAs, one year for leaf certificates.
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        Self { ca: DAY * 3650, leaf: DAY * 365 }
    }
}

/// A certificate and its private key, PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCert {
    /// One X.509 certificate, without a chain.
    pub cert: String,
    /// An unencrypted ECDSA P-256 key in PKCS#8 format.
    pub key: Secret,
}

/// Certificates are valid from this long before their creation, because the clocks of nodes may be behind the host's.
pub(super) const BACK_DATED: SignedDuration = SignedDuration::from_mins(10);

/// Why a stored key or CA cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("not a PKCS#8 PEM of an ECDSA P-256 key")]
    Key,
    #[error(transparent)]
    CaCertificate(rcgen::Error),
}

/// A new private key, PKCS#8 PEM.
pub(super) fn key() -> Result<Secret, PkiError> {
    // The default curve of `KeyPair::generate` is not stable: P-256 in rcgen 0.14.10, and P-384 in 0.14.12.
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| failed("a key", &error))?;
    Ok(Secret::new(pair.serialize_pem()))
}

/// Random bytes from the operating system.
pub(super) fn random<const N: usize>() -> Result<[u8; N], PkiError> {
    let mut bytes = [0; N];
    rand::rngs::SysRng.try_fill_bytes(&mut bytes).map_err(|error| failed("random bytes", &error))?;
    Ok(bytes)
}

/// The public key as PEM, for the API server's `--service-account-key-file`. That flag does not accept private EC keys in PKCS#8
/// format, which is what we use.
pub(super) fn public_key(key: &Secret) -> Result<String, LoadError> {
    Ok(load_key(key)?.public_key_pem())
}

/// The public key as DER-encoded SubjectPublicKeyInfo, as certificates contain it.
pub(super) fn public_key_der(key: &Secret) -> Result<Vec<u8>, LoadError> {
    Ok(load_key(key)?.subject_public_key_info())
}

fn load_key(key: &Secret) -> Result<KeyPair, LoadError> {
    KeyPair::from_pkcs8_pem_and_sign_algo(key.expose(), &PKCS_ECDSA_P256_SHA256).map_err(|_| LoadError::Key)
}

/// A CA with its private key loaded. Keep it only as long as needed.
pub(super) struct Authority {
    ca: Ca,
    not_after: Timestamp,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Creates the self-signed certificate of `ca` for an existing key.
    pub(crate) fn certificate(ca: Ca, key: &Secret, now: Timestamp, lifetime: Duration) -> Result<String, PkiError> {
        let pair = load_key(key).map_err(|error| failed(&format!("{ca}'s certificate"), &error))?;
        let mut params = params(ca.common_name(), &[], now, end(ca.common_name(), now, lifetime)?)?;
        // It may sign only leaf certificates.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(params.self_signed(&pair).map_err(|error| failed(ca.common_name(), &error))?.pem())
    }

    /// Loads a CA from PEM. The caller must ensure that the key belongs to the certificate and that `not_after` is its expiry.
    pub(crate) fn load(ca: Ca, cert: &str, key: &Secret, not_after: Timestamp) -> Result<Authority, LoadError> {
        let issuer = Issuer::from_ca_cert_pem(cert, load_key(key)?).map_err(LoadError::CaCertificate)?;
        Ok(Authority { ca, not_after, issuer })
    }

    /// Signs the planned certificate for an existing key.
    pub(crate) fn sign(&self, plan: &CertPlan, key: &Secret, now: Timestamp, lifetime: Duration) -> Result<String, PkiError> {
        if plan.ca != self.ca {
            return Err(PkiError::plan(&plan.id, "it belongs to another CA"));
        }
        let what = format!("certificate {}", plan.id);
        if self.not_after <= now {
            let reason = format!("its CA, {}, expired at {}", self.ca.common_name(), self.not_after);
            return Err(PkiError::Make { what, reason });
        }
        let pair = load_key(key).map_err(|error| failed(&what, &error))?;
        let end = end(&plan.id, now, lifetime)?.min(self.not_after);
        let mut params = params(&plan.common_name, &plan.organizations, now, end)?;
        for name in &plan.dns_names {
            let name = name.as_str().try_into().map_err(|_| PkiError::plan(&plan.id, "a DNS name is not ASCII"))?;
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        params.subject_alt_names.extend(plan.ips.iter().map(|ip| SanType::IpAddress(IpAddr::V4(*ip))));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = plan.usages.iter().copied().map(extended).collect();
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&pair, &self.issuer).map_err(|error| failed(&plan.id, &error))?.pem())
    }
}

fn extended(usage: Usage) -> ExtendedKeyUsagePurpose {
    match usage {
        Usage::Server => ExtendedKeyUsagePurpose::ServerAuth,
        Usage::Client => ExtendedKeyUsagePurpose::ClientAuth,
    }
}

/// Sets every field for which `rcgen` has an unsuitable default, such as its name and a validity from 1975 to 4096.
fn params(common_name: &str, organizations: &[String], now: Timestamp, end: Timestamp) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    match organizations {
        [] => {}
        [organization] => params.distinguished_name.push(DnType::OrganizationName, organization.as_str()),
        _ => {
            let why = "more than one organization in a subject is not supported".to_owned();
            return Err(PkiError::Plan { id: common_name.to_owned(), why });
        }
    }
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date(common_name, now.checked_sub(BACK_DATED).map_err(|error| failed(common_name, &error))?)?;
    params.not_after = date(common_name, end)?;
    params.serial_number = Some(SerialNumber::from_slice(&serial()?));
    Ok(params)
}

/// A random, positive serial number that is always 16 bytes long.
pub(super) fn serial() -> Result<[u8; 16], PkiError> {
    let mut serial = random::<16>()?;
    // The highest bit is the sign. Setting the next one rules out a leading zero byte, which DER would drop.
    serial[0] = serial[0] & 0x7f | 0x40;
    Ok(serial)
}

fn end(what: &str, now: Timestamp, lifetime: Duration) -> Result<Timestamp, PkiError> {
    now.checked_add(lifetime).map_err(|error| failed(what, &error))
}

fn date(what: &str, at: Timestamp) -> Result<OffsetDateTime, PkiError> {
    OffsetDateTime::from_unix_timestamp(at.as_second()).map_err(|error| failed(what, &error))
}

fn failed(what: &str, error: &dyn std::fmt::Display) -> PkiError {
    PkiError::Make { what: what.to_owned(), reason: error.to_string() }
}
