//! `ktcw-vm verify`: runs all health checks from inside every node. Changes nothing.

use futures::future::{Either, join, join_all, select};
use ktcw_adapters::kube::Api;
use ktcw_engine::certs::encryption::NodeKeys;
use ktcw_engine::cluster::preconditions::command_to_finish;
use ktcw_engine::cluster::routes;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::addon_warnings;
use ktcw_engine::observe::health::{INTERRUPTED_STOP, not_running_checks};
use ktcw_engine::observe::observer::Observer;
use ktcw_engine::power::state::Power;
use ktcw_engine::records::golden_record;
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::{apply, power};
use ktcw_health::vms::explain_unreachable;
use ktcw_health::{Check, Group, Report};
use ktcw_model::event::Verdict;
use ktcw_model::host::DomainState;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::{cluster_time, host_time};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

/// Between two runs while a restarted unit has to prove that it stays up.
const RECHECK: Duration = Duration::from_secs(2);

/// Checks the cluster from inside every node. If a unit has just restarted, as the controller manager does after some drills, this waits
/// for up to one lease duration to see whether it stays up.
///
/// # Errors
/// Only if the cluster [cannot be opened](crate#errors), or its journal or lab records cannot be read. `Ok` does not mean healthy: the
/// report has the verdict.
pub async fn verify(env: &Env) -> Result<Report, OpError> {
    let (observer, begin) = (Observer::open(env)?, host_time::now());
    let mut report = check_once(&observer, begin).await?;
    let (limit, first) =
        (Duration::from_secs(observer.session.plan.timers.lease_duration_s.into()), cluster_time::Instant::now());
    if report.is_too_early() {
        env.status(&format!(
            "a unit has just restarted; waiting up to {} to see whether it stays up",
            cluster_time::describe(limit)
        ));
    }
    while report.is_too_early() && first.elapsed() < limit {
        cluster_time::sleep(RECHECK).await;
        report = check_once(&observer, begin).await?;
    }
    Ok(report)
}

/// `begin`: when the first run began, so that the report's duration includes the wait.
async fn check_once(observer: &Observer, begin: std::time::Instant) -> Result<Report, OpError> {
    let session = &observer.session;
    let cluster = &session.plan.cluster;
    let mut checks = interrupted_operations(session)?;
    match collect_answers(observer).await? {
        Answers::Vms(mut report, power) => {
            if let Some(power) = power {
                checks.extend(unreachable_host_checks(&session.plan, &power));
                explain_unreachable(&mut report, &session.plan, &power.states());
            }
            checks.append(&mut report.checks);
            // In a lab, a list of changes would give away what is broken.
            let lists_changes = load_lab_records(&session.dir)?.blocking_lab().is_none();
            if checks.iter().any(|check| check.group == Group::Apiserver && check.verdict == Verdict::Pass) {
                let (api, plan) = (&observer.api, &session.plan);
                checks.extend(notices("addons.needed", addon_warnings::missing(api, plan).await));
                if lists_changes {
                    checks.extend(notices("addons.changed", addon_warnings::changed(api, plan).await));
                    checks.extend(notices("workers.labels", unlabelled_nodes(api, plan).await));
                }
            }
            if lists_changes {
                let (plan, guests) = (&session.plan, &*observer.guests);
                let (edited, keys) =
                    join(apply::edited_files(plan, guests, &session.keyring), NodeKeys::read(plan, guests, |_| true)).await;
                checks.extend(edited.into_iter().map(|(node, files)| files_as_planned(node, &files, cluster)));
                checks.extend((!keys.is_empty()).then(|| keys_are_stored(keys.ensure_stored(plan, &session.keyring))));
            }
        }
        Answers::NoneRunning(power) => {
            checks.extend(not_running_checks(&power, golden_record::is_down(&session.dir.history()?), cluster))
        }
    }
    if checks.iter().any(|check| check.verdict != Verdict::Pass) {
        let conflict = observer.route_conflict().await;
        checks.splice(0..0, conflict.map(|conflict| host_check("host.route", conflict.message, Some(conflict.hint))));
        checks.splice(0..0, routes::disconnected(&session.plan).map(|summary| host_check("host.connected", summary, None)));
    }
    Ok(Report { cluster: cluster.to_string(), checks, elapsed: begin.elapsed() })
}

/// A Node that was deleted and has registered again has only what its kubelet sets.
async fn unlabelled_nodes(api: &Api, plan: &Plan) -> Vec<addon_warnings::Warning> {
    let warnings = plan.kubelets().map(|node| async move {
        let live = api.node(&node.name).await.ok()?;
        live.spec?.pod_cidr.is_none().then(|| addon_warnings::Warning {
            summary: format!("{} lacks its podCIDR and its configured labels", node.name),
            hint: format!("ktcw-vm start -c {}", plan.cluster),
        })
    });
    join_all(warnings).await.into_iter().flatten().collect()
}

/// Checks that are shown, but pass.
fn notices(id: &str, warnings: Vec<addon_warnings::Warning>) -> impl Iterator<Item = Check> {
    let check = |warning: addon_warnings::Warning| host_check(id, warning.summary, Some(warning.hint));
    warnings.into_iter().map(check).map(|check| Check { group: Group::Workers, verdict: Verdict::Pass, ..check })
}

/// Answers of the VMs, or only libvirt's if no VM runs.
enum Answers {
    Vms(Report, Option<Power>),
    NoneRunning(Power),
}

/// Asks libvirt and the VMs in parallel. Stops waiting for the VMs if none of them runs.
async fn collect_answers(observer: &Observer) -> Result<Answers, OpError> {
    let vms = pin!(observer.health_checks());
    let libvirt = pin!(async { observer.vms().await.ok().map(|(power, _)| power) });
    let (power, rest) = match select(libvirt, vms).await {
        Either::Left((power, vms)) => (power, Either::Left(vms)),
        Either::Right((report, libvirt)) => (libvirt.await, Either::Right(report)),
    };
    Ok(match (power, rest) {
        (Some(power), _) if !power.runs() && !power.has_unknown() => Answers::NoneRunning(power),
        (power, Either::Left(vms)) => Answers::Vms(vms.await?, power),
        (power, Either::Right(report)) => Answers::Vms(report?, power),
    })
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
    Check { node: Some(node), verdict, ..host_check("files.planned", summary, hint) }
}

fn keys_are_stored(result: Result<(), OpError>) -> Check {
    let id = "files.encryption";
    match result {
        Ok(()) => {
            Check { verdict: Verdict::Pass, ..host_check(id, "the cluster's directory has the nodes' keys".to_owned(), None) }
        }
        Err(error) => host_check(id, error.message, error.hint),
    }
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
        group: Group::Vms,
        node: None,
        verdict: Verdict::Fail,
        summary,
        evidence: String::new(),
        hint,
        is_too_early: false,
    }
}

/// Failed checks for an interrupted restore or `stop`, because these explain other failures.
fn interrupted_operations(session: &Session) -> Result<Vec<Check>, OpError> {
    let (history, cluster, mut checks) = (session.dir.history()?, session.plan.cluster.as_str(), Vec::new());
    if let Some(open) = open_restore(&history) {
        let hint = command_to_finish(&open, &load_lab_records(&session.dir)?, cluster);
        checks.push(host_check("snapshot.restore", open.to_string(), Some(hint)));
    }
    for node in power::interrupted_stops(&history) {
        let hint = format!("ktcw-vm start -c {cluster} --node {node}");
        checks.push(Check { node: Some(node), ..host_check("vm.stopping", INTERRUPTED_STOP.to_owned(), Some(hint)) });
    }
    Ok(checks)
}
