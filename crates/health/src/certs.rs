//! Checks the certificates on the nodes, in files and kubeconfigs: each planned one is present and valid, and every node has the
//! cluster's CA certificates. Does not read private keys.

use super::report::{Finding, Group, HealthCheck, list};
use super::{hint, script};
use crate::observed::Observed;
use crate::vms::by_path;
use ktcw_model::event::Verdict;
use ktcw_model::plan::{Ca, CertPlan, Content, NodePlan, PkiItem, Plan};
use ktcw_model::sanitize::one_line;
use std::collections::{BTreeMap, BTreeSet};

/// A problem with a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustProblem {
    /// The problem as text for the user. The check puts the certificate's name before it.
    pub what: String,
    /// The certificate still works, so the problem is shown but the check passes.
    pub warning: bool,
}

/// Validation of certificates by the caller, who has the cluster's keyring and the date.
#[derive(Clone, Copy)]
pub struct Trust<'a> {
    /// Returns the problems of a certificate (PEM), given the CA certificate on the same node (PEM). A valid one has none.
    pub judge: &'a (dyn Fn(&CertPlan, &str, &str) -> Vec<TrustProblem> + Send + Sync),
    /// The cluster's certificate of a CA (PEM).
    pub ca: &'a (dyn Fn(Ca) -> Option<String> + Send + Sync),
}

/// The public files of one node, by path.
struct PublicFiles<'a> {
    files: BTreeMap<&'a str, String>,
    /// The lines of kubeconfigs with certificate data (client and CA, base64), by path.
    kubeconfigs: BTreeMap<&'a str, String>,
}

/// A certificate and the CA certificate that is stored with it, both as PEM.
struct StoredCertificate {
    pem: String,
    ca_pem: String,
}

/// Checks the certificates of each node, and then that all nodes have the cluster's CA certificates.
pub(crate) fn judge(plan: &Plan, seen: &Observed, trust: Trust<'_>) -> Vec<HealthCheck> {
    let found: Vec<(&NodePlan, Result<PublicFiles, String>)> =
        plan.nodes.iter().map(|node| (node, read_public_files(plan, node, seen))).collect();
    let mut checks = Vec::new();
    for (node, found) in &found {
        let finding = match found {
            Ok(found) => judge_node(plan, node, found, trust),
            Err(why) => Finding::unknown(why.clone()),
        };
        checks.push(with_hint(plan, finding).into_check(Group::Certificates, "certs.node", Some(&node.name)));
    }
    checks.push(with_hint(plan, judge_ca_certificates(&found, trust)).into_check(Group::Certificates, "certs.ca", None));
    checks
}

/// `certs renew` replaces what is wrong; `certs check` retries what could not be read.
fn with_hint(plan: &Plan, finding: Finding) -> Finding {
    let verb = if finding.verdict == Verdict::Fail { "certs renew" } else { "certs check" };
    finding.hint(hint(plan, verb))
}

fn read_public_files<'a>(plan: &Plan, node: &NodePlan, seen: &'a Observed) -> Result<PublicFiles<'a>, String> {
    let probe = seen.probe(&node.name)?;
    let files = by_path(&probe.get("certs")?.body);
    let has_kubeconfigs =
        plan.kubeconfigs.iter().any(|kubeconfig| kubeconfig.node.as_ref() == Some(&node.name) && kubeconfig.at.is_some());
    let kubeconfigs = if has_kubeconfigs { by_path(&probe.get("kubeconfigs")?.body) } else { BTreeMap::new() };
    if files.is_empty() {
        return Err("no certificate files could be read".to_owned());
    }
    Ok(PublicFiles { files, kubeconfigs })
}

/// The decoded value of `key: <base64>` in the lines of a kubeconfig.
fn embedded(lines: &str, key: &str) -> Result<String, String> {
    use base64::Engine as _;
    let value = lines
        .lines()
        .find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(':'))
        .ok_or_else(|| format!("{key} is missing"))?;
    let value = value.trim().trim_matches(['"', '\'']);
    let bytes = base64::engine::general_purpose::STANDARD.decode(value).map_err(|error| format!("{key}: {error}"))?;
    String::from_utf8(bytes).map_err(|_| format!("{key} is not valid UTF-8"))
}

