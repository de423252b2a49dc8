//! Runs the health checks, once or until they pass.

use crate::certs::stored::admin;
use crate::error::OpError;
use crate::power::state::Power;
use jiff::Timestamp;
use ktcw_adapters::etcd::state::EtcdState;
use ktcw_adapters::ssh::Guest;
use ktcw_health::certs::{Trust, TrustProblem};
use ktcw_health::vms::FREE_DISK_SPACE;
use ktcw_health::{Group, HealthCheck, HealthReport, ObservedMember, Since, Tunnels};
use ktcw_model::cluster_time;
use ktcw_model::event::{Events, Verdict};
use ktcw_model::host::DomainState;
use ktcw_model::plan::{Ca, CertPlan, Plan};
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::wait::{Readiness, until};
use ktcw_pki::Keyring;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Returns a failed check for each VM of a cluster that is not running. `golden_only` means that only `up` can start it.
pub fn not_running_checks(power: &Power, golden_only: bool, cluster: &ClusterName) -> Vec<HealthCheck> {
    let next_command = if golden_only { Some("up") } else { power.summary().command_to_run() };
    let next_command = next_command.map(|verb| format!("ktcw-vm {verb} -c {cluster}"));
    let checks = power.not_running().map(|(node, word)| HealthCheck {
        id: "vm.running".to_owned(),
        is_too_early: false,
        group: Group::Vms,
        node: Some(node.clone()),
        verdict: Verdict::Fail,
        summary: format!("the VM is {word}"),
        evidence: String::new(),
        hint: next_command.as_ref().map(|next_command| match power.get(node) {
            Some(DomainState::PausedIoError) => format!("{FREE_DISK_SPACE}, then: {next_command}"),
            _ => next_command.clone(),
        }),
    });
    checks.collect()
}

/// The message of `status` and `verify` for a node whose `stop` was interrupted.
pub const INTERRUPTED_STOP: &str = "its stop was interrupted: it is off, or will be once its pods have ended";

/// Returns HTTP access to services on the nodes, with the host's client certificates.
pub(crate) fn web<'a>(keyring: &Keyring, guests: &'a dyn Guest) -> Tunnels<'a> {
    Tunnels::new(guests, [Ca::Etcd, Ca::Kubernetes].into_iter().filter_map(|ca| Some((ca, admin(keyring, ca).ok()?))))
}

/// Runs all checks once.
pub async fn run_checks(plan: &Plan, keyring: &Keyring, guests: &dyn Guest, events: &Events) -> HealthReport {
    run_checks_since(plan, keyring, guests, Since::default(), events).await
}

/// Runs all checks once. `since` tells them about earlier events, such as a restore.
pub(crate) async fn run_checks_since(
    plan: &Plan,
    keyring: &Keyring,
    guests: &dyn Guest,
    since: Since,
    events: &Events,
) -> HealthReport {
    let now = Timestamp::now;
    let judge = |cert: &CertPlan, pem: &str, _: &str| -> Vec<TrustProblem> {
        let findings = keyring.check_cert(cert, pem, now());
        let problems = findings.iter().map(|finding| &finding.problem);
        problems.map(|problem| TrustProblem { what: problem.to_string(), warning: problem.is_warning() }).collect()
    };
    let ca = |ca: Ca| keyring.ca_pem(ca).map(str::to_owned);
    ktcw_health::verify(plan, guests, &web(keyring, guests), &now, since, Trust { judge: &judge, ca: &ca }, events).await
}

/// Repeats the checks after a change until all pass, because Services, DNS and leases need some time. Returns the last report after two
/// minutes of cluster time, or two of the plan's probe deadlines if that is longer.
///
/// # Errors
/// `Kind::Failed` only if no round of checks finished in that time. Failed checks are `Ok`, so the caller must read the verdict.
pub async fn await_healthy(
    plan: &Plan,
    keyring: &Keyring,
    guests: &dyn Guest,
    since: Since,
    events: &Events,
) -> Result<HealthReport, OpError> {
    let timeout = Duration::from_secs(u64::from(plan.timers.probe_deadline_s * 2).max(120));
    let last_report = RefCell::new(None);
    let announce_retry = |status: &str| {
        events.note(format!("not yet: {status}; retrying for up to {} s", cluster_time::to_host(timeout).as_secs()));
    };
    let passed = until("all checks to pass", timeout, Duration::from_secs(1), announce_retry, || async {
        let report = run_checks_since(plan, keyring, guests, since, events).await;
        if report.verdict() == Verdict::Pass {
            return Readiness::Ready(report);
        }
        let status = list_open_checks(&report);
        last_report.replace(Some(report));
        Readiness::NotYet(status)
    });
    match passed.await {
        Ok(report) => Ok(report),
        Err(timed_out) => last_report.into_inner().ok_or_else(|| OpError::failed(timed_out)),
    }
}

/// Lists the checks that have not passed, such as `pods.dns worker-0, pods.dns worker-1 and 3 more`.
fn list_open_checks(report: &HealthReport) -> String {
    const MAX_SHOWN: usize = 4;
    let open: Vec<String> = report
        .checks
        .iter()
        .filter(|check| check.verdict != Verdict::Pass)
        .map(|check| check.node.as_ref().map_or_else(|| check.id.clone(), |node| format!("{} {node}", check.id)))
        .collect();
    if open.len() <= MAX_SHOWN {
        return open.join(", ");
    }
    format!("{} and {} more", open[..MAX_SHOWN].join(", "), open.len() - MAX_SHOWN)
}

/// Asks etcd who votes and who works. libvirt could not tell: a running VM whose etcd does not answer has no vote.
pub async fn etcd_state(plan: &Plan, keyring: &Keyring, guests: &dyn Guest) -> EtcdState {
    ktcw_health::etcd_state(plan, &web(keyring, guests)).await
}

/// Returns the state of the etcd members that answer, and the errors of the others.
pub async fn members(
    plan: &Plan,
    keyring: &Keyring,
    guests: &dyn Guest,
) -> (BTreeMap<NodeName, ObservedMember>, Vec<(NodeName, String)>) {
    let mut answered = BTreeMap::new();
    let mut silent = Vec::new();
    for (node, seen) in ktcw_health::members(plan, &web(keyring, guests), None).await {
        match seen {
            Ok(seen) => {
                answered.insert(node, seen);
            }
            Err(why) => silent.push((node, why)),
        }
    }
    (answered, silent)
}
