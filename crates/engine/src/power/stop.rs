//! Shuts down VMs: first the workers, then the control plane services, then all controllers together.
//! Each VM is shut down over SSH, then through ACPI, and its power is cut after a timeout.

use crate::power::error::PowerError;
use crate::power::pods::{self, wait_until_off};
use crate::power::vms::Vms;
use futures::future::join_all;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, Output};
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::host::DomainState;
use ktcw_model::plan::Plan;
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{Component, NodeName, Role, quorum};
use ktcw_model::step::{NodeStep, StepId};
use ktcw_state::journal::{Entry, History, Journal, JournalRecord};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// One phase of the shutdown. The next one begins when it has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ShutdownPhase {
    /// Stop the control plane units, so that nothing writes to etcd while its members shut down.
    StopUnits(Vec<NodeName>),
    PowerOff(Vec<NodeName>),
}

/// The units that `StopUnits` stops: etcd's clients, and keepalived, which routes to them.
pub(crate) const CONTROL_PLANE: &str =
    "keepalived.service kube-scheduler.service kube-controller-manager.service kube-apiserver.service";

/// How a VM was switched off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum StopMethod {
    /// There was nothing to do: it was off, had crashed or was not defined.
    WasOff,
    /// `systemctl poweroff`.
    Clean,
    /// The ACPI power button, because it did not answer SSH.
    Acpi,
    /// Neither worked in time, so its power was cut.
    PowerCut,
}

/// The result of shutting down one VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Stopped {
    /// The node whose VM is now off.
    pub node: NodeName,
    /// The last method that was needed.
    pub how: StopMethod,
    /// Milliseconds of real time until the VM was off.
    pub took_ms: u64,
    /// Why the shutdown was not clean.
    pub why: Option<String>,
}

/// The phases for the whole cluster, or for the node `only`. All controllers shut down together: if they did so one by one, the
/// last ones would have no quorum and could not shut down cleanly.
pub(crate) fn shutdown_phases(plan: &Plan, only: Option<&NodeName>) -> Vec<ShutdownPhase> {
    if let Some(node) = only {
        return vec![ShutdownPhase::PowerOff(vec![node.clone()])];
    }
    let names = |role: Role| plan.nodes.iter().filter(|node| node.role == role).map(|node| node.name.clone()).collect::<Vec<_>>();
    let mut phases = Vec::new();
    let workers = names(Role::Worker);
    if !workers.is_empty() {
        phases.push(ShutdownPhase::PowerOff(workers));
    }
    // Pods on controllers may need the API while they end.
    if !plan.spec.settings.controller_kubelet {
        phases.push(ShutdownPhase::StopUnits(plan.control_planes().map(|node| node.name.clone()).collect()));
    }
    phases.push(ShutdownPhase::PowerOff(names(Role::Controller)));
    phases
}

/// Fails if the members that answer have quorum now, but not without `node`. The error is (members left, members needed).
pub(crate) fn check_quorum_without(
    plan: &Plan,
    answers: impl Fn(&NodeName) -> bool,
    node: &NodeName,
) -> Result<(), (usize, usize)> {
    let members: Vec<&NodeName> = plan.controllers().map(|member| &member.name).collect();
    let needed = quorum(members.len());
    let now = members.iter().filter(|member| answers(member)).count();
    let left = members.iter().filter(|member| **member != node && answers(member)).count();
    if now >= needed && left < needed && left > 0 { Err((left, needed)) } else { Ok(()) }
}

