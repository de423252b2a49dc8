//! Validates certificate signing requests by the rules of Kubernetes' built-in signers.

use std::collections::BTreeSet;
use x509_cert::SubjectPublicKeyInfo;
use x509_cert::der::Decode;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::flagset::FlagSet;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc4519::{COMMON_NAME, ORGANIZATION_NAME};
use x509_cert::ext::pkix::name::{DirectoryString, GeneralName, GeneralNames};
use x509_cert::ext::pkix::{KeyUsages, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::request::{CertReq, ExtensionReq};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::prelude::FromDer;

/// Kubernetes' built-in signers for its own CA. The rules are from the controller manager (`pkg/controller/certificates/signer`
/// and `pkg/apis/certificates/helpers.go`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signer {
    /// Client certificates for the API server.
    ApiserverClient,
    /// Client certificates with which kubelets connect to the API server.
    KubeletClient,
    /// Server certificates of kubelets.
    KubeletServing,
    /// Requests from before signers had names.
    LegacyUnknown,
}

impl Signer {
    /// The signer with this `spec.signerName`. Returns `None` for a custom signer, which is not handled here.
    pub fn from_name(name: &str) -> Option<Signer> {
        match name {
            "kubernetes.io/kube-apiserver-client" => Some(Signer::ApiserverClient),
            "kubernetes.io/kube-apiserver-client-kubelet" => Some(Signer::KubeletClient),
            "kubernetes.io/kubelet-serving" => Some(Signer::KubeletServing),
            "kubernetes.io/legacy-unknown" => Some(Signer::LegacyUnknown),
            _ => None,
        }
    }
}

/// The rule that a request breaks.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SigningRefusal {
    /// `spec.request` contains no valid PEM block.
    #[error("the request is not PEM")]
    NotPem,
    /// The PEM block is not a request. Holds the block's label.
    #[error("the request's PEM block is a {0:?}, not a CERTIFICATE REQUEST")]
    OtherPemBlock(String),
    /// The PEM block cannot be parsed. Holds the parser's error, if it has a useful one.
    #[error("the request is not PKCS#10{}", .0.as_ref().map(|error| format!(": {error}")).unwrap_or_default())]
    NotPkcs10(Option<String>),
    /// The request's signature uses an algorithm that cannot be verified here.
    #[error("unsupported key type; supported: RSA with at least 2048 bits, ECDSA P-256 and P-384, Ed25519")]
    UnsupportedKey,
    /// The signature does not prove that the requester has the private key.
    #[error("the request is not signed with its own key")]
    WrongSignature,
    /// A common name or an organization is not an X.520 `DirectoryString`.
    #[error("the subject contains a name that is not text")]
    SubjectNotText,
    /// The extensions or their alternative names are not valid DER. Holds the parser's error.
    #[error("the requested extensions cannot be read: {0}")]
    UnreadableExtensions(String),
    /// Holds a value of `spec.usages` that Kubernetes does not define.
    #[error("unknown usage {0:?}")]
    UnknownUsage(String),
    /// [`Signer::ApiserverClient`] refuses the group `system:masters`, because its rights cannot be revoked.
    #[error("a client certificate must not be for the group system:masters")]
    MastersGroup,
    /// [`Signer::ApiserverClient`] allows only `digital signature`, `key encipherment` and `client auth`. Holds the offending usage.
    #[error("a client certificate must not have the usage {0:?}")]
    ForbiddenUsage(String),
    /// [`Signer::ApiserverClient`] requires the usage `client auth`.
    #[error("a client certificate needs the usage {:?}", CLIENT_AUTH)]
    NoClientAuth,
    /// Both signers for kubelets require `system:nodes` as the only organization.
    #[error("a kubelet's certificate must be for the organization system:nodes and no other")]
    KubeletOrganization,
    /// Both signers for kubelets require exactly one common name, which starts with `system:node:`.
    #[error("the common name of a kubelet's certificate must start with system:node:")]
    KubeletName,
    /// Both signers for kubelets require `digital signature` and their purpose, and allow only `key encipherment` in addition.
    #[error("the usages must be {:?} and {purpose:?}, with or without {:?}", SIGNATURE, ENCIPHERMENT)]
    KubeletUsages {
        /// `client auth` or `server auth`, depending on the signer.
        purpose: &'static str,
    },
    /// [`Signer::KubeletClient`] allows no subject alternative names.
    #[error("a kubelet's client certificate must have no subject alternative names")]
    ClientWithNames,
    /// [`Signer::KubeletServing`] requires a name by which clients can verify the server.
    #[error("a kubelet's serving certificate needs a DNS name or an IP address")]
    ServerWithoutNames,
    /// [`Signer::KubeletServing`] allows no email addresses or URIs as alternative names.
    #[error("a kubelet's serving certificate must have only DNS names and IP addresses")]
    ServerWithOtherNames,
}

