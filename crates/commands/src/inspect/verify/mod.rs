//! `ktcw-vm verify`: runs all health checks from inside every node, and a new workload through the cluster. It leaves nothing behind.

mod workload;

use futures::future::{Either, join, join_all, select};
use ktcw_adapters::kube::Api;
use ktcw_engine::certs::encryption::NodeKeys;
use ktcw_engine::cluster::locked::or_interrupted;
use ktcw_engine::cluster::preconditions::command_to_finish;
use ktcw_engine::cluster::routes;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::{Kind, OpError};
use ktcw_engine::observe::health::{INTERRUPTED_STOP, not_running_checks};
use ktcw_engine::observe::observer::Observer;
use ktcw_engine::observe::{addon_warnings, extensions};
use ktcw_engine::power::state::Power;
use ktcw_engine::records::golden_record;
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::{apply, power};
use ktcw_health::vms::explain_unreachable;
use ktcw_health::{Group, HealthCheck, HealthReport};
use ktcw_model::event::Verdict;
use ktcw_model::host::DomainState;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::{cluster_time, host_time};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

/// The pause between two runs while a restarted unit has to prove that it stays up.
const RECHECK: Duration = Duration::from_secs(2);

/// Whether a new workload must prove that the cluster does its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// A Deployment is created, followed and deleted.
    Run,
    /// No object is created.
    Skip,
}

/// Checks the cluster from inside every node. If a unit has just restarted, as the controller manager does after some drills, this waits
/// for up to one lease duration to see whether it stays up.
///
/// # Errors
/// Only if the cluster [cannot be opened](crate#errors), its journal or lab records cannot be read, or at Ctrl-C. `Ok` does not mean healthy: the
/// report has the verdict.
pub async fn verify(env: &Env, workload: Workload) -> Result<HealthReport, OpError> {
    let observer = Observer::open(env)?;
    let begin = host_time::now();
    let stop = env.frontend.interrupted();
    // The workload handles Ctrl-C itself, because it must first remove its objects.
    let checking = or_interrupted(&stop, "No changes were made.", check_until_settled(env, &observer, begin));
    let (report, workload) = join(checking, Box::pin(workload_checks(&observer, workload))).await;
    if *stop.borrow() {
        let left = workload.into_iter().find(|check| check.id == workload::LEFT_BEHIND);
        let error = OpError::new(Kind::Interrupted, "interrupted");
        return Err(OpError {
            hint: left.as_ref().and_then(|check| check.hint.clone()),
            left: left.map(|check| check.summary),
            ..error
        });
    }
    let mut report = report??;
    report.checks.extend(workload);
    Ok(HealthReport { elapsed: begin.elapsed(), ..report })
}

async fn check_until_settled(env: &Env, observer: &Observer, begin: std::time::Instant) -> Result<HealthReport, OpError> {
    let mut report = check_once(observer, begin).await?;
    let limit = Duration::from_secs(observer.session.plan.timers.lease_duration_s.into());
    let waiting_since = cluster_time::Instant::now();
    if report.is_too_early() {
        env.status(&format!(
            "a unit has just restarted; waiting up to {} to see whether it stays up",
            cluster_time::describe(limit)
        ));
    }
    while report.is_too_early() && waiting_since.elapsed() < limit {
        cluster_time::sleep(RECHECK).await;
        report = check_once(observer, begin).await?;
    }
    Ok(report)
}

/// Runs the test workload, unless no VM runs. It begins before the other checks have ended, because both mostly wait.
async fn workload_checks(observer: &Observer, wanted: Workload) -> Vec<HealthCheck> {
    if wanted == Workload::Skip {
        return Vec::new();
    }
    match observer.power().await {
        Ok((power, _)) if !power.runs() && !power.has_unknown() => Vec::new(),
        _ => workload::checks(observer).await,
    }
}

/// An aggregated API that does not answer fails, because it keeps every namespace from ending. A webhook without a server is only
/// named, because the workload shows whether it is in the way of ordinary pods.
async fn extension_checks(api: &Api, cluster: &ClusterName) -> Vec<HealthCheck> {
    let (apis, webhooks) =
        join(extensions::unavailable_apis(api, cluster), extensions::webhooks_without_server(api, cluster)).await;
    let check =
        |verdict, summary, hint| HealthCheck { group: Group::Apiserver, verdict, ..host_check("apiserver.apis", summary, hint) };
    let mut checks = match apis {
        Ok(dead) if dead.is_empty() => vec![check(Verdict::Pass, "all registered APIs answer".to_owned(), None)],
        Ok(dead) => dead.into_iter().map(|api| check(Verdict::Fail, api.summary, Some(api.hint))).collect(),
        Err(error) => vec![check(Verdict::Unknown, error.to_string(), Some(format!("ktcw-vm status -c {cluster}")))],
    };
    let webhooks = notices("apiserver.webhooks", webhooks.unwrap_or_default());
    checks.extend(webhooks.map(|notice| HealthCheck { group: Group::Apiserver, ..notice }));
    checks
}

