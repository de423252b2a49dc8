//! Compares certificates (PEM) with their plans. Does not read files or the clock.

mod parse;

use jiff::Timestamp;
use ktcw_model::plan::{Ca, CertPlan, Usage};
use ktcw_model::spec::NodeName;
use parse::{Parsed, parse, with_certificate};
use rustls::pki_types::{CertificateDer, UnixTime};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage};

/// A certificate that expires in fewer days than this causes a warning.
pub(crate) const SOON_DAYS: i64 = 30;

/// A problem with one certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The id of the `CertPlan`, or the name of the CA.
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
    /// The id of the `CertPlan`, or the name of the CA.
    pub id: String,
    /// The CA that signed it. CAs are self-signed.
    pub ca: Ca,
    /// The node that it was issued for; `None` if it does not belong to a single node.
    pub node: Option<NodeName>,
    /// The subject, such as `O=system:nodes, CN=system:node:worker-0`.
    pub subject: String,
    /// Subject alternative names, such as DNS names and IP addresses, sorted as text.
    pub sans: Vec<String>,
    /// Its extended key usages, without those that [`Usage`] cannot express.
    pub usages: Vec<Usage>,
    /// The start of the validity. We set it ten minutes before the time of issue, because the clocks of nodes may be behind.
    pub not_before: Timestamp,
    /// The last moment at which it is valid.
    pub not_after: Timestamp,
    /// Full days until it expires; negative if it has expired.
    pub days_left: i64,
    /// The serial number, in lower-case hex.
    pub serial: String,
}

