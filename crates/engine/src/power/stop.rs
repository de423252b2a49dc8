//! Shuts down VMs: first the workers, then the control plane services, then all controllers together.
//! Each VM is shut down over SSH, then through ACPI, and its power is cut after a timeout.

use crate::power::error::PowerError;
use crate::power::pods::{self, wait_until_off};
use crate::power::state::{is_off, is_paused};
use crate::power::vms::Vms;
use futures::future::join_all;
use ktcw_adapters::ssh::{Cmd, Guest, GuestError, Output};
use ktcw_model::cluster_time::{self, Instant};
use ktcw_model::host::DomainState;
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::spec::{Component, NodeName, Role};
use ktcw_model::step::{NodeStep, StepId};
use ktcw_state::journal::{Entry, History, Journal};
use serde::Serialize;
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
    let mut phases = Vec::new();
    let workers = nodes_with_role(plan, Role::Worker);
    if !workers.is_empty() {
        phases.push(ShutdownPhase::PowerOff(workers));
    }
    // Pods on controllers may need the API while they end.
    if !plan.spec.settings.controller_kubelet {
        phases.push(ShutdownPhase::StopUnits(plan.control_planes().map(|node| node.name.clone()).collect()));
    }
    phases.push(ShutdownPhase::PowerOff(nodes_with_role(plan, Role::Controller)));
    phases
}

fn nodes_with_role(plan: &Plan, role: Role) -> Vec<NodeName> {
    plan.nodes.iter().filter(|node| node.role == role).map(|node| node.name.clone()).collect()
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
                for vm in stopped.iter().filter(|vm| vm.how == StopMethod::WasOff && begun.contains(&vm.node)) {
                    journal.done(NodeStep::Stop.of(&vm.node), Some(&vm.node))?;
                }
                all.extend(stopped);
            }
        }
    }
    Ok(all)
}

/// Stops the control plane services on those of `nodes` that run. etcd and the kubelet keep running.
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
    let commands = running.iter().map(|node| async move {
        let cmd = Cmd::new(format!("systemctl stop {CONTROL_PLANE}"), SHUTDOWN_TIMEOUT);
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

/// Shuts down the VMs of `names` together, and waits until they are off. VMs on an unreachable host are left out.
/// A paused VM is resumed first. One that does not shut down in time has its power cut, which is no error.
async fn power_off(
    vms: &Vms,
    guest: &dyn Guest,
    journal: &Journal,
    names: &[NodeName],
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<Vec<Stopped>, PowerError> {
    let power = vms.power().await?;
    let known = names.iter().filter(|node| power.get(node) != Some(DomainState::Unknown)).cloned();
    let (off, on): (Vec<NodeName>, Vec<NodeName>) = known.partition(|node| is_off(power.get(node)));
    let mut all: Vec<Stopped> =
        off.into_iter().map(|node| Stopped { node, how: StopMethod::WasOff, took_ms: 0, why: None }).collect();
    if on.is_empty() {
        return Ok(all);
    }
    let nodes: Vec<NodePlan> = vms.plan.nodes.iter().filter(|node| on.contains(&node.name)).cloned().collect();
    vms.resume(nodes.iter().filter(|node| is_paused(power.get(&node.name))).cloned().collect()).await?;
    on_progress(&format!("shutting down {}", on.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")));
    for (node, bytes) in vms.resident_bytes(nodes).await? {
        // The next start checks that the host has this much memory.
        journal.begin_with(NodeStep::Stop.of(&node), Some(&node), serde_json::json!({ "resident_mib": bytes >> 20 }))?;
    }

    let begin = Instant::now();
    let requested = request_shutdowns(vms, guest, &on, on_progress).await?;
    let with_pods = on.iter().filter(|node| vms.plan.spec.runs(node, Component::Kubelet));
    join_all(with_pods.map(|node| pods::wait_until_pods_ended(vms, guest, node, on_progress))).await;

    let pods_ended = Instant::now();
    for mut vm in requested {
        let node = &vm.node;
        let time_left = SHUTDOWN_TIMEOUT.saturating_sub(pods_ended.elapsed()).max(MIN_SHUTDOWN_WAIT);
        if let Err(late) = wait_until_off(vms, node, time_left).await {
            on_progress(&format!("{late}; cutting its power"));
            vms.each(vms.nodes(Some(node)), |host, domain, owner| host.power_off(domain, owner)).await?;
            vm.why = Some(late.to_string());
            vm.how = StopMethod::PowerCut;
        }
        // The SSH connection is dead, but nothing has closed it.
        guest.forget(node).await;
        journal.done(NodeStep::Stop.of(node), Some(node))?;
        vm.took_ms = u64::try_from(cluster_time::to_host(begin.elapsed()).as_millis()).unwrap_or(u64::MAX);
        all.push(vm);
    }
    Ok(all)
}

/// Asks all `nodes` over SSH to shut down, and presses the ACPI power button of those that refuse. Returns the preliminary result
/// for each node, without a duration.
async fn request_shutdowns(
    vms: &Vms,
    guest: &dyn Guest,
    nodes: &[NodeName],
    on_progress: &(dyn Fn(&str) + Sync),
) -> Result<Vec<Stopped>, PowerError> {
    let refusals = join_all(nodes.iter().map(|node| request_shutdown(&vms.plan, guest, node))).await;
    let mut requested = Vec::new();
    for (node, refusal) in nodes.iter().zip(refusals) {
        let mut how = StopMethod::Clean;
        if let Some(why) = &refusal {
            on_progress(&format!("{node}: {why}; pressing the ACPI power button"));
            vms.each(vms.nodes(Some(node)), |host, domain, owner| host.shutdown(domain, owner)).await?;
            how = StopMethod::Acpi;
        }
        requested.push(Stopped { node: node.clone(), how, took_ms: 0, why: refusal });
    }
    Ok(requested)
}

/// Nodes that an interrupted `stop` was shutting down, unless a later run has finished it.
pub fn interrupted_stops(history: &History) -> Vec<NodeName> {
    let nodes = history.pending().into_iter().filter_map(|record| match &record.entry {
        Entry::Step { step: StepId::Node(NodeStep::Stop, node), .. } => Some(node.clone()),
        _ => None,
    });
    nodes.collect()
}

/// Waits for VMs that are still shutting down after an interrupted `stop`; libvirt shows them as running. With `only`, it waits
/// for that node alone. Does not stop VMs that are not shutting down.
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
async fn request_shutdown(plan: &Plan, guest: &dyn Guest, node: &NodeName) -> Option<String> {
    let has_pods = plan.spec.runs(node, Component::Kubelet);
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

/// The time that each VM gets even after that timeout, so that a slow VM does not use up the time of the others.
const MIN_SHUTDOWN_WAIT: Duration = Duration::from_secs(2);