/// Shuts down all VMs, or only that of `only`. Resumes paused VMs first, because a paused guest cannot shut down. On success
/// every VM on a reachable host is off.
///
/// # Errors
/// [`PowerError::Host`] if a call to libvirt fails, and [`PowerError::Journal`] if a shutdown cannot be recorded. Some VMs may then be off
/// or shutting down; another call continues. A guest that does not shut down is no error: its power is cut.
pub async fn stop(
    vms: &Vms,
    guest: &dyn Guest,
    (journal, history): (&Journal, &History),
    only: Option<&NodeName>,
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<Vec<Stopped>, PowerError> {
    let mut all = Vec::new();
    let begun = interrupted_stops(history);
    for phase in shutdown_phases(&vms.plan, only) {
        match phase {
            ShutdownPhase::StopUnits(nodes) => stop_units(vms, guest, &nodes, on_progress).await?,
            ShutdownPhase::PowerOff(nodes) => {
                let stopped = power_off(vms, guest, journal, &nodes, on_progress).await?;
                // These VMs went off after an earlier `stop` was interrupted: complete its journal entry.
                for one in stopped.iter().filter(|one| one.how == StopMethod::WasOff && begun.contains(&one.node)) {
                    journal.done(NodeStep::Stop.of(&one.node), Some(&one.node))?;
                }
                all.extend(stopped);
            }
        }
    }
    Ok(all)
}

async fn stop_units(
    vms: &Vms,
    guest: &dyn Guest,
    nodes: &[NodeName],
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<(), PowerError> {
    let power = vms.power().await?;
    let running: Vec<&NodeName> = nodes.iter().filter(|node| power.is_running(node)).collect();
    if running.is_empty() {
        return Ok(());
    }
    on_progress("stopping the control plane services");
    let deadline = SHUTDOWN_TIMEOUT;
    let commands = running.iter().map(|node| async move {
        let cmd = Cmd::new(format!("systemctl stop {CONTROL_PLANE}"), deadline);
        (*node, guest.run(node, cmd).await)
    });
    // Errors are only reported: the guest's own shutdown stops the remaining units.
    for (node, result) in join_all(commands).await {
        match result {
            Ok(output) if output.ok() => {}
            Ok(output) => on_progress(&format!("{node}: {}", one_line(&output.stderr_text()))),
            Err(error) => on_progress(&error.to_string()),
        }
    }
    Ok(())
}

async fn power_off(
    vms: &Vms,
    guest: &dyn Guest,
    journal: &Journal,
    names: &[NodeName],
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<Vec<Stopped>, PowerError> {
    let power = vms.power().await?;
    let up = |node: &NodeName| !matches!(power.get(node), None | Some(DomainState::ShutOff | DomainState::Crashed));
    let is_known = |node: &&NodeName| power.get(node) != Some(DomainState::Unknown);
    let (on, off): (Vec<NodeName>, Vec<NodeName>) = names.iter().filter(is_known).cloned().partition(up);
    let mut all: Vec<Stopped> =
        off.into_iter().map(|node| Stopped { node, how: StopMethod::WasOff, took_ms: 0, why: None }).collect();
    if on.is_empty() {
        return Ok(all);
    }
    let paused = vms.plan.nodes.iter().filter(|node| {
        on.contains(&node.name) && matches!(power.get(&node.name), Some(DomainState::Paused | DomainState::PausedIoError))
    });
    vms.resume(paused.cloned().collect()).await?;
    on_progress(&format!("shutting down {}", on.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")));
    let running = vms.plan.nodes.iter().filter(|node| on.contains(&node.name)).cloned().collect();
    for (node, bytes) in vms.resident_bytes(running).await? {
        // The next start checks that the host has this much memory.
        journal.begin_with(NodeStep::Stop.of(&node), Some(&node), serde_json::json!({ "resident_mib": bytes >> 20 }))?;
    }
    let begin = Instant::now();
    let has_pods = |node: &NodeName| vms.plan.spec.runs(node, Component::Kubelet);
    let mut requested: BTreeMap<NodeName, (StopMethod, Option<String>)> = BTreeMap::new();
    for (node, refused) in
        join_all(on.iter().map(|node| async move { (node, request_shutdown(guest, node, has_pods(node)).await) })).await
    {
        let how = match refused {
            None => (StopMethod::Clean, None),
            Some(why) => {
                on_progress(&format!("{node}: {why}; pressing the ACPI power button"));
                vms.each(vms.nodes(Some(node)), |host, domain, owner| host.shutdown(domain, owner)).await?;
                (StopMethod::Acpi, Some(why))
            }
        };
        requested.insert(node.clone(), how);
    }
    let workers = on.iter().filter(|node| has_pods(node));
    join_all(workers.map(|node| pods::wait_until_pods_ended(vms, guest, node, on_progress))).await;
    let ended = Instant::now();
    for node in &on {
        let (mut how, mut why) = requested.remove(node).unwrap_or((StopMethod::Acpi, None));
        // Always leave two seconds, so that a slow VM does not use up the time of the others.
        let left = SHUTDOWN_TIMEOUT.saturating_sub(ended.elapsed()).max(Duration::from_secs(2));
        if let Err(late) = wait_until_off(vms, node, left).await {
            on_progress(&format!("{late}; cutting its power"));
            vms.each(vms.nodes(Some(node)), |host, domain, owner| host.power_off(domain, owner)).await?;
            why = Some(late.to_string());
            how = StopMethod::PowerCut;
        }
        // The SSH connection is dead, but nothing has closed it.
        guest.forget(node).await;
        journal.done(NodeStep::Stop.of(node), Some(node))?;
        let took_ms = u64::try_from(cluster_time::to_host(begin.elapsed()).as_millis()).unwrap_or(u64::MAX);
        all.push(Stopped { node: node.clone(), how, took_ms, why });
    }
    Ok(all)
}

/// Nodes that an interrupted `stop` was shutting down, unless a later run has finished it.
pub fn interrupted_stops(history: &History) -> Vec<NodeName> {
    let of = |record: &&JournalRecord| match &record.entry {
        Entry::Step { step: StepId::Node(NodeStep::Stop, node), .. } => Some(node.clone()),
        _ => None,
    };
    history.pending().iter().filter_map(of).collect()
}

/// Waits for VMs that are still shutting down after an interrupted `stop`; libvirt shows them as running. `only`: wait for this
/// node alone. Does not stop VMs that are not shutting down.
pub(crate) async fn finish_stops(
    vms: &Vms,
    guest: &dyn Guest,
    (journal, history): (&Journal, &History),
    only: Option<&NodeName>,
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<(), PowerError> {
    let begun = interrupted_stops(history);
    let names = vms.nodes(only).into_iter().map(|node| node.name).filter(|node| begun.contains(node));
    let power = vms.power().await?;
    let running: Vec<NodeName> = names.filter(|node| power.is_running(node)).collect();
    let queries = running.iter().map(|node| guest.run(node, Cmd::new(pods::SHUTTING_DOWN, REQUEST_TIMEOUT)));
    let answers = join_all(queries).await;
    let shutting_down = running.iter().zip(answers).filter(|(_, answer)| answer.as_ref().is_ok_and(Output::ok));
    let shutting_down: Vec<NodeName> = shutting_down.map(|(node, _)| node.clone()).collect();
    if !shutting_down.is_empty() {
        on_progress("finishing an interrupted `stop` first");
        power_off(vms, guest, journal, &shutting_down, on_progress).await?;
    }
    Ok(())
}

/// Shuts a node down over SSH. Returns the reason if that failed. A lost connection counts as success, because the shutdown ends
/// it.
async fn request_shutdown(guest: &dyn Guest, node: &NodeName, has_pods: bool) -> Option<String> {
    let command = if has_pods { pods::shutdown_command() } else { "systemctl poweroff".to_owned() };
    match guest.run(node, Cmd::new(command, REQUEST_TIMEOUT)).await {
        Ok(output) if output.ok() => None,
        Ok(output) => Some(format!("systemctl poweroff: {}", one_line(&output.stderr_text()))),
        Err(GuestError::Lost { .. }) => None,
        Err(error) => Some(error.without_node_name()),
    }
}

/// Timeout for a node to accept the shutdown command.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a VM may take to shut down before its power is cut.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(90);
