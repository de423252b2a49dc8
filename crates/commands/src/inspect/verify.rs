//! `ktcw-vm verify`: runs all health checks from inside every node. Changes nothing.

use futures::future::{Either, join_all, select};
use ktcw_clients::hosts::route::RouteConflict;
use ktcw_clients::kube::Api;
use ktcw_clients::libvirt::blocking;
use ktcw_engine::cluster::preconditions::command_to_finish;
use ktcw_engine::cluster::routes::{self, route_of};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::addon_warnings;
use ktcw_engine::observe::health::{INTERRUPTED_STOP, not_running_checks, run_checks_since};
use ktcw_engine::power::state::Power;
use ktcw_engine::records::golden_record;
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::records::restore::{last_restore, open_restore};
use ktcw_engine::{apply, power};
use ktcw_health::vms::explain_unreachable;
use ktcw_health::{Check, Group, Report, Since};
use ktcw_model::event::{Events, Verdict};
use ktcw_model::host::DomainState;
use ktcw_model::host_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_state::journal::History;
use std::collections::BTreeSet;
use std::pin::pin;

/// Checks the cluster from inside every node.
pub async fn verify(env: &Env) -> Result<Report, OpError> {
    let session = Session::open(env)?;
    let begin = host_time::now();
    let cluster = &session.plan.cluster;
    let mut checks: Vec<Check> = interrupted_restore_check(&session)?.into_iter().collect();
    checks.extend(interrupted_stop_checks(&session.dir.history()?, cluster));
    match collect_answers(env, &session).await? {
        Answers::Vms(mut report, power) => {
            if let Some(power) = power {
                checks.extend(unreachable_host_checks(&session.plan, &power));
                explain_unreachable(&mut report, &session.plan, &power.states());
            }
            checks.append(&mut report.checks);
            // In a lab, a list of changes would give away what is broken.
            let lists_changes = load_lab_records(&session.dir)?.blocking_lab().is_none();
            if checks.iter().any(|check| check.group == Group::Apiserver && check.verdict == Verdict::Pass) {
                let (api, plan) = (session.api()?, &session.plan);
                checks.extend(notices("addons.needed", addon_warnings::missing(&api, plan, plan.timers.probe_deadline()).await));
                if lists_changes {
                    checks.extend(notices("addons.changed", addon_warnings::changed(&api, plan).await));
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
        let conflict = route_of(uri, session.plan.clone()).await;
        checks.splice(0..0, conflict.map(route_conflict_check));
        checks.splice(0..0, routes::disconnected(&session.plan).map(|summary| host_check("host.connected", summary, None)));
    }
    Ok(Report { cluster: cluster.to_string(), checks, elapsed: begin.elapsed() })
}

/// A Node that was deleted and has registered again has only what its kubelet sets.
async fn unlabelled_nodes(api: &Api, plan: &Plan) -> Vec<addon_warnings::Warning> {
    let warnings = plan.kubelets().map(|node| async move {
        let live = api.node(plan.network.vip, &node.name, plan.timers.probe_deadline()).await.ok()?;
        live["spec"]["podCIDR"].is_null().then(|| addon_warnings::Warning {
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
async fn collect_answers(env: &Env, session: &Session) -> Result<Answers, OpError> {
    let (guests, no_events) = (session.guests()?, Events::discard());
    let since = Since { leases: None, restored: last_restore(&session.dir.history()?) };
    let vms = pin!(run_checks_since(&session.plan, &session.keyring, &*guests, since, &no_events));
    let libvirt = pin!(power(env, session));
    let (power, rest) = match select(libvirt, vms).await {
        Either::Left((power, vms)) => (power, Either::Left(vms)),
        Either::Right((report, libvirt)) => (libvirt.await, Either::Right(report)),
    };
    Ok(match (power, rest) {
        (Some(power), _) if !power.runs() && !power.has_unknown() => Answers::NoneRunning(power),
        (power, Either::Left(vms)) => Answers::Vms(vms.await, power),
        (power, Either::Right(report)) => Answers::Vms(report, power),
    })
}

/// State of the VMs; `None` if libvirt does not answer.
async fn power(env: &Env, session: &Session) -> Option<Power> {
    let host = env.connect_to_reachable(&session.dir).ok()?;
    let seen = blocking(move || host.observe()).await.ok()?;
    Some(Power::of(&session.plan, &seen))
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
    Check { id: "files.planned".to_owned(), group: Group::Vms, node: Some(node), verdict, summary, evidence: String::new(), hint }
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
    Check { id: id.to_owned(), group: Group::Vms, node: None, verdict: Verdict::Fail, summary, evidence: String::new(), hint }
}

/// A failed check for an interrupted restore.
fn interrupted_restore_check(session: &Session) -> Result<Option<Check>, OpError> {
    let Some(open) = open_restore(&session.dir.history()?) else { return Ok(None) };
    Ok(Some(Check {
        id: "snapshot.restore".to_owned(),
        group: Group::Vms,
        node: None,
        verdict: Verdict::Fail,
        summary: open.to_string(),
        evidence: String::new(),
        hint: Some(command_to_finish(&open, &load_lab_records(&session.dir)?, session.plan.cluster.as_str())),
    }))
}

/// A failed check for each node whose `stop` was interrupted, because that explains its other failures.
fn interrupted_stop_checks(history: &History, cluster: &ClusterName) -> Vec<Check> {
    let check = |node: NodeName| Check {
        id: "vm.stopping".to_owned(),
        group: Group::Vms,
        verdict: Verdict::Fail,
        summary: INTERRUPTED_STOP.to_owned(),
        evidence: String::new(),
        hint: Some(format!("ktcw-vm start -c {cluster} --node {node}")),
        node: Some(node),
    };
    power::interrupted_stops(history).into_iter().map(check).collect()
}
