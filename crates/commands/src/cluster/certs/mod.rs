//! `ktcw-vm certs`: compares and renews certificates. Private keys are never changed.

use ktcw_engine::apply::outcome::ApplyOutcome;
use ktcw_engine::certs::encryption::NodeKeys;
use ktcw_engine::cluster::locked::LockedCluster;
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::converge::{ConvergeRequest, report_copies};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::health::run_checks;
use ktcw_engine::preflight::resolve;
use ktcw_engine::provision::converge;
use ktcw_engine::records::unfinished;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_health::{Group, HealthCheck, HealthReport};
use ktcw_model::event::{Events, Verdict};
use ktcw_model::plan::{Ca, CertPlan, Plan};
use ktcw_model::step::ClusterStep;
use ktcw_pki::check::{CertificateProblem, Finding};
use ktcw_pki::{Keyring, Lifetimes};
pub use sign::answer_all;

pub mod sign;
pub mod user;

/// Checks the CAs and client certificates in the cluster directory, with their keys.
fn check_local_certs(keyring: &Keyring, plan: &Plan, now: jiff::Timestamp) -> HealthCheck {
    let local: Vec<CertPlan> = plan.certs.iter().filter(|cert| cert.node.is_none()).cloned().collect();
    let (warnings, wrong): (Vec<Finding>, Vec<Finding>) =
        keyring.check(&local, now).into_iter().partition(|finding| finding.problem.is_warning());
    let names: Vec<&str> = Ca::ALL.iter().map(|ca| ca.common_name()).chain(local.iter().map(|cert| cert.id.as_str())).collect();
    let valid = names.iter().filter(|name| !wrong.iter().any(|finding| is_about(finding, name)));
    let mut evidence: Vec<String> = wrong.iter().chain(&warnings).map(ToString::to_string).collect();
    evidence.extend(valid.map(|name| format!("{name}: valid")));
    let summary = match (wrong.as_slice(), warnings.as_slice()) {
        ([], []) => format!("{} certificates in the cluster directory are valid", names.len()),
        ([], [first, ..]) => format!("{} certificates in the cluster directory are valid; {first}", names.len()),
        ([only], _) => only.to_string(),
        ([first, rest @ ..], _) => format!("{first} (and {} more)", rest.len()),
    };
    // For problems that a renewal does not solve, `up` creates missing files or explains the error.
    let verb = if wrong.iter().all(|finding| is_renewable(finding, &local)) { "certs renew" } else { "up" };
    HealthCheck {
        id: "certs.here".to_owned(),
        is_too_early: false,
        group: Group::Certificates,
        node: None,
        verdict: if wrong.is_empty() { Verdict::Pass } else { Verdict::Fail },
        summary,
        evidence: evidence.join("\n"),
        hint: (!wrong.is_empty()).then(|| format!("ktcw-vm {verb} -c {}", plan.cluster)),
    }
}

/// Whether a finding concerns the certificate `name` or its private key.
fn is_about(finding: &Finding, name: &str) -> bool {
    finding.cert.strip_prefix("private key ").unwrap_or(&finding.cert) == name
}

/// Whether `certs renew` solves the problem: one of `certs` has expired. It does not renew a CA.
fn is_renewable(finding: &Finding, certs: &[CertPlan]) -> bool {
    matches!(finding.problem, CertificateProblem::Expired { .. }) && certs.iter().any(|cert| cert.id == finding.cert)
}

/// The certificate checks of `verify`, preceded by a check of the cluster directory.
///
/// # Errors
/// Only if the cluster [cannot be opened](crate#errors). A bad certificate or a silent node is a result in the report.
pub async fn compare(env: &Env) -> Result<HealthReport, OpError> {
    let session = Session::open(env)?;
    let guests = session.guests()?;
    let mut report = run_checks(&session.plan, &session.keyring, &*guests, &Events::discard()).await;
    report.checks.retain(|check| check.group == Group::Certificates);
    report.checks.insert(0, check_local_certs(&session.keyring, &session.plan, jiff::Timestamp::now()));
    Ok(report)
}

/// Selects the certificates to renew and locks the cluster.
///
/// With `within`, selects only those that expire within this many days. Returns `None` if there are none and no interrupted renewal.
///
/// # Errors
/// `Reason::NotRunning` if a VM does not run, unless a certificate has already expired. Nothing is changed. See also the
/// [common errors](crate#errors).
pub async fn prepare_renewal(env: &Env, within: Option<u16>) -> Result<Option<Renewal>, OpError> {
    let opened = LockedCluster::new(env, "certs renew", |session| preconditions::check(Command::RenewCerts, &session.dir))?;
    let plan = opened.session.plan.clone();
    let now = jiff::Timestamp::now();
    let rows = opened.session.keyring.list(&plan.certs, now);
    let power = opened.vms.power().await?;
    // With expired certificates the cluster may not start, so then its VMs need not run.
    if rows.iter().all(|row| row.not_after > now) {
        opened.check_vms(Command::RenewCerts, &power)?;
    }
    // The rollout would refuse nodes whose encryption keys differ, but only after the renewal.
    let keys = NodeKeys::read(&plan, &*opened.session.guests()?, |node| power.is_running(node)).await;
    keys.common(&plan).map_err(|error| error.left("No changes were made."))?;
    let mut chosen = plan.certs.clone();
    if let Some(days) = within {
        chosen.retain(|cert| rows.iter().any(|row| row.id == cert.id && row.days_left <= i64::from(days)));
    }
    let was_interrupted = unfinished::certificates_pending(&opened.session.dir.history()?);
    Ok((!chosen.is_empty() || was_interrupted).then_some(Renewal { opened, chosen, now }))
}