impl PublicFiles<'_> {
    /// Reads a certificate from the file or the kubeconfig that the plan names. Returns `None` if it is not stored on a node.
    fn locate(&self, plan: &Plan, node: &NodePlan, cert: &CertPlan) -> Option<Result<StoredCertificate, String>> {
        if let Some(stem) = &cert.at {
            return Some(self.read_from_files(node, cert.ca, &format!("{stem}.pem")));
        }
        let kubeconfig = plan.kubeconfigs.iter().find(|kubeconfig| kubeconfig.cert == cert.id && kubeconfig.at.is_some())?;
        Some(self.read_from_kubeconfig(kubeconfig.at.as_ref()?))
    }

    fn read_from_files(&self, node: &NodePlan, ca: Ca, path: &str) -> Result<StoredCertificate, String> {
        let pem = self.file(path)?;
        let ca_path =
            script::ca_file(node, ca).ok_or_else(|| format!("the plan has no CA certificate for {}: {ca}", node.name))?;
        Ok(StoredCertificate { pem, ca_pem: self.file(ca_path)? })
    }

    fn read_from_kubeconfig(&self, path: &str) -> Result<StoredCertificate, String> {
        let lines = self.kubeconfigs.get(path).ok_or_else(|| format!("{path} could not be read"))?;
        let pem = embedded(lines, "client-certificate-data").map_err(|why| format!("{path}: {why}"))?;
        let ca_pem = embedded(lines, "certificate-authority-data").map_err(|why| format!("{path}: {why}"))?;
        Ok(StoredCertificate { pem, ca_pem })
    }

    fn file(&self, path: &str) -> Result<String, String> {
        self.files.get(path).cloned().ok_or_else(|| format!("{path} could not be read"))
    }

    /// Whether the node has a file with the certificate of `ca`, and that differs from `ca_pem`.
    fn has_other_ca(&self, node: &NodePlan, ca: Ca, ca_pem: &str) -> bool {
        let on_node = script::ca_file(node, ca).and_then(|path| self.files.get(path));
        on_node.is_some_and(|on_node| pem_content(on_node) != pem_content(ca_pem))
    }
}

/// Each certificate that the plan puts on a node must be readable and valid. A warning, such as an early expiry, is only shown.
fn judge_node(plan: &Plan, node: &NodePlan, found: &PublicFiles, trust: Trust<'_>) -> Finding {
    let mut errors = Vec::new();
    let mut warnings = Vec::new();
    let mut valid = Vec::new();
    for cert in plan.certs.iter().filter(|cert| cert.node.as_ref() == Some(&node.name)) {
        let problems = match found.locate(plan, node, cert) {
            // The plan does not store this certificate on the node. A missing file is `Some(Err(_))`.
            None => continue,
            Some(Err(what)) => vec![TrustProblem { what, warning: false }],
            Some(Ok(StoredCertificate { pem, ca_pem })) => {
                let mut problems = (trust.judge)(cert, &pem, &ca_pem);
                if found.has_other_ca(node, cert.ca, &ca_pem) {
                    problems
                        .push(TrustProblem { what: format!("its {} differs from the one on the node", cert.ca), warning: false });
                }
                problems
            }
        };
        if problems.iter().all(|problem| problem.warning) {
            valid.push(format!("{}: valid", cert.id));
        }
        for problem in problems {
            let line = format!("{}: {}", cert.id, one_line(&problem.what));
            if problem.warning { warnings.push(line) } else { errors.push(line) }
        }
    }

    let finding = match (errors.split_first(), warnings.first()) {
        (Some((first, others)), _) => Finding::fail_with_first(first, others),
        (None, Some(warning)) => Finding::pass(format!("{} certificates are valid; {warning}", valid.len())),
        (None, None) => Finding::pass(format!("{} certificates are valid", valid.len())),
    };
    finding.evidence(errors).evidence(warnings).evidence(valid)
}

/// The base64 content of a PEM text without headers and whitespace, for comparison.
fn pem_content(pem: &str) -> String {
    pem.lines().filter(|line| !line.starts_with("-----")).flat_map(str::split_whitespace).collect()
}

/// Every CA certificate on every node must be the cluster's own. One that could not be compared makes the result unknown.
fn judge_ca_certificates(found: &[(&NodePlan, Result<PublicFiles, String>)], trust: Trust<'_>) -> Finding {
    let mut confirmed: BTreeSet<Ca> = BTreeSet::new();
    let mut wrong = Vec::new();
    let mut unchecked = Vec::new();
    for (node, found) in found {
        let files = match found {
            Ok(found) => &found.files,
            Err(why) => {
                unchecked.push(format!("{}: {why}", node.name));
                continue;
            }
        };
        for file in &node.files {
            let Content::Pki { item: PkiItem::CaCert { ca } } = &file.content else { continue };
            match (files.get(file.path.as_str()), (trust.ca)(*ca)) {
                (None, _) => unchecked.push(format!("{}: {} could not be read", node.name, file.path)),
                (_, None) => unchecked.push(format!("the host has no certificate of {ca}")),
                (Some(on_node), Some(own)) if pem_content(on_node) == pem_content(&own) => {
                    confirmed.insert(*ca);
                }
                _ => wrong.push(format!("{}: {} is not the {ca} of this cluster", node.name, file.path)),
            }
        }
    }

    let finding = match (wrong.first(), unchecked.first()) {
        (Some(first), _) => Finding::fail(first.clone()),
        (None, Some(first)) => Finding::unknown(format!("could not check all CA certificates; {first}")),
        (None, None) if confirmed.is_empty() => Finding::unknown("no CA certificates were checked"),
        (None, None) => Finding::pass(format!("every node has the correct CA certificates: {}", list(confirmed))),
    };
    finding.evidence(wrong).evidence(unchecked)
}
