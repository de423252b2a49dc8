//! `ktcw-vm verify`: runs all health checks from inside every node. Changes nothing.

use crate::env::Env;
use crate::error::OpError;
use crate::power::state::Power;
use crate::power::{self};
use crate::preconditions::command_to_finish;
use crate::session::Session;
use crate::snapshot::golden_record;
use crate::{addons, apply, lab, network, snapshot};
use futures::future::{Either, join_all, select};
use jiff::Timestamp;
use ktcw_clients::kube::Api;
use ktcw_clients::libvirt::route::RouteConflict;
use ktcw_clients::libvirt::{DomainState, blocking};
use ktcw_clients::ssh::Guest;
use ktcw_health::certs::{Problem, Trust};
use ktcw_health::machines::FREE_DISK_SPACE;
use ktcw_health::{Check, Group, Identity, ObservedMember, Report, Since, Tunnels};
use ktcw_model::cluster_time;
use ktcw_model::event::{Event, Events, Verdict};
use ktcw_model::host_time;
use ktcw_model::plan::{Ca, CertPlan, Plan};
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::wait::{Readiness, until};
use ktcw_pki::{KeyCert, Keyring};
use ktcw_state::journal::History;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

/// Checks the cluster from inside every node.
pub async fn verify(env: &Env) -> Result<Report, OpError> {
    let session = Session::open(env)?;
    let begin = host_time::now();
    let cluster = &session.plan.cluster;
    let mut checks: Vec<Check> = interrupted_restore_check(&session)?.into_iter().collect();
    checks.extend(interrupted_stop_checks(&session.dir.history()?, cluster));
    match collect_answers(env, &session).await? {
        Answers::Machines(mut report, power) => {
            if let Some(power) = power {
                checks.extend(unreachable_host_checks(&session.plan, &power));
                ktcw_health::machines::explain_unreachable(&mut report, &session.plan, &power.states());
            }
            checks.append(&mut report.checks);
            // In a lab, a list of changes would give away what is broken.
            let lists_changes = lab::record::load_lab_records(&session.dir)?.blocking_lab().is_none();
            if checks.iter().any(|check| check.group == Group::Apiserver && check.verdict == Verdict::Pass) {
                let (api, plan) = (session.api()?, &session.plan);
                checks.extend(notices("addons.needed", addons::missing(&api, plan, plan.timers.probe_deadline()).await));
                if lists_changes {
                    checks.extend(notices("addons.changed", addons::changed(&api, plan).await));
                    checks.extend(notices("workers.labels", unlabelled_nodes(&api, plan).await));
                }
            }
            if lists_changes {
                let edited = apply::edited_files(&session.plan, &*session.guests()?, &session.keyring).await;
                checks.extend(edited.into_iter().map(|(node, files)| files_as_planned(node, &files, cluster)));
            }
        }
        Answers::NoneRunning(power) => {
            checks.extend(not_running_checks(&power, golden_record::is_down(&session.dir.history()?), cluster))
        }
    }
    if checks.iter().any(|check| check.verdict != Verdict::Pass) {
        let uri = env.libvirt.as_deref().or(session.dir.libvirt()).map(str::to_owned);
        let conflict = network::route_of(uri, session.plan.clone()).await;
        checks.splice(0..0, conflict.map(route_conflict_check));
        checks.splice(0..0, network::disconnected(&session.plan).map(|summary| host_check("host.connected", summary, None)));
    }
    Ok(Report { cluster: cluster.to_string(), checks, elapsed: begin.elapsed() })
}

/// A Node that was deleted and has registered again has only what its kubelet sets.
async fn unlabelled_nodes(api: &Api, plan: &Plan) -> Vec<addons::Warning> {
    let warnings = plan.kubelets().map(|node| async move {
        let live = api.node(plan.network.vip, &node.name, plan.timers.probe_deadline()).await.ok()?;
        live["spec"]["podCIDR"].is_null().then(|| addons::Warning {
            summary: format!("{} lacks its podCIDR and its configured labels", node.name),
            hint: format!("ktcw-vm start -c {}", plan.cluster),
        })
    });
    join_all(warnings).await.into_iter().flatten().collect()
}

/// Checks that are shown, but pass.
fn notices(id: &str, warnings: Vec<addons::Warning>) -> impl Iterator<Item = Check> {
    let check = |warning: addons::Warning| host_check(id, warning.summary, Some(warning.hint));
    warnings.into_iter().map(check).map(|check| Check { group: Group::Workers, verdict: Verdict::Pass, ..check })
}

/// Answers of the machines, or only libvirt's if no machine runs.
enum Answers {
    Machines(Report, Option<Power>),
    NoneRunning(Power),
}

