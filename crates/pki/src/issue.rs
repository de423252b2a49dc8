//! Issues certificates that are not in the plan: for users, and for approved CertificateSigningRequests. Does not store them.
//! Uses `x509-cert`, because `rcgen` supports only one organization in a subject.

use super::make::{self, BACK_DATED, KeyCert, Lifetimes};
use super::request::{CLIENT_AUTH, Content, Signer, SigningRefusal, extensions, validate_request};
use super::{Keyring, PkiError, check};
use jiff::Timestamp;
use ktcw_model::plan::Ca;
use p256::ecdsa::{DerSignature, SigningKey};
use p256::pkcs8::DecodePrivateKey;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::builder::profile::BuilderProfile;
use x509_cert::builder::{Builder, CertificateBuilder};
use x509_cert::der::asn1::{Any, SetOfVec, Utf8StringRef};
use x509_cert::der::oid::db::rfc4519::{COMMON_NAME, ORGANIZATION_NAME};
use x509_cert::der::pem::LineEnding;
use x509_cert::der::{self, Decode, DecodePem, Encode, EncodePem};
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName, SubjectKeyIdentifier,
};
use x509_cert::ext::{Extension, ToExtension};
use x509_cert::name::{Name, RdnSequence, RelativeDistinguishedName};
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::SubjectPublicKeyInfoRef;
use x509_cert::time::{Time, Validity};
use x509_cert::{Certificate, SubjectPublicKeyInfo, TbsCertificate};

/// The fields of a CertificateSigningRequest that a signer uses.
#[derive(Debug, Clone, Copy)]
pub struct SigningRequest<'a> {
    /// `spec.signerName`, which selects the rules that the request must meet.
    pub signer: Signer,
    /// `spec.request`: PKCS#10, PEM.
    pub pem: &'a str,
    /// `spec.usages`, such as `client auth`.
    pub usages: &'a [String],
    /// `spec.expirationSeconds`. Limited to between ten minutes and a year. Default: a year.
    pub lifetime: Option<Duration>,
}

impl SigningRequest<'_> {
    /// Why the request cannot be issued, or `None` if it can.
    pub fn refusal(&self) -> Option<SigningRefusal> {
        validate_request(self.signer, self.pem, self.usages).err()
    }
}

/// An issued certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    /// The certificate, in PEM.
    pub cert: String,
    /// The subject in the format of RFC 4514, for example `CN=jane,O=dev`. The requester chose it, so do not trust it.
    pub subject: String,
    /// When it expires, in full seconds. This is never later than the expiry of the CA.
    pub not_after: Timestamp,
}

/// Why a signing request got no certificate, and whether a retry makes sense.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The request breaks a rule of its signer and can never be issued.
    #[error("{0}")]
    Refused(SigningRefusal),
    /// Issuing failed. A retry may succeed.
    #[error(transparent)]
    Pki(#[from] PkiError),
}

/// A Kubernetes user. The name and the groups become the common name and the organizations of the client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    name: String,
    groups: Vec<String>,
}

impl User {
    /// Checks that the name and the groups can go into a client certificate.
    ///
    /// # Errors
    /// A message about the first name that is blank, is longer than 64 bytes, has control characters or starts with `system:`.
    pub fn new(name: &str, groups: &[String]) -> Result<User, String> {
        check_name("user", name)?;
        groups.iter().try_for_each(|group| check_name("group", group))?;
        Ok(User { name: name.to_owned(), groups: groups.to_vec() })
    }

    fn subject(&self) -> der::Result<Name> {
        let organizations = self.groups.iter().map(|group| (ORGANIZATION_NAME, group));
        let mut parts = Vec::new();
        for (oid, text) in organizations.chain([(COMMON_NAME, &self.name)]) {
            let attribute = AttributeTypeAndValue { oid, value: Any::from(Utf8StringRef::new(text)?) };
            parts.push(RelativeDistinguishedName::from(SetOfVec::try_from(vec![attribute])?));
        }
        Name::from_der(&RdnSequence::from(parts).to_der()?)
    }
}

/// The maximum length of common names and organizations (`ub-common-name` in X.520).
const MAX_NAME_LEN: usize = 64;

fn check_name(kind: &str, name: &str) -> Result<(), String> {
    let reason = if name.trim().is_empty() {
        "it is empty".to_owned()
    } else if name.len() > MAX_NAME_LEN {
        format!("it has {} bytes, and the limit is {MAX_NAME_LEN}", name.len())
    } else if name.chars().any(char::is_control) {
        "it contains control characters".to_owned()
    } else if name.starts_with("system:") {
        "names that start with system: are reserved for Kubernetes".to_owned()
    } else {
        return Ok(());
    };
    Err(format!("invalid {kind} name {name:?}: {reason}"))
}

impl Keyring {
    /// Issues the certificate for an approved request.
    ///
    /// # Errors
    /// [`RequestError::Refused`] if the request is malformed or breaks a rule of its signer. [`RequestError::Pki`] if the CA cannot
    /// sign, as in [`Keyring::issue_user`].
    pub fn issue_requested(&self, request: &SigningRequest<'_>, now: Timestamp) -> Result<Issued, RequestError> {
        let content = validate_request(request.signer, request.pem, request.usages).map_err(RequestError::Refused)?;
        Ok(self.sign(&content, now, clamp_lifetime(request.lifetime))?)
    }