/// Certificates to renew, with the locked cluster.
pub struct Renewal {
    opened: LockedCluster,
    chosen: Vec<CertPlan>,
    now: jiff::Timestamp,
}

/// Signs the certificates, copies them to the nodes and restarts the services that use them.
///
/// # Errors
/// `Kind::Failed` if a certificate cannot be signed or installed, `Kind::Interrupted` after Ctrl-C. Some certificates may be renewed
/// already; the next renewal finishes the work.
pub async fn renew(env: &Env, renewal: Renewal, verification: Verification, events: &Events) -> Result<ApplyOutcome, OpError> {
    let Renewal { opened, chosen, now } = renewal;
    let (journal, _) = opened.journal(Command::RenewCerts.words())?;
    let LockedCluster { session: Session { dir, plan, mut keyring, .. }, lock, host, .. } = opened;
    // Nothing is chosen if only an interrupted renewal is left to finish. `converge` below does the work on the nodes.
    if !chosen.is_empty() {
        report_copies(keyring.keep_edited_certs(&chosen, now)?, events);
        let ids: Vec<&String> = chosen.iter().map(|cert| &cert.id).collect();
        journal
            .begin_with(ClusterStep::RenewCertificates, None, serde_json::json!({ "certificates": ids }))
            .map_err(OpError::failed)?;
        keyring.renew(&chosen, now, Lifetimes::default().leaf).map_err(|error| {
            OpError::from(error)
                .left("Some certificates are renewed, and the others are unchanged.")
                .hint(format!("ktcw-vm certs renew -c {}", plan.cluster))
        })?;
        events.send(ktcw_model::event::Event::Note { text: format!("renewed {} certificates", chosen.len()) });
    }
    drop(journal);
    let files = resolve::cached_files(&plan);
    let request = ConvergeRequest {
        dir,
        lock,
        plans: vec![plan],
        host,
        files,
        command: Command::RenewCerts,
        only: None,
        verify: verification == Verification::Run,
        golden: false,
    };
    converge(env, request, events).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{Accel, Usage, samples};
    use std::path::Path;

    fn now() -> jiff::Timestamp {
        jiff::Timestamp::from_second(1_795_000_000).expect("a time")
    }

    fn later(days: i64) -> jiff::Timestamp {
        now().checked_add(jiff::SignedDuration::from_hours(24 * days)).expect("a time")
    }

    /// Loads the files again, like `certs check`.
    fn local_check(dir: &Path, plan: &Plan, now: jiff::Timestamp) -> HealthCheck {
        check_local_certs(&Keyring::load(dir, &plan.certs, &plan.kubeconfigs).expect("loaded"), plan, now)
    }

    #[test]
    fn certificates_in_the_cluster_directory_are_checked() {
        let place = tempfile::tempdir().expect("a directory");
        let dir = place.path().join("pki");
        let plan = samples::plan("lab", 1, 0, Accel::Tcg);
        Keyring::ensure(&dir, &plan.certs, &plan.kubeconfigs, now(), Lifetimes::default()).expect("keys");

        let check = local_check(&dir, &plan, now());
        assert_eq!((check.verdict, check.hint.as_deref()), (Verdict::Pass, None), "{check:?}");
        let mut checks = vec![check];

        let check = local_check(&dir, &plan, later(360));
        assert_eq!(check.verdict, Verdict::Pass, "{check:?}");
        checks.push(check);

        let check = local_check(&dir, &plan, later(366));
        assert_eq!((check.verdict, check.hint.as_deref()), (Verdict::Fail, Some("ktcw-vm certs renew -c lab")), "{check:?}");
        checks.push(check);

        // Another key usage than planned.
        let mut other = plan.clone();
        other.certs.iter_mut().filter(|cert| cert.id == "admin").for_each(|cert| cert.usages = vec![Usage::Server]);
        let check = local_check(&dir, &other, now());
        assert_eq!((check.verdict, check.hint.as_deref()), (Verdict::Fail, Some("ktcw-vm up -c lab")));
        checks.push(check);

        // Signed by another CA, for another key.
        let admin = dir.join("admin.pem");
        let etcd = dir.join("etcd-admin.pem");
        let kept = std::fs::read(&admin).expect("read");
        std::fs::copy(&etcd, &admin).expect("copied");
        let check = local_check(&dir, &plan, now());
        assert_eq!(check.verdict, Verdict::Fail, "{check:?}");
        checks.push(check);
        std::fs::write(&admin, kept).expect("put back");

        std::fs::remove_file(dir.join("etcd-admin-key.pem")).expect("removed");
        let check = local_check(&dir, &plan, now());
        assert_eq!(check.verdict, Verdict::Fail, "{check:?}");
        checks.push(check);

        let texts: Vec<String> = checks.iter().map(|check| format!("== {}\n{}", check.summary, check.evidence)).collect();
        insta::assert_snapshot!(texts.join("\n"));
    }
}
