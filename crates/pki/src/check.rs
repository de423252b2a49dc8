//! Compares certificates (PEM) with their plans. Does not read files or the clock.

use jiff::Timestamp;
use ktcw_model::plan::{Ca, CertPlan, Usage};
use ktcw_model::spec::NodeName;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate};

/// A certificate that expires in fewer days than this causes a warning.
pub(crate) const SOON_DAYS: i64 = 30;

/// A problem with one certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Id of the `CertPlan`, or name of the CA.
    pub cert: String,
    /// What is wrong. A certificate with several problems has one finding for each.
    #[serde(flatten)]
    pub problem: CertificateProblem,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.cert, self.problem)
    }
}

/// A way in which a certificate differs from its plan, or does not work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[serde(tag = "problem", rename_all = "kebab-case")]
pub enum CertificateProblem {
    /// A planned certificate or private key does not exist.
    #[error("missing")]
    Missing,
    /// The text is not exactly one X.509 certificate in PEM.
    #[error("not a certificate: {reason}")]
    Unreadable {
        /// What the parser found, such as `no PEM block`.
        reason: String,
    },
    /// A peer that trusts the planned CA would reject it. This includes a CA certificate that is unreadable or expired.
    #[error("not signed by {ca}: {reason}")]
    Chain {
        /// The CA that should have signed it.
        ca: Ca,
        /// Why the verification failed.
        reason: String,
    },
    /// The subject, from which Kubernetes takes the user and groups, differs from the plan. The order of its parts is ignored.
    #[error("subject is {seen}, expected {planned}")]
    Subject {
        /// The expected attributes, sorted: `CN=system:node:worker-0, O=system:nodes`.
        planned: String,
        /// The certificate's attributes, in its own order.
        seen: String,
    },
    /// The subject alternative names differ from the plan.
    #[error("wrong subject alternative names:{}{}", listed(" missing", .missing), listed(" unexpected", .unplanned))]
    Names {
        /// Planned DNS names and IP addresses that the certificate lacks.
        missing: Vec<String>,
        /// Names in the certificate that the plan does not have.
        unplanned: Vec<String>,
    },
    /// The extended key usages differ from the plan.
    #[error("extended key usage is {seen}, expected {planned}")]
    Usages {
        /// The expected usages, such as `client and server`.
        planned: String,
        /// The certificate's usages in the same form, or `no usage`.
        seen: String,
    },
    /// A leaf certificate has the CA flag or the key usage `keyCertSign`.
    #[error("leaf certificate that can sign other certificates")]
    Authority,
    /// A CA certificate lacks the CA flag or the key usage `keyCertSign`.
    #[error("CA certificate that cannot sign other certificates")]
    NotAuthority,
    /// A leaf certificate lacks the key usage `digitalSignature`.
    #[error("key usage lacks digitalSignature, which TLS requires")]
    KeyUsage,
    /// The public key is not on the curve P-256, which all planned certificates use.
    #[error("key is not ECDSA P-256")]
    KeyType,
    /// The stored private key cannot be parsed, or belongs to another public key.
    #[error("does not match its private key")]
    KeyMismatch,
    /// The validity starts after the time of the check.
    #[error("not valid before {from}")]
    NotYetValid {
        /// The certificate's `notBefore`.
        from: Timestamp,
    },
    /// The validity ended before the time of the check.
    #[error("expired at {at}")]
    Expired {
        /// The certificate's `notAfter`.
        at: Timestamp,
    },
    /// The validity ends in less than 30 days. This is only a warning.
    #[error("expires at {at}, in {days_left} days")]
    ExpiresSoon {
        /// The certificate's `notAfter`.
        at: Timestamp,
        /// Full days until then, 0 to 29.
        days_left: i64,
    },
}

impl CertificateProblem {
    /// Whether the certificate still works.
    pub fn is_warning(&self) -> bool {
        matches!(self, CertificateProblem::ExpiresSoon { .. })
    }
}

fn listed(label: &str, names: &[String]) -> String {
    if names.is_empty() { String::new() } else { format!("{label} {}", names.join(", ")) }
}