/// The content of a certificate, except for its issuer, dates and serial number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Content {
    pub subject: Name,
    pub public_key: SubjectPublicKeyInfo,
    pub alternative_names: GeneralNames,
    /// The key usages. If there are none, the certificate does not have this extension.
    pub key_usages: FlagSet<KeyUsages>,
    /// Extended key usages. If empty, the certificate does not have this extension.
    pub purposes: Vec<ObjectIdentifier>,
}

/// Validates a request (PKCS#10, PEM) and its `spec.usages` and returns the content of the certificate. The error names the
/// broken rule. Also verifies the request's signature, which proves that the requester has the private key.
pub(super) fn validate_request(signer: Signer, pem: &str, usages: &[String]) -> Result<Content, SigningRefusal> {
    let der = decode(pem)?;
    let request = CertReq::from_der(&der).map_err(|error| SigningRefusal::NotPkcs10(Some(error.to_string())))?;
    let subject = Subject::read(&request.info.subject)?;
    let alternative_names = alternative_names(&request)?;
    verify_signature(&der)?;
    let usages: BTreeSet<&str> = usages.iter().map(String::as_str).collect();
    match signer {
        Signer::ApiserverClient => check_client(&subject, &usages)?,
        Signer::KubeletClient => {
            check_kubelet(&subject, &usages, CLIENT_AUTH)?;
            if !alternative_names.is_empty() {
                return Err(SigningRefusal::ClientWithNames);
            }
        }
        Signer::KubeletServing => {
            check_kubelet(&subject, &usages, SERVER_AUTH)?;
            check_server_names(&alternative_names)?;
        }
        Signer::LegacyUnknown => {}
    }
    let (key_usages, purposes) = extensions(&usages)?;
    Ok(Content { subject: request.info.subject, public_key: request.info.public_key, alternative_names, key_usages, purposes })
}

const SIGNATURE: &str = "digital signature";
const ENCIPHERMENT: &str = "key encipherment";
const SERVER_AUTH: &str = "server auth";
pub(super) const CLIENT_AUTH: &str = "client auth";

/// Values of `spec.usages` that belong to the key usage extension.
const KEY_USAGES: [(&str, KeyUsages); 10] = [
    ("signing", KeyUsages::DigitalSignature),
    (SIGNATURE, KeyUsages::DigitalSignature),
    ("content commitment", KeyUsages::NonRepudiation),
    (ENCIPHERMENT, KeyUsages::KeyEncipherment),
    ("key agreement", KeyUsages::KeyAgreement),
    ("data encipherment", KeyUsages::DataEncipherment),
    ("cert sign", KeyUsages::KeyCertSign),
    ("crl sign", KeyUsages::CRLSign),
    ("encipher only", KeyUsages::EncipherOnly),
    ("decipher only", KeyUsages::DecipherOnly),
];

