//! Shuts down all VMs in order, or a single one if the others keep quorum.

use ktcw_adapters::ssh::Guest;
use ktcw_engine::cluster::locked::{LockedCluster, known, or_interrupted};
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::observe::quorum::{PowerAction, check_quorum};
use ktcw_engine::power;
use ktcw_engine::power::Stopped;
use ktcw_model::host::DomainState;
use ktcw_model::spec::NodeName;
use std::sync::Arc;

/// Shuts down all VMs, or only that of `node`. With `force`, stops it even if the others lose quorum.
///
/// # Errors
/// `Reason::WouldLoseQuorum` if etcd needs `node`. `Reason::Unreachable` if a host does not answer; without `node`, the VMs on the other
/// hosts are shut down anyway. After Ctrl-C, VMs may still be shutting down. See also the [common errors](crate#errors).
pub async fn stop(env: &Env, node: Option<&NodeName>, force: bool) -> Result<Vec<Stopped>, OpError> {
    let opened = LockedCluster::on_reachable_hosts(env, "stop", |session| {
        known(session, node)?;
        preconditions::check(Command::Stop, &session.dir)
    })?;
    let plan = opened.session.plan.clone();
    if node.is_some() {
        opened.vms.ensure_reachable(node).await?;
    }
    let guests: Arc<dyn Guest> = opened.session.guests()?;
    let power = opened.vms.power().await?;
    let has_work = power.0.iter().any(|(name, state)| node.is_none_or(|node| node == name) && !is_off(*state));
    if has_work {
        // Repair now: after a reboot the VMs no longer have the state that the recorded fault describes.
        DrillContext::repair_after_a_crash(env, &opened.session.dir, &opened.lock, opened.host.clone(), "stop").await?;
    }
    // The quorum is checked after the repair, which may restart a member that a killed drill had stopped.
    if let Some(node) = node
        && !force
        && has_work
    {
        check_quorum(&opened, &*guests, PowerAction::Stop, node).await?;
    }
    let (journal, history) = opened.journal("stop")?;
    let on_progress = |text: &str| env.status(text);
    let stopping = power::stop(&opened.vms, &*guests, (&journal, &history), node, &on_progress);
    let (left, only) = match node {
        None => ("Some VMs may still be running or shutting down.".to_owned(), String::new()),
        Some(node) => (format!("{node} shuts down as soon as its pods have ended."), format!(" --node {node}")),
    };
    let stopped = or_interrupted(&opened.stop, &left, stopping).await.map_err(|error| {
        let cluster = &plan.cluster;
        error.hint(format!(
            "to wait for the rest: ktcw-vm stop -c {cluster}{only}; to start again: ktcw-vm start -c {cluster}{only}"
        ))
    })??;
    let left = "Its VMs may still be running. The VMs on the other hosts are off.";
    opened.vms.ensure_reachable(node).await.map_err(|error| OpError::from(error).left(left))?;
    Ok(stopped)
}

fn is_off(state: Option<DomainState>) -> bool {
    matches!(state, None | Some(DomainState::ShutOff | DomainState::Crashed))
}