/// A row of `certs list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CertificateRow {
    /// Id of the `CertPlan`, or name of the CA.
    pub id: String,
    /// The CA that signed it. CAs are self-signed.
    pub ca: Ca,
    /// The node that it was issued for; `None` if it does not belong to a single node.
    pub node: Option<NodeName>,
    /// `O=system:nodes, CN=system:node:worker-0`
    pub subject: String,
    /// Subject alternative names, such as DNS names and IP addresses, sorted as text.
    pub sans: Vec<String>,
    /// Its extended key usages, without those that [`Usage`] cannot express.
    pub usages: Vec<Usage>,
    /// Start of the validity. We set it ten minutes before the time of issue, because the clocks of nodes may be behind.
    pub not_before: Timestamp,
    /// The last moment at which it is valid.
    pub not_after: Timestamp,
    /// Full days until it expires; negative if it has expired.
    pub days_left: i64,
    /// Serial number, lower-case hex.
    pub serial: String,
}

/// Checks a leaf certificate against its plan and its CA's certificate. Returns all problems.
pub fn check_leaf(pem: &str, ca_pem: &str, plan: &CertPlan, now: Timestamp) -> Vec<Finding> {
    problems(pem, ca_pem, plan, now).into_iter().map(|problem| Finding { cert: plan.id.clone(), problem }).collect()
}

/// Checks a CA certificate. Returns all problems.
pub fn check_ca(pem: &str, ca: Ca, now: Timestamp) -> Vec<Finding> {
    ca_problems(pem, ca, now).into_iter().map(|problem| Finding { cert: ca.common_name().to_owned(), problem }).collect()
}

/// Whether the certificate is for this public key (SubjectPublicKeyInfo, DER). `false` if it cannot be parsed.
pub fn carries_key(pem: &str, public_key: &[u8]) -> bool {
    with_certificate(pem, |cert| cert.public_key().raw == public_key).unwrap_or(false)
}

/// Parses a certificate for `certs list`.
///
/// # Errors
/// A finding with [`CertificateProblem::Unreadable`] if `pem` is not exactly one certificate. Dates and signature are not checked.
pub fn row(id: &str, ca: Ca, node: Option<NodeName>, pem: &str, now: Timestamp) -> Result<CertificateRow, Finding> {
    let cert =
        parse(pem).map_err(|reason| Finding { cert: id.to_owned(), problem: CertificateProblem::Unreadable { reason } })?;
    Ok(CertificateRow {
        id: id.to_owned(),
        ca,
        node,
        subject: cert.subject.join(", "),
        sans: cert.names.into_iter().collect(),
        usages: cert.usages.iter().filter_map(|usage| usage_from_name(usage)).collect(),
        not_before: cert.not_before,
        not_after: cert.not_after,
        days_left: days(now, cert.not_after),
        serial: cert.serial,
    })
}

/// When the certificate expires. `None` if it cannot be parsed.
pub(super) fn not_after(pem: &str) -> Option<Timestamp> {
    parse(pem).ok().map(|cert| cert.not_after)
}

fn problems(pem: &str, ca_pem: &str, plan: &CertPlan, now: Timestamp) -> Vec<CertificateProblem> {
    let cert = match parse(pem) {
        Ok(cert) => cert,
        Err(reason) => return vec![CertificateProblem::Unreadable { reason }],
    };
    let mut problems = Vec::new();
    if let Err(reason) = verify_chain(&cert, ca_pem, plan, now) {
        problems.push(CertificateProblem::Chain { ca: plan.ca, reason });
    }
    let mut planned: Vec<String> = plan.organizations.iter().map(|o| format!("O={o}")).collect();
    planned.push(format!("CN={}", plan.common_name));
    problems.extend(check_subject(&cert, planned));
    let names = |dns: &[String], ips: &[std::net::Ipv4Addr]| -> BTreeSet<String> {
        dns.iter().cloned().chain(ips.iter().map(ToString::to_string)).collect()
    };
    let planned = names(&plan.dns_names, &plan.ips);
    if planned != cert.names {
        problems.push(CertificateProblem::Names {
            missing: planned.difference(&cert.names).cloned().collect(),
            unplanned: cert.names.difference(&planned).cloned().collect(),
        });
    }
    let usages: BTreeSet<String> = plan.usages.iter().map(|usage| usage_name(*usage).to_owned()).collect();
    if usages != cert.usages {
        problems.push(CertificateProblem::Usages { planned: joined(&usages), seen: joined(&cert.usages) });
    }
    if cert.authority || cert.signs_certificates {
        problems.push(CertificateProblem::Authority);
    }
    if !cert.signs {
        problems.push(CertificateProblem::KeyUsage);
    }
    problems.extend(check_key_and_dates(&cert, now));
    problems
}