    /// Issues a client certificate with a new key for a user, and returns when it expires: after `lifetime`, or with the CA if
    /// that is earlier.
    ///
    /// # Errors
    /// [`PkiError::Unusable`] if the CA's certificate is missing, [`PkiError::File`] if its key cannot be read, and [`PkiError::Make`]
    /// if the CA has expired or cannot be parsed, or `lifetime` is out of range.
    pub fn issue_user(&self, user: &User, now: Timestamp, lifetime: Duration) -> Result<(KeyCert, Timestamp), PkiError> {
        let key = make::key()?;
        let public_key = make::public_key_der(&key).map_err(failed)?;
        let (key_usages, purposes) = extensions(&BTreeSet::from(["digital signature", CLIENT_AUTH])).map_err(failed)?;
        let content = Content {
            subject: user.subject().map_err(failed)?,
            public_key: SubjectPublicKeyInfo::from_der(&public_key).map_err(failed)?,
            alternative_names: Vec::new(),
            key_usages,
            purposes,
        };
        let issued = self.sign(&content, now, lifetime)?;
        Ok((KeyCert { cert: issued.cert, key }, issued.not_after))
    }

    /// Signs a leaf certificate with the Kubernetes CA. It expires after `lifetime`, or with the CA if that is earlier.
    fn sign(&self, content: &Content, now: Timestamp, lifetime: Duration) -> Result<Issued, PkiError> {
        let authority = self.authority_pair(Ca::Kubernetes)?;
        let ca = Certificate::from_pem(&authority.cert).map_err(failed)?;
        let key = SigningKey::from_pkcs8_pem(authority.key.expose()).map_err(failed)?;
        let ca_end = check::not_after(&authority.cert).ok_or_else(|| failed("the CA certificate cannot be read"))?;
        if now >= ca_end {
            return Err(failed(format!("the cluster's CA expired at {ca_end}")));
        }
        let not_after = now.checked_add(lifetime).map_err(failed)?.min(ca_end);
        // Certificates store times in full seconds.
        let not_after = Timestamp::from_second(not_after.as_second()).map_err(failed)?;
        let begin = now.checked_sub(BACK_DATED).map_err(failed)?;
        let validity = Validity::new(time(begin).map_err(failed)?, time(not_after).map_err(failed)?);
        let serial = SerialNumber::new(&make::serial()?).map_err(failed)?;
        let profile = Leaf { ca: ca.tbs_certificate(), content };
        let builder = CertificateBuilder::new(profile, serial, validity, content.public_key.clone()).map_err(failed)?;
        let cert = builder.build::<_, DerSignature>(&key).map_err(failed)?;
        Ok(Issued { cert: cert.to_pem(LineEnding::LF).map_err(failed)?, subject: content.subject.to_string(), not_after })
    }
}

/// Limits a requested lifetime as the controller manager does: at least ten minutes, at most its `--cluster-signing-duration`,
/// which is a year by default.
fn clamp_lifetime(requested: Option<Duration>) -> Duration {
    const MIN: Duration = Duration::from_secs(10 * 60);
    let max = Lifetimes::default().leaf;
    requested.map_or(max, |requested| requested.clamp(MIN, max))
}

fn time(at: Timestamp) -> der::Result<Time> {
    let seconds = u64::try_from(at.as_second()).map_err(|_| der::ErrorKind::DateTime)?;
    Ok(der::DateTime::from_unix_duration(Duration::from_secs(seconds))?.into())
}

fn failed(reason: impl Display) -> PkiError {
    PkiError::Make { what: "a certificate".to_owned(), reason: reason.to_string() }
}

/// Issuer, subject and extensions of a leaf certificate.
struct Leaf<'a> {
    ca: &'a TbsCertificate,
    content: &'a Content,
}

impl BuilderProfile for Leaf<'_> {
    fn get_issuer(&self, _subject: &Name) -> Name {
        self.ca.subject().clone()
    }

    fn get_subject(&self) -> Name {
        self.content.subject.clone()
    }

    fn build_extensions(
        &self,
        _key: SubjectPublicKeyInfoRef<'_>,
        _ca_key: SubjectPublicKeyInfoRef<'_>,
        _certificate: &TbsCertificate,
    ) -> x509_cert::builder::Result<Vec<Extension>> {
        let Content { subject, alternative_names, key_usages, purposes, .. } = self.content;
        let mut extensions = vec![(true, &BasicConstraints { ca: false, path_len_constraint: None }).to_extension(subject, &[])?];
        // Copied from the CA's certificate, because there are several ways to derive it from the key.
        if let Some((_, SubjectKeyIdentifier(id))) = self.ca.get_extension::<SubjectKeyIdentifier>()? {
            let id = AuthorityKeyIdentifier { key_identifier: Some(id), ..Default::default() };
            extensions.push(id.to_extension(subject, &[])?);
        }
        if !key_usages.is_empty() {
            extensions.push(KeyUsage(*key_usages).to_extension(subject, &[])?);
        }
        if !purposes.is_empty() {
            extensions.push(ExtendedKeyUsage(purposes.clone()).to_extension(subject, &[])?);
        }
        if !alternative_names.is_empty() {
            extensions.push(SubjectAltName(alternative_names.clone()).to_extension(subject, &[])?);
        }
        Ok(extensions)
    }
}

#[cfg(test)]
mod tests;