/// Asks libvirt and the machines in parallel. Stops waiting for the machines if none of them runs.
async fn collect_answers(env: &Env, session: &Session) -> Result<Answers, OpError> {
    let (guests, no_events) = (session.guests()?, Events::discard());
    let since = Since { leases: None, restored: snapshot::last_restore(&session.dir.history()?) };
    let machines = pin!(run_checks_since(&session.plan, &session.keyring, &*guests, since, &no_events));
    let libvirt = pin!(power(env, session));
    let (power, rest) = match select(libvirt, machines).await {
        Either::Left((power, machines)) => (power, Either::Left(machines)),
        Either::Right((report, libvirt)) => (libvirt.await, Either::Right(report)),
    };
    Ok(match (power, rest) {
        (Some(power), _) if !power.runs() && !power.has_unknown() => Answers::NoneRunning(power),
        (power, Either::Left(machines)) => Answers::Machines(machines.await, power),
        (power, Either::Right(report)) => Answers::Machines(report, power),
    })
}

/// State of the machines; `None` if libvirt does not answer.
async fn power(env: &Env, session: &Session) -> Option<Power> {
    let host = env.connect_to_reachable(&session.dir).ok()?;
    let seen = blocking(move || host.observe()).await.ok()?;
    Some(Power::of(&session.plan, &seen))
}

/// A failed check for each machine, none of which is running.
pub fn not_running_checks(power: &Power, golden_only: bool, cluster: &ClusterName) -> Vec<Check> {
    let next_command = if golden_only { Some("up") } else { power.summary().command_to_run() };
    let next_command = next_command.map(|verb| format!("ktcw-vm {verb} -c {cluster}"));
    let check = |(node, word): (&NodeName, &'static str)| Check {
        id: "machine.running".to_owned(),
        group: Group::Machines,
        node: Some(node.clone()),
        verdict: Verdict::Fail,
        summary: format!("the VM is {word}"),
        evidence: String::new(),
        hint: next_command.as_ref().map(|next_command| match power.get(node) {
            Some(DomainState::PausedIoError) => format!("{FREE_DISK_SPACE}, then: {next_command}"),
            _ => next_command.clone(),
        }),
    };
    power.not_running().map(check).collect()
}

/// Whether somebody has edited files on a node. The next change of settings would overwrite them.
fn files_as_planned(node: NodeName, edited: &BTreeSet<String>, cluster: &ClusterName) -> Check {
    let all: Vec<&str> = edited.iter().map(String::as_str).collect();
    let (verdict, summary, hint) = match all.first() {
        None => (Verdict::Pass, "all configuration files are as planned".to_owned(), None),
        Some(first) => {
            let hint = format!(
                "to see the planned file: ktcw-vm plan -c {cluster} --show {node}:{first}; to change it for good: --config"
            );
            (Verdict::Fail, format!("edited on the node: {}", all.join(", ")), Some(hint))
        }
    };
    Check {
        id: "files.planned".to_owned(),
        group: Group::Machines,
        node: Some(node),
        verdict,
        summary,
        evidence: String::new(),
        hint,
    }
}

/// A failed check for routes that bypass the cluster's bridge.
fn route_conflict_check(conflict: RouteConflict) -> Check {
    host_check("host.route", conflict.message, Some(conflict.hint))
}

/// A failed check for each host that has nodes and does not answer, even if its VMs do.
fn unreachable_host_checks(plan: &Plan, power: &Power) -> Vec<Check> {
    let unknown = plan.nodes.iter().filter(|node| power.get(&node.name) == Some(DomainState::Unknown));
    let hosts: BTreeSet<_> = unknown.filter_map(|node| node.domain.host.as_ref()).collect();
    let check = |host| host_check("host.reachable", format!("host {host} is unreachable"), Some("ktcw-vm host list".to_owned()));
    hosts.into_iter().map(check).collect()
}

fn host_check(id: &str, summary: String, hint: Option<String>) -> Check {
    Check {
        id: id.to_owned(),
        group: Group::Machines,
        node: None,
        verdict: Verdict::Fail,
        summary,
        evidence: String::new(),
        hint,
    }
}

/// A failed check for an interrupted restore.
fn interrupted_restore_check(session: &Session) -> Result<Option<Check>, OpError> {
    let Some(open) = snapshot::open_restore(&session.dir.history()?) else { return Ok(None) };
    Ok(Some(Check {
        id: "snapshot.restore".to_owned(),
        group: Group::Machines,
        node: None,
        verdict: Verdict::Fail,
        summary: open.to_string(),
        evidence: String::new(),
        hint: Some(command_to_finish(&open, &lab::record::load_lab_records(&session.dir)?, session.plan.cluster.as_str())),
    }))
}