fn ca_problems(pem: &str, ca: Ca, now: Timestamp) -> Vec<CertificateProblem> {
    let cert = match parse(pem) {
        Ok(cert) => cert,
        Err(reason) => return vec![CertificateProblem::Unreadable { reason }],
    };
    let mut problems = Vec::new();
    problems.extend(check_subject(&cert, vec![format!("CN={ca}")]));
    if !cert.authority || !cert.signs_certificates {
        problems.push(CertificateProblem::NotAuthority);
    }
    problems.extend(check_key_and_dates(&cert, now));
    problems
}

fn check_subject(cert: &Parsed, mut planned: Vec<String>) -> Option<CertificateProblem> {
    let mut found = cert.subject.clone();
    found.sort();
    planned.sort();
    (found != planned).then(|| CertificateProblem::Subject { planned: planned.join(", "), seen: cert.subject.join(", ") })
}

fn check_key_and_dates(cert: &Parsed, now: Timestamp) -> impl Iterator<Item = CertificateProblem> {
    let days_left = days(now, cert.not_after);
    let time = if now < cert.not_before {
        Some(CertificateProblem::NotYetValid { from: cert.not_before })
    } else if now > cert.not_after {
        Some(CertificateProblem::Expired { at: cert.not_after })
    } else {
        (days_left < SOON_DAYS).then_some(CertificateProblem::ExpiresSoon { at: cert.not_after, days_left })
    };
    (!cert.p256).then_some(CertificateProblem::KeyType).into_iter().chain(time)
}

/// Verifies the signature as a TLS peer does, for each planned usage. Uses a time at which the leaf is valid, because its dates
/// are checked separately: an expired certificate of the wrong CA has two problems.
fn verify_chain(cert: &Parsed, ca_pem: &str, plan: &CertPlan, now: Timestamp) -> Result<(), String> {
    let authority = parse(ca_pem).map_err(|reason| format!("the CA certificate cannot be read: {reason}"))?;
    // webpki ignores the dates of a trust anchor, but Go, and so Kubernetes and etcd, checks them.
    if now < authority.not_before || now > authority.not_after {
        return Err(format!("the CA is valid from {} to {}", authority.not_before, authority.not_after));
    }
    let anchor_der = CertificateDer::from(authority.der);
    let anchor =
        webpki::anchor_from_trusted_cert(&anchor_der).map_err(|error| format!("the CA certificate cannot be used: {error}"))?;
    let leaf_der = CertificateDer::from(cert.der.clone());
    let leaf = EndEntityCert::try_from(&leaf_der).map_err(|error| error.to_string())?;
    let at = now.min(cert.not_after).max(cert.not_before).as_second();
    let at = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(at).unwrap_or_default()));
    let algorithms = [webpki::ring::ECDSA_P256_SHA256];
    let anchors = [anchor];
    let message = |error: webpki::Error| error.to_string();
    // A missing usage is reported separately, not as a broken chain.
    let usages: Vec<&Usage> = plan.usages.iter().filter(|usage| cert.usages.contains(usage_name(**usage))).collect();
    if usages.is_empty() {
        leaf.verify_for_usage(&algorithms, &anchors, &[], at, AnyUsage, None, None).map_err(message)?;
    }
    for usage in usages {
        let usage = match usage {
            Usage::Server => KeyUsage::server_auth(),
            Usage::Client => KeyUsage::client_auth(),
        };
        leaf.verify_for_usage(&algorithms, &anchors, &[], at, usage, None, None).map_err(message)?;
    }
    Ok(())
}

/// Accepts every extended key usage, to verify only the signature, issuer and constraints.
struct AnyUsage;

impl webpki::ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, _: webpki::KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

/// The relevant fields of a certificate.
struct Parsed {
    der: Vec<u8>,
    /// `O=…` and `CN=…` in the certificate's order. Other attributes have their object identifier as name.
    subject: Vec<String>,
    /// DNS names and IP addresses. Names of other kinds are included as a description, so that they count as unexpected.
    names: BTreeSet<String>,
    /// Extended key usages: `server`, `client`, `anything` or `something else`.
    usages: BTreeSet<String>,
    authority: bool,
    signs_certificates: bool,
    signs: bool,
    p256: bool,
    not_before: Timestamp,
    not_after: Timestamp,
    serial: String,
}