/// Runs all checks once. The report's duration counts from `begin`, so that it includes earlier runs and the wait between them.
/// If a check does not pass, problems of the host's network come first, because they may be the cause.
async fn check_once(observer: &Observer, begin: std::time::Instant) -> Result<HealthReport, OpError> {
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
            let api_answers = checks.iter().any(|check| check.group == Group::Apiserver && check.verdict == Verdict::Pass);
            // In a lab, a list of changes would give away what is broken.
            let lists_changes = load_lab_records(&session.dir)?.blocking_lab().is_none();
            if api_answers {
                checks.extend(extension_checks(&observer.api, cluster).await);
                checks.extend(notices("addons.needed", addon_warnings::missing(&observer.api, &session.plan).await));
            }
            if api_answers && lists_changes {
                checks.extend(notices("addons.changed", addon_warnings::changed(&observer.api, &session.plan).await));
                checks.extend(notices("workers.labels", unlabelled_nodes(&observer.api, &session.plan).await));
            }
            if lists_changes {
                checks.extend(file_checks(observer).await);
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
    Ok(HealthReport { cluster: cluster.to_string(), checks, elapsed: begin.elapsed() })
}

/// Checks that nobody has edited the files on the nodes, and that the cluster's directory has their encryption keys.
async fn file_checks(observer: &Observer) -> Vec<HealthCheck> {
    let Session { plan, keyring, .. } = &observer.session;
    let guests = &*observer.guests;
    let (edited, keys) = join(apply::edited_files(plan, guests, keyring), NodeKeys::read(plan, guests, |_| true)).await;
    let mut checks: Vec<HealthCheck> =
        edited.into_iter().map(|(node, files)| files_as_planned(node, &files, &plan.cluster)).collect();
    checks.extend((!keys.is_empty()).then(|| keys_are_stored(keys.ensure_stored(plan, keyring))));
    checks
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

/// Turns warnings into checks that are shown, but pass.
fn notices(id: &str, warnings: Vec<addon_warnings::Warning>) -> impl Iterator<Item = HealthCheck> {
    warnings.into_iter().map(move |warning| HealthCheck {
        group: Group::Workers,
        verdict: Verdict::Pass,
        ..host_check(id, warning.summary, Some(warning.hint))
    })
}

/// Answers of the VMs, or only libvirt's if no VM runs.
enum Answers {
    Vms(HealthReport, Option<Power>),
    NoneRunning(Power),
}

/// Asks libvirt and the VMs in parallel. Stops waiting for the VMs if none of them runs.
async fn collect_answers(observer: &Observer) -> Result<Answers, OpError> {
    let vms = pin!(observer.health_checks());
    let libvirt = pin!(async { observer.power().await.ok().map(|(power, _)| power) });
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

/// Fails if somebody has edited files on a node, because the next change of settings would overwrite them.
fn files_as_planned(node: NodeName, edited: &BTreeSet<String>, cluster: &ClusterName) -> HealthCheck {
    let id = "files.planned";
    let Some(first) = edited.first() else {
        let summary = "all configuration files are as planned".to_owned();
        return HealthCheck { node: Some(node), verdict: Verdict::Pass, ..host_check(id, summary, None) };
    };
    let paths: Vec<&str> = edited.iter().map(String::as_str).collect();
    let hint =
        format!("to see the planned file: ktcw-vm plan -c {cluster} --show {node}:{first}; to change it for good: --config");
    HealthCheck { node: Some(node), ..host_check(id, format!("edited on the node: {}", paths.join(", ")), Some(hint)) }
}

fn keys_are_stored(result: Result<(), OpError>) -> HealthCheck {
    let id = "files.encryption";
    match result {
        Ok(()) => HealthCheck {
            verdict: Verdict::Pass,
            ..host_check(id, "the cluster's directory has the nodes' keys".to_owned(), None)
        },
        Err(error) => host_check(id, error.message, error.hint),
    }
}

/// A failed check for each host that has nodes and does not answer, even if its VMs do.
fn unreachable_host_checks(plan: &Plan, power: &Power) -> Vec<HealthCheck> {
    let unknown = plan.nodes.iter().filter(|node| power.get(&node.name) == Some(DomainState::Unknown));
    let hosts: BTreeSet<_> = unknown.filter_map(|node| node.domain.host.as_ref()).collect();
    hosts
        .into_iter()
        .map(|host| host_check("host.reachable", format!("host {host} is unreachable"), Some("ktcw-vm host list".to_owned())))
        .collect()
}

/// A failed check that belongs to no node.
fn host_check(id: &str, summary: String, hint: Option<String>) -> HealthCheck {
    HealthCheck {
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
fn interrupted_operations(session: &Session) -> Result<Vec<HealthCheck>, OpError> {
    let history = session.dir.history()?;
    let cluster = session.plan.cluster.as_str();
    let mut checks = Vec::new();
    if let Some(open) = open_restore(&history) {
        let hint = command_to_finish(&open, &load_lab_records(&session.dir)?, cluster);
        checks.push(host_check("snapshot.restore", open.to_string(), Some(hint)));
    }
    for node in power::interrupted_stops(&history) {
        let hint = format!("ktcw-vm start -c {cluster} --node {node}");
        checks.push(HealthCheck { node: Some(node), ..host_check("vm.stopping", INTERRUPTED_STOP.to_owned(), Some(hint)) });
    }
    Ok(checks)
}
