//! Pauses all VMs at the same moment, and resumes them and corrects their clocks.

use ktcw_adapters::libvirt::blocking;
use ktcw_engine::cluster::locked::{LockedCluster, known, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::cluster::session::Session;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::health::await_healthy;
use ktcw_engine::observe::quorum::{PowerAction, check_quorum};
use ktcw_engine::power::clocks::Memory;
use ktcw_engine::power::state::{ClusterPower, word};
use ktcw_engine::power::{self, Shift};
use ktcw_engine::preflight::resolve::dilation;
use ktcw_engine::snapshot::post_resume::clock_sync_hint;
use ktcw_health::{Report, Since};
use ktcw_model::event::Events;
use ktcw_model::host::DomainState;
use ktcw_model::plan::Accel;
use ktcw_model::spec::NodeName;
use ktcw_model::step::ClusterStep;
use std::time::Duration;

/// The result of `pause`.
pub struct Paused {
    /// All requested nodes, including those that were paused before.
    pub nodes: Vec<NodeName>,
    /// Upper bound of the real time between the first VM and the last.
    pub skew: Duration,
    /// All of them were paused already.
    pub was_paused: bool,
}

/// Pauses all VMs at the same moment, or only that of `node`. `force`: even if the others lose quorum.
///
/// # Errors
/// `Reason::WouldLoseQuorum` if etcd needs `node`, `Kind::Failed` if a requested VM is neither running nor paused; nothing is changed then.
/// If libvirt fails, some VMs may be paused. See also the [common errors](crate#errors).
pub async fn pause(env: &Env, node: Option<&NodeName>, force: bool) -> Result<Paused, OpError> {
    let check = |session: &Session| known(session, node).and_then(|()| preconditions::check(Command::Pause, &session.dir));
    let opened = LockedCluster::new(env, "pause", check)?;
    let power = opened.vms.power().await?;
    let name = &opened.session.plan.cluster;
    let nodes = opened.vms.nodes(node);
    let is_paused = |state| matches!(state, Some(DomainState::Paused | DomainState::PausedIoError));
    if let Some(other) = nodes.iter().find(|node| !power.is_running(&node.name) && !is_paused(power.get(&node.name))) {
        let state = word(power.get(&other.name));
        return Err(OpError::failed(format!("{} is {state}; only running VMs can be paused", other.name))
            .left("No changes were made.")
            .hint(format!("ktcw-vm start -c {name}")));
    }
    if let (Some(node), false) = (node, force)
        && power.is_running(node)
    {
        check_quorum(&opened, &*opened.session.guests()?, PowerAction::Pause, node).await?;
    }
    let (journal, _) = opened.journal("pause")?;
    journal.begin(ClusterStep::Pause, node)?;
    let skew = opened
        .vms
        .suspend(nodes.clone())
        .await
        .map_err(|error| OpError::from(error).left("Some VMs may be paused.").hint(format!("ktcw-vm resume -c {name}")))?;
    journal.done(ClusterStep::Pause, node)?;
    let was_paused = !nodes.iter().any(|node| power.is_running(&node.name));
    Ok(Paused { nodes: nodes.iter().map(|node| node.name.clone()).collect(), skew, was_paused })
}

/// The result of `resume`.
pub struct Resumed {
    /// Those that this call has resumed. Empty if none was paused.
    pub nodes: Vec<NodeName>,
    /// Upper bound of the real time between the first VM and the last.
    pub skew: Duration,
    /// The correction of each clock that was checked, or why it failed.
    pub clocks: Vec<(NodeName, Result<Shift, String>)>,
    /// The health checks. `None`: they were not requested, some VMs do not run, or nothing had to be done.
    pub report: Option<Report>,
    /// The state of all VMs afterwards.
    pub vms: ClusterPower,
}

/// Resumes all paused VMs, or only that of `node`, and corrects their clocks.
///
/// # Errors
/// `Kind::Failed` if none of the requested VMs is paused, and not all of them run. `Reason::Unreachable` if a host does not answer; the VMs
/// on the other hosts are resumed anyway. See also the [common errors](crate#errors).
pub async fn resume(env: &Env, node: Option<&NodeName>, verify: bool) -> Result<Resumed, OpError> {
    let opened = LockedCluster::on_reachable_hosts(env, "resume", |session| {
        known(session, node).and_then(|()| preconditions::check(Command::Resume, &session.dir))
    })?;
    let plan = opened.session.plan.clone();
    let name = &plan.cluster;
    let power = opened.vms.power().await?;
    let is_paused = |state| matches!(state, Some(DomainState::Paused | DomainState::PausedIoError));
    let nodes: Vec<_> = opened.vms.nodes(node).into_iter().filter(|node| is_paused(power.get(&node.name))).collect();
    let (journal, history) = opened.journal("resume")?;
    // After an interrupted run, VMs may be running with clocks that are late by the length of the pause.
    let clocks_pending = !power::pending_clock_sync(&history).is_empty();
    if nodes.is_empty() {
        opened.vms.ensure_reachable(node).await?;
        let state = node.map_or_else(|| power.summary().to_string(), |node| word(power.get(node)).to_owned());
        let what = node.map_or_else(|| format!("the VMs of cluster {name} are"), |node| format!("{node} is"));
        match state.as_str() {
            "running" if clocks_pending => env.status(&format!("{what} {state}; correcting clocks after an interrupted run")),
            // Clocks may still be off, for example after this host was suspended.
            "running" => env.status(&format!("{what} {state}; checking clocks")),
            _ => {
                return Err(OpError::failed(format!("{what} {state}, not paused")).hint(format!("ktcw-vm start -c {name}")));
            }
        }
    }
    if node.is_none() && power.summary() == ClusterPower::Paused {
        warn_if_crowded(&opened).await;
    }
    journal.begin(ClusterStep::Resume, node)?;
    let (resumed, skew) =
        opened.vms.resume(nodes).await.map_err(|error| {
            OpError::from(error).left("Some VMs may still be paused.").hint(format!("ktcw-vm resume -c {name}"))
        })?;
    let (guests, since) = (opened.session.guests()?, jiff::Timestamp::now());
    let left = "Some clocks may be late.";
    let set = power::nodes_to_sync(clocks_pending || resumed.is_empty(), &resumed, &opened.vms.power().await?);
    // The interrupted run may have been a restore.
    let memory = if clocks_pending { Memory::Restored } else { Memory::Kept };
    let clocks = or_interrupted(&opened.stop, left, power::sync_clocks(&plan, &*guests, jiff::Timestamp::now, &set, memory))
        .await
        .map_err(|error| error.hint(clock_sync_hint(name)))?;
    if clocks.iter().all(|(_, shift)| shift.is_ok()) {
        journal.done(ClusterStep::Resume, node)?;
        power::mark_clocks_synced(&journal, &history)?;
    }
    let left = "VMs on that host may still be paused. Those on the other hosts are running.";
    opened.vms.ensure_reachable(node).await.map_err(|error| OpError::from(error).left(left))?;
    let state = opened.vms.power().await?.summary();
    let moved = clocks.iter().any(|(_, shift)| shift.as_ref().is_ok_and(|shift| shift.by_ms != 0));
    let report = if !verify || state != ClusterPower::Running || (resumed.is_empty() && !clocks_pending && !moved) {
        None
    } else {
        let no_events = Events::discard();
        let verifying = await_healthy(&plan, &opened.session.keyring, &*guests, Since::resumed(since), &no_events);
        Some(or_interrupted(&opened.stop, "The VMs are running but were not verified.", verifying).await??)
    };
    Ok(Resumed { nodes: resumed, skew, clocks, report, vms: state })
}

/// Warns if the time dilation is too small for this cluster and the running ones together. Forks exist only on a single host.
async fn warn_if_crowded(opened: &LockedCluster) {
    let (plan, host) = (opened.session.plan.clone(), opened.host.clone());
    if plan.resolved.accel != Accel::Tcg || plan.spec.placement.is_some() {
        return;
    }
    let reviewed = blocking(move || Ok(dilation::review_forks(&plan, &host.facts()?, &host.observe()?, 1))).await;
    // A failed measurement is no reason to leave the VMs paused.
    if let Ok(Ok(Some(warning))) = reviewed {
        opened.session.env.status(&warning);
    }
}
