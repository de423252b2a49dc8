//! Checks the certificates on the nodes, in files and kubeconfigs: each planned one is present and valid, and every node has the
//! cluster's CA certificates. Does not read private keys.

use super::report::{Check, Finding, Group, list};
use super::{hint, script};
use crate::observed::Observed;
use crate::vms::by_path;
use ktcw_model::event::Verdict;
use ktcw_model::plan::{Ca, CertPlan, Content, NodePlan, PkiItem, Plan};
use ktcw_model::sanitize::one_line;
use std::collections::BTreeMap;

/// A problem with a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustProblem {
    /// The problem as text for the user. The check puts the certificate's name before it.
    pub what: String,
    /// The certificate still works: this is shown, but the check passes.
    pub warning: bool,
}

/// Validation of certificates by the caller, who has the cluster's keyring and the date.
#[derive(Clone, Copy)]
pub struct Trust<'a> {
    /// Returns the problems of a certificate (PEM), given the CA certificate on the same node (PEM). Empty if it is valid.
    pub judge: &'a (dyn Fn(&CertPlan, &str, &str) -> Vec<TrustProblem> + Send + Sync),
    /// The cluster's certificate of a CA (PEM).
    pub ca: &'a (dyn Fn(Ca) -> Option<String> + Send + Sync),
}

/// The public files of one node, by path.
struct Found<'a> {
    files: BTreeMap<&'a str, String>,
    /// The lines of kubeconfigs with certificate data (client and CA, base64), by path.
    kubeconfigs: BTreeMap<&'a str, String>,
}

pub(crate) fn judge(plan: &Plan, seen: &Observed, trust: Trust<'_>) -> Vec<Check> {
    let found: Vec<(&NodePlan, Result<Found, String>)> = plan.nodes.iter().map(|node| (node, read(plan, node, seen))).collect();
    let mut checks = Vec::new();
    for (node, found) in &found {
        let finding = match found {
            Ok(found) => of_node(plan, node, found, trust),
            Err(why) => Finding::unknown(why.clone()),
        };
        checks.push(with_hint(plan, finding).into_check(Group::Certificates, "certs.node", Some(&node.name)));
    }
    checks.push(with_hint(plan, ca_certificates(&found, trust)).into_check(Group::Certificates, "certs.ca", None));
    checks
}

/// `certs renew` replaces what is wrong; `certs check` retries what could not be read.
fn with_hint(plan: &Plan, finding: Finding) -> Finding {
    let verb = if finding.verdict == Verdict::Fail { "certs renew" } else { "certs check" };
    finding.hint(hint(plan, verb))
}

fn read<'a>(plan: &Plan, node: &NodePlan, seen: &'a Observed) -> Result<Found<'a>, String> {
    let probe = seen.probe(&node.name)?;
    let files = by_path(&probe.get("certs")?.body);
    let has = plan.kubeconfigs.iter().any(|kubeconfig| kubeconfig.node.as_ref() == Some(&node.name) && kubeconfig.at.is_some());
    let kubeconfigs = if has { by_path(&probe.get("kubeconfigs")?.body) } else { BTreeMap::new() };
    if files.is_empty() {
        return Err("no certificate files could be read".to_owned());
    }
    Ok(Found { files, kubeconfigs })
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

/// A certificate and its CA certificate, from the files or the kubeconfig in the plan. `None`: it is not stored on a node.
fn locate(plan: &Plan, node: &NodePlan, cert: &CertPlan, found: &Found) -> Option<Result<(String, String), String>> {
    if let Some(at) = &cert.at {
        let path = format!("{at}.pem");
        let pem = found.files.get(path.as_str()).cloned().ok_or_else(|| format!("{path} could not be read"));
        let ca = script::ca_file(node, cert.ca)
            .ok_or_else(|| format!("the plan has no CA certificate for {}: {}", node.name, cert.ca));
        let ca = ca.and_then(|path| found.files.get(path).cloned().ok_or_else(|| format!("{path} could not be read")));
        return Some(pem.and_then(|pem| Ok((pem, ca?))));
    }
    let kubeconfig = plan.kubeconfigs.iter().find(|kubeconfig| kubeconfig.cert == cert.id && kubeconfig.at.is_some())?;
    let path = kubeconfig.at.as_ref()?;
    let lines = found.kubeconfigs.get(path.as_str()).ok_or_else(|| format!("{path} could not be read"));
    Some(lines.and_then(|lines| {
        let both = (embedded(lines, "client-certificate-data"), embedded(lines, "certificate-authority-data"));
        match both {
            (Ok(pem), Ok(ca)) => Ok((pem, ca)),
            (Err(why), _) | (_, Err(why)) => Err(format!("{path}: {why}")),
        }
    }))
}