/// A failed check for each node whose `stop` was interrupted, because that explains its other failures.
fn interrupted_stop_checks(history: &History, cluster: &ClusterName) -> Vec<Check> {
    let check = |node: NodeName| Check {
        id: "machine.stopping".to_owned(),
        group: Group::Machines,
        verdict: Verdict::Fail,
        summary: INTERRUPTED_STOP.to_owned(),
        evidence: String::new(),
        hint: Some(format!("ktcw-vm start -c {cluster} --node {node}")),
        node: Some(node),
    };
    power::interrupted_stops(history).into_iter().map(check).collect()
}

/// Message of `status` and `verify` for such a node.
pub const INTERRUPTED_STOP: &str = "its stop was interrupted: it is off, or will be once its pods have ended";

/// HTTP access to services on the nodes, with the host's client certificates.
pub fn web<'a>(keyring: &Keyring, guests: &'a dyn Guest) -> Tunnels<'a> {
    let ours = [(Ca::Etcd, "etcd-admin"), (Ca::Kubernetes, "admin")].map(|(ca, id)| (ca, keyring.identity(id)));
    let known = ours.iter().filter_map(|(ca, pair)| {
        let KeyCert { cert, key } = pair.as_ref()?;
        Some((*ca, Identity { ca: keyring.ca_pem(*ca)?, cert, key }))
    });
    Tunnels::new(guests, known)
}

/// Runs all checks once.
pub async fn run_checks(plan: &Plan, keyring: &Keyring, guests: &dyn Guest, events: &Events) -> Report {
    run_checks_since(plan, keyring, guests, Since::default(), events).await
}

async fn run_checks_since(plan: &Plan, keyring: &Keyring, guests: &dyn Guest, since: Since, events: &Events) -> Report {
    let now = Timestamp::now;
    let judge = |cert: &CertPlan, pem: &str, _: &str| -> Vec<Problem> {
        let findings = keyring.check_cert(cert, pem, now());
        let message =
            findings.iter().map(|finding| Problem { what: finding.problem.to_string(), warning: finding.problem.is_warning() });
        message.collect()
    };
    let ca = |ca: Ca| keyring.ca_pem(ca).map(str::to_owned);
    ktcw_health::verify(plan, guests, &web(keyring, guests), &now, since, Trust { judge: &judge, ca: &ca }, events).await
}

/// Repeats the checks after a change until all pass, because Services, DNS and leases need some time. Returns the last report after two
/// minutes, or two of the plan's probe deadlines if that is longer.
pub async fn await_healthy(
    plan: &Plan,
    keyring: &Keyring,
    guests: &dyn Guest,
    since: Since,
    events: &Events,
) -> Result<Report, OpError> {
    let timeout = Duration::from_secs(u64::from(plan.timers.probe_deadline_s * 2).max(120));
    let last = RefCell::new(None);
    let message = |status: &str| {
        events.send(Event::Note {
            text: format!("not yet: {status}; retrying for up to {} s", cluster_time::to_host(timeout).as_secs()),
        });
    };
    let asked = until("all checks to pass", timeout, Duration::from_secs(1), message, || async {
        let report = run_checks_since(plan, keyring, guests, since, events).await;
        if report.verdict() == Verdict::Pass {
            return Readiness::Ready(report);
        }
        let open = open_checks(&report);
        last.replace(Some(report));
        Readiness::NotYet(open)
    });
    match asked.await {
        Ok(report) => Ok(report),
        Err(timed_out) => last.into_inner().ok_or_else(|| OpError::failed(timed_out)),
    }
}

/// `pods.dns worker-0, pods.dns worker-1 and 3 more`
fn open_checks(report: &Report) -> String {
    const MAX_SHOWN: usize = 4;
    let open: Vec<String> = report
        .checks
        .iter()
        .filter(|check| check.verdict != Verdict::Pass)
        .map(|check| check.node.as_ref().map_or_else(|| check.id.clone(), |node| format!("{} {node}", check.id)))
        .collect();
    match open.get(MAX_SHOWN..).map_or(0, <[String]>::len) {
        0 => open.join(", "),
        more => format!("{} and {more} more", open[..MAX_SHOWN].join(", ")),
    }
}

/// State of the etcd members that answer, and the errors of the others.
pub async fn members(
    plan: &Plan,
    keyring: &Keyring,
    guests: &dyn Guest,
) -> (BTreeMap<NodeName, ObservedMember>, Vec<(NodeName, String)>) {
    let (mut answered, mut silent) = (BTreeMap::new(), Vec::new());
    for (node, seen) in ktcw_health::members(plan, &web(keyring, guests), None).await {
        match seen {
            Ok(seen) => drop(answered.insert(node, seen)),
            Err(why) => silent.push((node, why)),
        }
    }
    (answered, silent)
}