fn parse(pem: &str) -> Result<Parsed, String> {
    with_certificate(pem, parse_certificate)?
}

/// Parses text that must contain exactly one certificate, and passes it to `read`.
fn with_certificate<T>(pem: &str, read: impl FnOnce(&X509Certificate<'_>) -> T) -> Result<T, String> {
    if pem.matches("-----BEGIN ").count() > 1 {
        return Err("more than one PEM block".to_owned());
    }
    let (_, block) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).map_err(|_| "no PEM block".to_owned())?;
    if block.label != "CERTIFICATE" {
        return Err(format!("the PEM block is a {}", block.label));
    }
    let (rest, cert) = X509Certificate::from_der(&block.contents).map_err(|_| "invalid DER".to_owned())?;
    if !rest.is_empty() {
        return Err("extra bytes after the certificate".to_owned());
    }
    Ok(read(&cert))
}

fn parse_certificate(cert: &X509Certificate<'_>) -> Result<Parsed, String> {
    const CURVE_P256: &str = "1.2.840.10045.3.1.7";
    let mut parsed = Parsed {
        der: cert.as_raw().to_vec(),
        subject: Vec::new(),
        names: BTreeSet::new(),
        usages: BTreeSet::new(),
        authority: false,
        signs_certificates: false,
        signs: false,
        p256: cert
            .public_key()
            .algorithm
            .parameters
            .as_ref()
            .and_then(|p| p.as_oid().ok())
            .is_some_and(|o| o.to_id_string() == CURVE_P256),
        not_before: timestamp(cert.validity().not_before.timestamp())?,
        not_after: timestamp(cert.validity().not_after.timestamp())?,
        serial: cert.raw_serial().iter().map(|byte| format!("{byte:02x}")).collect(),
    };
    for attribute in cert.subject().iter_attributes() {
        let oid = attribute.attr_type().to_id_string();
        let name = match oid.as_str() {
            "2.5.4.3" => "CN",
            "2.5.4.10" => "O",
            other => other,
        };
        parsed.subject.push(format!("{name}={}", attribute.as_str().unwrap_or("(not text)")));
    }
    for extension in cert.extensions() {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(san) => parsed.names.extend(san.general_names.iter().map(name)),
            ParsedExtension::BasicConstraints(constraints) => parsed.authority = constraints.ca,
            ParsedExtension::KeyUsage(usage) => {
                parsed.signs_certificates = usage.key_cert_sign();
                parsed.signs = usage.digital_signature();
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let known = [(usage.server_auth, "server"), (usage.client_auth, "client"), (usage.any, "anything")];
                parsed.usages.extend(known.iter().filter(|(set, _)| *set).map(|(_, name)| (*name).to_owned()));
                let others = [usage.code_signing, usage.email_protection, usage.time_stamping, usage.ocsp_signing];
                if others.contains(&true) || !usage.other.is_empty() {
                    parsed.usages.insert("something else".to_owned());
                }
            }
            ParsedExtension::ParseError { .. } => return Err("an extension cannot be parsed".to_owned()),
            _ => {}
        }
    }
    Ok(parsed)
}

fn name(name: &GeneralName<'_>) -> String {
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

fn timestamp(seconds: i64) -> Result<Timestamp, String> {
    Timestamp::from_second(seconds).map_err(|_| "a date is out of range".to_owned())
}

/// Full days from `now`, rounded down: 0 is less than a day ahead, -1 less than a day ago.
fn days(now: Timestamp, until: Timestamp) -> i64 {
    (until.as_second() - now.as_second()).div_euclid(24 * 60 * 60)
}

fn usage_name(usage: Usage) -> &'static str {
    match usage {
        Usage::Server => "server",
        Usage::Client => "client",
    }
}

fn usage_from_name(name: &str) -> Option<Usage> {
    [Usage::Server, Usage::Client].into_iter().find(|usage| usage_name(*usage) == name)
}

fn joined(usages: &BTreeSet<String>) -> String {
    if usages.is_empty() { "no usage".to_owned() } else { usages.iter().map(String::as_str).collect::<Vec<_>>().join(" and ") }
}

#[cfg(test)]
mod tests;