/// Values of `spec.usages` that are extended key usages, with the object identifiers that Go's `crypto/x509` uses.
const PURPOSES: [(&str, ObjectIdentifier); 13] = [
    ("any", ObjectIdentifier::new_unwrap("2.5.29.37.0")),
    (SERVER_AUTH, ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1")),
    (CLIENT_AUTH, ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2")),
    ("code signing", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.3")),
    ("email protection", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.4")),
    ("s/mime", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.4")),
    ("ipsec end system", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.5")),
    ("ipsec tunnel", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.6")),
    ("ipsec user", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.7")),
    ("timestamping", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.8")),
    ("ocsp signing", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.9")),
    ("microsoft sgc", ObjectIdentifier::new_unwrap("1.3.6.1.4.1.311.10.3.3")),
    ("netscape sgc", ObjectIdentifier::new_unwrap("2.16.840.1.113730.4.1")),
];

/// Splits usages into the key usage and extended key usage extensions.
pub(super) fn extensions(usages: &BTreeSet<&str>) -> Result<(FlagSet<KeyUsages>, Vec<ObjectIdentifier>), SigningRefusal> {
    let mut key_usages = FlagSet::default();
    let mut purposes = BTreeSet::new();
    for usage in usages {
        if let Some((_, flag)) = KEY_USAGES.iter().find(|(name, _)| name == usage) {
            key_usages |= *flag;
        } else if let Some((_, purpose)) = PURPOSES.iter().find(|(name, _)| name == usage) {
            purposes.insert(*purpose);
        } else {
            return Err(SigningRefusal::UnknownUsage((*usage).to_owned()));
        }
    }
    Ok((key_usages, purposes.into_iter().collect()))
}

fn decode(pem: &str) -> Result<Vec<u8>, SigningRefusal> {
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|_| SigningRefusal::NotPem)?;
    if block.label != "CERTIFICATE REQUEST" {
        return Err(SigningRefusal::OtherPemBlock(block.label));
    }
    Ok(block.contents)
}

/// Checks that the request is signed with the private key that belongs to its public key.
fn verify_signature(der: &[u8]) -> Result<(), SigningRefusal> {
    let (_, request) = X509CertificationRequest::from_der(der).map_err(|_| SigningRefusal::NotPkcs10(None))?;
    request.verify_signature().map_err(|error| match error {
        X509Error::SignatureUnsupportedAlgorithm => SigningRefusal::UnsupportedKey,
        _ => SigningRefusal::WrongSignature,
    })
}

/// The parts of a subject that the API server uses as the user name and groups.
struct Subject {
    common_names: Vec<String>,
    organizations: Vec<String>,
}

impl Subject {
    fn read(name: &Name) -> Result<Subject, SigningRefusal> {
        Ok(Subject {
            common_names: attribute_texts(name, COMMON_NAME)?,
            organizations: attribute_texts(name, ORGANIZATION_NAME)?,
        })
    }
}

/// The values of all attributes of one type in a subject.
fn attribute_texts(name: &Name, oid: ObjectIdentifier) -> Result<Vec<String>, SigningRefusal> {
    let attributes = name.iter().filter(|attribute| attribute.oid == oid);
    let texts = attributes.map(|attribute| DirectoryString::try_from(&attribute.value).map(String::from));
    texts.collect::<Result<_, _>>().map_err(|_| SigningRefusal::SubjectNotText)
}

/// The requested DNS names, IP addresses, email addresses and URIs. Like Kubernetes, ignores other kinds of names.
fn alternative_names(request: &CertReq) -> Result<GeneralNames, SigningRefusal> {
    let unreadable = |error: x509_cert::der::Error| SigningRefusal::UnreadableExtensions(error.to_string());
    let mut names = GeneralNames::new();
    for attribute in request.info.attributes.iter().filter(|attribute| attribute.oid == ExtensionReq::OID) {
        for value in attribute.values.iter() {
            let ExtensionReq(extensions) = value.decode_as::<ExtensionReq>().map_err(unreadable)?;
            for extension in extensions.iter().filter(|extension| extension.extn_id == SubjectAltName::OID) {
                names.extend(SubjectAltName::from_der(extension.extn_value.as_bytes()).map_err(unreadable)?.0);
            }
        }
    }
    names.retain(|name| {
        use GeneralName::{DnsName, IpAddress, Rfc822Name, UniformResourceIdentifier};
        matches!(name, DnsName(_) | IpAddress(_) | Rfc822Name(_) | UniformResourceIdentifier(_))
    });
    Ok(names)
}

/// The rules of [`Signer::ApiserverClient`].
fn check_client(subject: &Subject, usages: &BTreeSet<&str>) -> Result<(), SigningRefusal> {
    // Kubernetes rejects this group with the admission plugin CertificateSubjectRestriction, because its rights cannot be
    // revoked.
    if subject.organizations.iter().any(|group| group == "system:masters") {
        return Err(SigningRefusal::MastersGroup);
    }
    if let Some(usage) = usages.iter().find(|usage| ![SIGNATURE, ENCIPHERMENT, CLIENT_AUTH].contains(usage)) {
        return Err(SigningRefusal::ForbiddenUsage((*usage).to_owned()));
    }
    if !usages.contains(CLIENT_AUTH) {
        return Err(SigningRefusal::NoClientAuth);
    }
    Ok(())
}

/// The rules that both signers for kubelets share. `purpose` is the only allowed extended key usage.
fn check_kubelet(subject: &Subject, usages: &BTreeSet<&str>, purpose: &'static str) -> Result<(), SigningRefusal> {
    if subject.organizations != ["system:nodes"] {
        return Err(SigningRefusal::KubeletOrganization);
    }
    if !matches!(subject.common_names.as_slice(), [name] if name.starts_with("system:node:")) {
        return Err(SigningRefusal::KubeletName);
    }
    let required = BTreeSet::from([SIGNATURE, purpose]);
    let with_encipherment = BTreeSet::from([SIGNATURE, ENCIPHERMENT, purpose]);
    if *usages != required && *usages != with_encipherment {
        return Err(SigningRefusal::KubeletUsages { purpose });
    }
    Ok(())
}

/// Checks that a kubelet's serving certificate has at least one name, and only DNS names and IP addresses.
fn check_server_names(names: &GeneralNames) -> Result<(), SigningRefusal> {
    if names.is_empty() {
        return Err(SigningRefusal::ServerWithoutNames);
    }
    if !names.iter().all(|name| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_))) {
        return Err(SigningRefusal::ServerWithOtherNames);
    }
    Ok(())
}
