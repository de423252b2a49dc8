//! Turns the failure of a run into an error for the user, with its probable cause on the host and with hints.

use crate::apply::{self, ApplyError, FailedStep, StepError};
use crate::error::{Kind, OpError};
use crate::power::state::Power;
use ktcw_adapters::hosts::route::RouteConflict;
use ktcw_adapters::libvirt::{Host, blocking};
use ktcw_health::vms::explain_state;
use ktcw_model::host::DomainState;
use ktcw_model::host::HostError;
use ktcw_model::plan::Plan;
use ktcw_model::step::ClusterStep;
use std::sync::Arc;

/// Returns the error for the user, after a look at the host. A step that waits for a VM only sees that it does not answer; only
/// libvirt knows that QEMU paused it because the host's disk is full.
pub(super) async fn explain_with_host(plan: &Plan, host: Arc<dyn Host>, error: ApplyError) -> OpError {
    let ApplyError::Failed { failures, .. } = &error else { return explain(plan, error) };
    let timed_out = failures.iter().any(|failure| matches!(failure.error, StepError::TimedOut(_)));
    let names_outage = failures.iter().any(|failure| matches!(failure.error, StepError::Host(HostError::HostUnreachable { .. })));
    let awaited_addons = failures.iter().any(|failure| failure.step == ClusterStep::Workloads);
    let blames_settings = failures.iter().any(|failure| may_be_caused_by_settings(plan, failure));
    let mut explained = explain(plan, error);
    if blames_settings {
        explained = explained.prepend_hint("if a setting is the cause, correct it and repeat `up --config`".to_owned());
    }
    if awaited_addons {
        explained =
            explained.prepend_hint(format!("if you have changed that add-on: ktcw-vm addon reset NAME -c {}", plan.cluster));
    }
    match blocking(move || host.observe()).await {
        Ok(seen) => {
            let power = Power::of(plan, &seen);
            let all_run = power.not_running().next().is_none();
            if let Some(advice) = apply::slow_host::advice(plan).filter(|_| timed_out && all_run) {
                explained = explained.prepend_hint(advice);
            }
            prepend_paused(plan, &power, explained)
        }
        // A lost host explains why its VMs do not answer.
        Err(outage @ HostError::HostUnreachable { .. }) if !names_outage => prepend_outage(outage, explained),
        // Report the original failure, not this one.
        Err(_) => explained,
    }
}

fn may_be_caused_by_settings(plan: &Plan, failure: &FailedStep) -> bool {
    match failure.error {
        StepError::Unit { .. } => !plan.spec.settings.args.is_empty(),
        StepError::Debian { .. } => true,
        _ => false,
    }
}

/// Puts an unreachable host before the error. The result has the kind and the reason of the outage.
fn prepend_outage(outage: HostError, error: OpError) -> OpError {
    let cause = OpError::from(outage);
    let hint = cause.hint.into_iter().chain(error.hint).collect::<Vec<_>>().join("; ");
    OpError { message: format!("{}\n{}", cause.message, error.message), hint: Some(hint), left: error.left, ..cause }
}

/// Puts a route that leads past the cluster's bridge before the error.
pub(super) fn prepend_route_conflict(conflict: Option<RouteConflict>, mut error: OpError) -> OpError {
    if let Some(RouteConflict { message, hint, .. }) = conflict {
        error.message = format!("{message}\n{}", error.message);
        error = error.prepend_hint(hint);
    }
    error
}

/// Puts the VMs that are paused because the host's disk is full before the error, worded as in `verify`.
fn prepend_paused(plan: &Plan, power: &Power, mut error: OpError) -> OpError {
    let full = DomainState::PausedIoError;
    let Some((why, next)) = explain_state(plan, full) else { return error };
    let stuck: Vec<String> =
        power.0.iter().filter(|(_, state)| *state == Some(full)).map(|(node, _)| format!("{node}: {why}\n")).collect();
    if !stuck.is_empty() {
        error.message = format!("{}{}", stuck.concat(), error.message);
        error = error.prepend_hint(next);
    }
    error
}

/// Converts an error of `apply` to one for the user, with hints.
pub(super) fn explain(plan: &Plan, error: ApplyError) -> OpError {
    let name = &plan.cluster;
    let again = format!("to continue: ktcw-vm up -c {name}; to delete the cluster: ktcw-vm down -c {name}");
    match &error {
        ApplyError::Failed { failures, done, left } => {
            let node = failures.iter().find_map(|failure| failure.node.clone());
            let why =
                failures.iter().find_map(|failure| failure.error.hint()).map_or_else(String::new, |hint| format!("{hint}; "));
            let look =
                node.map_or_else(String::new, |node| format!("to see why: ktcw-vm logs {node} -c {name} (or: console {node}); "));
            let progress = progress(*done, *left);
            OpError::failed(error).left(progress).hint(format!("{why}{look}{again}"))
        }
        ApplyError::Interrupted { done, left } => {
            OpError::new(Kind::Interrupted, "interrupted").left(progress(*done, *left)).hint(again)
        }
        ApplyError::Journal(why) => {
            let why = why.hint().map_or_else(String::new, |hint| format!("{hint}; "));
            OpError::because(error).hint(format!("{why}{again}"))
        }
    }
}

fn progress(done: usize, left: usize) -> String {
    format!("{done} of {} steps were completed.", done + left)
}