fn of_node(plan: &Plan, node: &NodePlan, found: &Found, trust: Trust<'_>) -> Finding {
    let mut wrong = Vec::new();
    let mut soon = Vec::new();
    let mut facts = Vec::new();
    for cert in plan.certs.iter().filter(|cert| cert.node.as_ref() == Some(&node.name)) {
        let named = |what: &str| format!("{}: {}", cert.id, one_line(what));
        match locate(plan, node, cert, found) {
            None => {}
            Some(Err(why)) => wrong.push(named(&why)),
            Some(Ok((pem, ca))) => {
                let (warnings, mut problems): (Vec<_>, Vec<_>) =
                    (trust.judge)(cert, &pem, &ca).into_iter().partition(|problem| problem.warning);
                let trusted = script::ca_file(node, cert.ca).and_then(|path| found.files.get(path));
                if trusted.is_some_and(|trusted| certificate(trusted) != certificate(&ca)) {
                    let what = format!("its {} differs from the one on the node", cert.ca);
                    problems.push(TrustProblem { what, warning: false });
                }
                if problems.is_empty() {
                    facts.push(named("valid"));
                }
                wrong.extend(problems.iter().map(|problem| named(&problem.what)));
                soon.extend(warnings.iter().map(|problem| named(&problem.what)));
            }
        }
    }
    match (wrong.as_slice(), soon.as_slice()) {
        ([], []) => Finding::pass(format!("{} certificates are valid", facts.len())),
        ([], [first, ..]) => Finding::pass(format!("{} certificates are valid; {first}", facts.len())),
        ([only], _) => Finding::fail(only.clone()),
        ([first, rest @ ..], _) => Finding::fail(format!("{first} (and {} more)", rest.len())),
    }
    .evidence(wrong)
    .evidence(soon)
    .evidence(facts)
}

/// The base64 content of a PEM text without headers and whitespace, for comparison.
fn certificate(pem: &str) -> String {
    pem.lines().filter(|line| !line.starts_with("-----")).flat_map(str::split_whitespace).collect()
}

/// Every CA certificate on every node must be the cluster's own.
fn ca_certificates(found: &[(&NodePlan, Result<Found, String>)], trust: Trust<'_>) -> Finding {
    let mut same: BTreeMap<Ca, usize> = BTreeMap::new();
    let mut wrong = Vec::new();
    let mut absent = Vec::new();
    for (node, found) in found {
        let files = match found {
            Ok(found) => &found.files,
            Err(why) => {
                absent.push(format!("{}: {why}", node.name));
                continue;
            }
        };
        for file in &node.files {
            let Content::Pki { item: PkiItem::CaCert { ca } } = &file.content else { continue };
            match (files.get(file.path.as_str()), (trust.ca)(*ca)) {
                (None, _) => absent.push(format!("{}: {} could not be read", node.name, file.path)),
                (_, None) => absent.push(format!("the host has no certificate of {ca}")),
                (Some(on_node), Some(own)) if certificate(on_node) == certificate(&own) => *same.entry(*ca).or_default() += 1,
                _ => wrong.push(format!("{}: {} is not the {ca} of this cluster", node.name, file.path)),
            }
        }
    }
    match (wrong.as_slice(), absent.as_slice()) {
        ([], []) if same.is_empty() => Finding::unknown("no CA certificates were checked"),
        ([], []) => Finding::pass(format!("every node has the correct CA certificates: {}", list(same.keys()))),
        ([first, ..], _) => Finding::fail(first.clone()),
        ([], [first, ..]) => Finding::unknown(format!("could not check all CA certificates; {first}")),
    }
    .evidence(wrong)
    .evidence(absent)
}
