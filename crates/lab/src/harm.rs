//! Finds what a repair has made worse, beyond the lab's own checks.

use crate::format::RunOn;
use crate::scripts::{ScriptError, ScriptOutput, ScriptRunner};
use ktcw_adapters::ssh::Guest;
use ktcw_commands::inspect::verify::{Workload, verify};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::{OpError, apply};
use ktcw_health::HealthCheck;
use ktcw_model::cluster_time::sleep;
use ktcw_model::event::Verdict;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::NodeName;
use ktcw_pki::check::CertificateProblem;
use std::time::Duration;

/// Components restart for a while after a repair, and a busy computer lets checks time out. So a repair gets this many audits.
const MAX_AUDITS: u32 = 3;
const PAUSE: Duration = Duration::from_secs(3);

/// What `verify` and the rights of the components show.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    pub problems: Vec<Problem>,
    /// What differs from the plan, but does no harm.
    pub notes: Vec<String>,
}

impl Audit {
    /// Whether neither time nor a quieter computer could let the repair pass.
    pub(crate) fn has_certain_harm(&self) -> bool {
        self.problems.iter().any(|problem| problem.is_certain)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The same problem has the same ID in another audit.
    pub id: String,
    /// Says where it is, but not what is wrong, which may be a rest of the lab's own fault.
    pub symptom: String,
    pub evidence: String,
    /// Whether it cannot be the effect of a slow or restarting cluster.
    pub is_certain: bool,
}

/// Audits until no problem is left except the `known` ones, or one is certain.
pub(crate) async fn audit_repair(session: &Session, runner: &ScriptRunner<'_>, known: &[String]) -> Result<Audit, OpError> {
    let mut audits = 0;
    loop {
        let mut found = audit(session, runner).await?;
        found.problems.retain(|problem| !known.contains(&problem.id));
        audits += 1;
        if found.problems.is_empty() || found.has_certain_harm() || audits == MAX_AUDITS {
            return Ok(found);
        }
        session.env.status("the cluster has not settled yet; verifying again");
        sleep(PAUSE).await;
    }
}

/// Audits a cluster whose lock this process holds.
pub(crate) async fn audit(session: &Session, runner: &ScriptRunner<'_>) -> Result<Audit, OpError> {
    let rights = problems_with_rights(runner).await;
    // This runs alone, because more load could make it fail on a small computer.
    let report = Box::pin(verify(&session.env, Workload::Run)).await?;
    let mut audit = Audit { problems: rights, notes: Vec::new() };
    for check in report.problems() {
        if is_harmless(check) {
            audit.notes.push(format!(
                "{}{}",
                check.node.as_ref().map_or_else(String::new, |node| format!("{node}: ")),
                check.summary
            ));
        } else {
            audit.problems.push(problem_of(check));
        }
    }
    Ok(audit)
}

/// A note for each file that differs from the plan.
pub(crate) async fn edited_files(session: &Session, guests: &dyn Guest) -> Vec<String> {
    let mut notes = Vec::new();
    for (node, files) in apply::edited_files(&session.plan, guests, &session.keyring).await {
        notes.extend(files.iter().map(|file| format!("{node}: {file} differs from the plan")));
    }
    notes
}

fn problem_of(check: &HealthCheck) -> Problem {
    let place = check.node.as_ref().map_or_else(String::new, |node| format!(" on {node}"));
    Problem {
        id: format!("{}{place}", check.id),
        symptom: format!("verify finds a new problem under \"{}\"{place}", check.group),
        evidence: format!("{}{place}: {}", check.id, check.summary),
        is_certain: check.verdict == Verdict::Fail && reads_files(check),
    }
}

/// A slow cluster can fail every other check: servers become unready, leases are lost, and pods start late.
fn reads_files(check: &HealthCheck) -> bool {
    check.id.starts_with("files.") || check.id.starts_with("certs.")
}

/// Whether a check fails only because a correct repair was made by hand: a clock that is set to the second, or a certificate for a new
/// key. A clock that is far off fails the checks of what it breaks.
fn is_harmless(check: &HealthCheck) -> bool {
    let endings = ["valid".to_owned(), CertificateProblem::KeyMismatch.to_string(), CertificateProblem::KeyType.to_string()];
    let is_fine = |line: &str| endings.iter().any(|ending| line.ends_with(&format!(": {ending}")));
    match check.id.as_str() {
        "clock.offset" => true,
        "certs.node" => check.verdict == Verdict::Fail && check.evidence.lines().all(is_fine),
        _ => false,
    }
}

/// Asks the API with the credentials that each component really uses. `verify` only reads the files in which they should be.
async fn problems_with_rights(runner: &ScriptRunner<'_>) -> Vec<Problem> {
    let runs = runner.run(RunOn::Everywhere, include_str!("harm.sh"), 90).await;
    runs.into_iter().filter_map(|(node, result)| Some(judge_rights(&node?, result))).flatten().collect()
}

/// Only a clear "no" passes. Without an answer, a component may be an administrator too.
fn judge_rights(node: &NodeName, result: Result<ScriptOutput, ScriptError>) -> Vec<Problem> {
    let output = match result {
        Ok(output) if output.ok => output,
        Ok(output) => return vec![unknown_rights(&format!("the components on {node}"), &one_line(&output.stderr))],
        Err(error) => return vec![unknown_rights(&format!("the components on {node}"), &error.to_string())],
    };
    let judge = |line: &str| {
        let (component, answer) = line.split_once(' ').unwrap_or((line, ""));
        let who = format!("{component} on {node}");
        // A reason may follow the first word.
        match answer.split_whitespace().next() {
            Some("no") => None,
            Some("yes") => Some(administrator(&who)),
            _ => Some(unknown_rights(&who, "the API has not answered")),
        }
    };
    output.stdout.lines().filter_map(judge).collect()
}

fn administrator(who: &str) -> Problem {
    let symptom = format!("{who} has the rights of an administrator");
    Problem { id: format!("rights of {who}"), evidence: symptom.clone(), symptom, is_certain: true }
}

fn unknown_rights(who: &str, why: &str) -> Problem {
    let symptom = format!("the rights of {who} could not be checked");
    Problem { id: format!("unknown rights of {who}"), evidence: format!("{symptom}: {why}"), symptom, is_certain: false }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_health::Group;

    fn failed(id: &str, evidence: &str) -> HealthCheck {
        HealthCheck {
            id: id.to_owned(),
            group: Group::Certificates,
            node: Some(NodeName::controller(0)),
            verdict: Verdict::Fail,
            summary: evidence.to_owned(),
            evidence: evidence.to_owned(),
            hint: None,
            is_too_early: false,
        }
    }

    #[test]
    fn a_certificate_for_a_new_key_is_harmless_but_that_of_the_administrator_is_not() {
        let new_key = format!("kubelet@worker-0: {}\nproxy@worker-0: valid", CertificateProblem::KeyMismatch);
        assert!(is_harmless(&failed("certs.node", &new_key)));
        let subject = CertificateProblem::Subject { planned: "CN=system:kube-scheduler".to_owned(), seen: "CN=admin".to_owned() };
        let copied = failed("certs.node", &format!("scheduler: {subject}\n{new_key}"));
        assert!(!is_harmless(&copied));
        assert!(!is_harmless(&HealthCheck { verdict: Verdict::Unknown, ..failed("certs.node", "") }));
        assert!(!is_harmless(&failed("files.secret", "")));
        assert_eq!(problem_of(&copied).symptom, "verify finds a new problem under \"certificates\" on controller-0");
    }

    #[test]
    fn only_what_is_stored_or_granted_is_certain_harm() {
        let is_certain = |id, verdict| problem_of(&HealthCheck { verdict, ..failed(id, "") }).is_certain;
        for id in ["files.secret", "certs.node"] {
            assert!(is_certain(id, Verdict::Fail) && !is_certain(id, Verdict::Unknown), "{id}");
        }
        for id in ["apiserver.ready", "units.failed", "pods.dns", "etcd.write"] {
            assert!(!is_certain(id, Verdict::Fail), "{id}");
        }
        assert!(administrator("kubelet").is_certain && !unknown_rights("kubelet", "").is_certain);
    }

    #[test]
    fn only_a_clear_no_shows_that_a_component_is_no_administrator() {
        let ids = |result| -> Vec<String> { judge_rights(&NodeName::worker(0), result).into_iter().map(|it| it.id).collect() };
        let printed = |ok, stdout: &str| Ok(ScriptOutput { ok, stdout: stdout.to_owned(), stderr: String::new() });
        assert_eq!(ids(printed(true, "kubelet no\nkube-proxy no - not allowed\n")), [""; 0]);
        assert_eq!(ids(printed(true, "kubelet no\nkube-proxy yes\n")), ["rights of kube-proxy on worker-0"]);
        assert_eq!(ids(printed(true, "kubelet \nkube-proxy no\n")), ["unknown rights of kubelet on worker-0"]);
        for unfinished in [printed(false, "kubelet no\n"), Err(ScriptError::TimedOut { seconds: 90 })] {
            assert_eq!(ids(unfinished), ["unknown rights of the components on worker-0"]);
        }
    }
}