/// Checks a leaf certificate against its plan and its CA's certificate. Returns all problems.
pub fn check_leaf(pem: &str, ca_pem: &str, plan: &CertPlan, now: Timestamp) -> Vec<Finding> {
    leaf_problems(pem, ca_pem, plan, now).into_iter().map(|problem| Finding { cert: plan.id.clone(), problem }).collect()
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
    let cert = parse(pem).map_err(|error| Finding {
        cert: id.to_owned(),
        problem: CertificateProblem::Unreadable { reason: error.to_string() },
    })?;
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

/// Checks the signature, subject, names, usages, key type and dates of a leaf certificate, in this order.
fn leaf_problems(pem: &str, ca_pem: &str, plan: &CertPlan, now: Timestamp) -> Vec<CertificateProblem> {
    let cert = match parse(pem) {
        Ok(cert) => cert,
        Err(error) => return vec![CertificateProblem::Unreadable { reason: error.to_string() }],
    };
    let mut problems = Vec::new();
    if let Err(error) = verify_chain(&cert, ca_pem, plan, now) {
        problems.push(CertificateProblem::Chain { ca: plan.ca, reason: error.to_string() });
    }
    let mut subject: Vec<String> = plan.organizations.iter().map(|organization| format!("O={organization}")).collect();
    subject.push(format!("CN={}", plan.common_name));
    problems.extend(check_subject(&cert, subject));
    problems.extend(check_names(&cert, plan));
    problems.extend(check_usages(&cert, plan));
    if cert.is_authority || cert.signs_certificates {
        problems.push(CertificateProblem::Authority);
    }
    if !cert.has_digital_signature {
        problems.push(CertificateProblem::KeyUsage);
    }
    problems.extend(check_key_and_dates(&cert, now));
    problems
}

fn ca_problems(pem: &str, ca: Ca, now: Timestamp) -> Vec<CertificateProblem> {
    let cert = match parse(pem) {
        Ok(cert) => cert,
        Err(error) => return vec![CertificateProblem::Unreadable { reason: error.to_string() }],
    };
    let mut problems = Vec::new();
    problems.extend(check_subject(&cert, vec![format!("CN={ca}")]));
    if !cert.is_authority || !cert.signs_certificates {
        problems.push(CertificateProblem::NotAuthority);
    }
    problems.extend(check_key_and_dates(&cert, now));
    problems
}

/// Compares the subject with the planned attributes, in any order.
fn check_subject(cert: &Parsed, mut planned: Vec<String>) -> Option<CertificateProblem> {
    let mut found = cert.subject.clone();
    found.sort();
    planned.sort();
    (found != planned).then(|| CertificateProblem::Subject { planned: planned.join(", "), seen: cert.subject.join(", ") })
}

/// Checks that the subject alternative names are exactly the planned ones.
fn check_names(cert: &Parsed, plan: &CertPlan) -> Option<CertificateProblem> {
    let addresses = plan.ips.iter().map(ToString::to_string);
    let planned: BTreeSet<String> = plan.dns_names.iter().cloned().chain(addresses).collect();
    (planned != cert.names).then(|| CertificateProblem::Names {
        missing: planned.difference(&cert.names).cloned().collect(),
        unplanned: cert.names.difference(&planned).cloned().collect(),
    })
}

/// Checks that the extended key usages are exactly the planned ones.
fn check_usages(cert: &Parsed, plan: &CertPlan) -> Option<CertificateProblem> {
    let planned: BTreeSet<String> = plan.usages.iter().map(|usage| usage_name(*usage).to_owned()).collect();
    (planned != cert.usages).then(|| CertificateProblem::Usages { planned: joined(&planned), seen: joined(&cert.usages) })
}

/// The checks that leaf and CA certificates share.
fn check_key_and_dates(cert: &Parsed, now: Timestamp) -> Vec<CertificateProblem> {
    let mut problems = Vec::new();
    if !cert.is_p256 {
        problems.push(CertificateProblem::KeyType);
    }
    let days_left = days(now, cert.not_after);
    if now < cert.not_before {
        problems.push(CertificateProblem::NotYetValid { from: cert.not_before });
    } else if now > cert.not_after {
        problems.push(CertificateProblem::Expired { at: cert.not_after });
    } else if days_left < SOON_DAYS {
        problems.push(CertificateProblem::ExpiresSoon { at: cert.not_after, days_left });
    }
    problems
}

/// Why a peer that trusts the CA would reject a certificate.
#[derive(Debug, thiserror::Error)]
enum ChainError {
    #[error("the CA certificate cannot be read: {0}")]
    UnreadableCa(parse::ParseError),
    #[error("the CA is valid from {from} to {to}")]
    CaNotValid { from: Timestamp, to: Timestamp },
    #[error("the CA certificate cannot be used: {0}")]
    UnusableCa(webpki::Error),
    #[error("{0}")]
    Rejected(webpki::Error),
}

/// Verifies the signature as a TLS peer does, for each planned usage. Uses a time at which the leaf is valid, because its dates
/// are checked separately: an expired certificate of the wrong CA has two problems.
fn verify_chain(cert: &Parsed, ca_pem: &str, plan: &CertPlan, now: Timestamp) -> Result<(), ChainError> {
    let authority = parse(ca_pem).map_err(ChainError::UnreadableCa)?;
    // webpki ignores the dates of a trust anchor, but Go, and so Kubernetes and etcd, checks them.
    if now < authority.not_before || now > authority.not_after {
        return Err(ChainError::CaNotValid { from: authority.not_before, to: authority.not_after });
    }
    let anchor_der = CertificateDer::from(authority.der);
    let anchors = [webpki::anchor_from_trusted_cert(&anchor_der).map_err(ChainError::UnusableCa)?];
    let leaf_der = CertificateDer::from(cert.der.clone());
    let leaf = EndEntityCert::try_from(&leaf_der).map_err(ChainError::Rejected)?;
    let valid_second = now.min(cert.not_after).max(cert.not_before).as_second();
    let time = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(valid_second).unwrap_or_default()));
    let algorithms = [webpki::ring::ECDSA_P256_SHA256];
    // A missing usage is reported separately, not as a broken chain.
    let usages: Vec<&Usage> = plan.usages.iter().filter(|usage| cert.usages.contains(usage_name(**usage))).collect();
    if usages.is_empty() {
        leaf.verify_for_usage(&algorithms, &anchors, &[], time, AnyUsage, None, None).map_err(ChainError::Rejected)?;
    }
    for usage in usages {
        let usage = match usage {
            Usage::Server => KeyUsage::server_auth(),
            Usage::Client => KeyUsage::client_auth(),
        };
        leaf.verify_for_usage(&algorithms, &anchors, &[], time, usage, None, None).map_err(ChainError::Rejected)?;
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

/// The number of full days from `now`, rounded down: 0 is less than a day ahead, -1 less than a day ago.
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
