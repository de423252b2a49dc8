//! Pauses all VMs at the same moment, and resumes them and corrects their clocks.

use ktcw_adapters::libvirt::blocking;
use ktcw_engine::cluster::locked::{LockedCluster, known, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::observe::health::await_healthy;
use ktcw_engine::observe::quorum::{PowerAction, check_quorum};
use ktcw_engine::power::clocks::Memory;
use ktcw_engine::power::state::{ClusterPower, Power, word};
use ktcw_engine::power::{self, Shift};
use ktcw_engine::preflight::resolve::dilation;
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::snapshot::post_resume::clock_sync_hint;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_health::{HealthReport, Since};
use ktcw_model::event::Events;
use ktcw_model::host::DomainState;
use ktcw_model::plan::Accel;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_model::step::ClusterStep;
use std::time::Duration;

/// The result of `pause`.
pub struct Paused {
    /// All requested nodes, including those that were paused before.
    pub nodes: Vec<NodeName>,
    /// An upper bound of the real time between the first VM and the last.
    pub skew: Duration,
    /// Whether all of them were paused already.
    pub was_paused: bool,
}

/// Pauses all VMs at the same moment, or only that of `node`. With `force`, pauses it even if the others lose quorum.
///
/// # Errors
/// `Reason::WouldLoseQuorum` if etcd needs `node`, `Kind::Failed` if a requested VM is neither running nor paused; nothing is changed then.
/// If libvirt fails, some VMs may be paused. See also the [common errors](crate#errors).
pub async fn pause(env: &Env, node: Option<&NodeName>, force: bool) -> Result<Paused, OpError> {
    let opened = LockedCluster::new(env, "pause", |session| {
        known(session, node)?;
        preconditions::check(Command::Pause, &session.dir)
    })?;
    let power = opened.vms.power().await?;
    let name = &opened.session.plan.cluster;
    let nodes = opened.vms.nodes(node);
    if let Some(other) = nodes.iter().find(|node| !power.is_running(&node.name) && !is_paused(power.get(&node.name))) {
        let state = word(power.get(&other.name));
        return Err(OpError::failed(format!("{} is {state}; only running VMs can be paused", other.name))
            .left("No changes were made.")
            .hint(format!("ktcw-vm start -c {name}")));
    }
    if let Some(node) = node
        && !force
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

fn is_paused(state: Option<DomainState>) -> bool {
    matches!(state, Some(DomainState::Paused | DomainState::PausedIoError))
}

/// The result of `resume`.
pub struct Resumed {
    /// The nodes that this call has resumed. The list is empty if none was paused.
    pub nodes: Vec<NodeName>,
    /// An upper bound of the real time between the first VM and the last.
    pub skew: Duration,
    /// The correction of each clock that was checked, or why it failed.
    pub clocks: Vec<(NodeName, Result<Shift, String>)>,
    /// The health checks. `None`: they were not requested, some VMs do not run, or nothing had to be done.
    pub report: Option<HealthReport>,
    /// The state of all VMs afterwards.
    pub vms: ClusterPower,
}

/// Resumes all paused VMs, or only that of `node`, and corrects their clocks.
/// If they all run already, it checks the clocks of all running VMs. A clock that cannot be set is reported in the result.
///
/// # Errors
/// `Kind::Failed` if none of the requested VMs is paused, and not all of them run. `Reason::Unreachable` if a host does not answer; the VMs
/// on the other hosts are resumed anyway. See also the [common errors](crate#errors).
pub async fn resume(env: &Env, node: Option<&NodeName>, verification: Verification) -> Result<Resumed, OpError> {
    let opened = LockedCluster::on_reachable_hosts(env, "resume", |session| {
        known(session, node)?;
        preconditions::check(Command::Resume, &session.dir)
    })?;
    let plan = opened.session.plan.clone();
    let name = &plan.cluster;
    let power = opened.vms.power().await?;
    let nodes: Vec<_> = opened.vms.nodes(node).into_iter().filter(|node| is_paused(power.get(&node.name))).collect();
    let (journal, history) = opened.journal("resume")?;
    // After an interrupted run, VMs may be running with clocks that are late by the length of the pause.
    let clocks_pending = !power::pending_clock_sync(&history).is_empty();
    if nodes.is_empty() {
        opened.vms.ensure_reachable(node).await?;
        let state = ensure_running(name, &power, node)?;
        // Even without an interrupted run, clocks may be off, for example after this host was suspended.
        let next = if clocks_pending { "correcting clocks after an interrupted run" } else { "checking clocks" };
        env.status(&format!("{state}; {next}"));
    }
    if node.is_none() && power.summary() == ClusterPower::Paused {
        warn_if_crowded(&opened).await;
    }
    journal.begin(ClusterStep::Resume, node)?;
    let (resumed, skew) =
        opened.vms.resume(nodes).await.map_err(|error| {
            OpError::from(error).left("Some VMs may still be paused.").hint(format!("ktcw-vm resume -c {name}"))
        })?;
    let guests = opened.session.guests()?;
    let since = jiff::Timestamp::now();

    let to_sync = power::nodes_to_sync(clocks_pending || resumed.is_empty(), &resumed, &opened.vms.power().await?);
    // The interrupted run may have been a restore.
    let memory = if clocks_pending { Memory::Restored } else { Memory::Kept };
    let syncing = power::sync_clocks(&plan, &*guests, jiff::Timestamp::now, &to_sync, memory);
    let clocks = or_interrupted(&opened.stop, "Some clocks may be late.", syncing)
        .await
        .map_err(|error| error.hint(clock_sync_hint(name)))?;
    if clocks.iter().all(|(_, shift)| shift.is_ok()) {
        journal.done(ClusterStep::Resume, node)?;
        power::mark_clocks_synced(&journal, &history)?;
    }
    let left = "VMs on that host may still be paused. Those on the other hosts are running.";
    opened.vms.ensure_reachable(node).await.map_err(|error| OpError::from(error).left(left))?;

    let state = opened.vms.power().await?.summary();
    let has_shifted_a_clock = clocks.iter().any(|(_, shift)| shift.as_ref().is_ok_and(|shift| shift.by_ms != 0));
    let has_changed = !resumed.is_empty() || clocks_pending || has_shifted_a_clock;
    // The checks would wait for the parts that a lab has broken.
    let open_lab = load_lab_records(&opened.session.dir)?.blocking_lab();
    if let Some(lab) = &open_lab {
        env.status(&format!("{lab}, so the cluster is not verified"));
    }
    let report = if verification == Verification::Run && state == ClusterPower::Running && has_changed && open_lab.is_none() {
        let no_events = Events::discard();
        let verifying = await_healthy(&plan, &opened.session.keyring, &*guests, Since::resumed(since), &no_events);
        Some(or_interrupted(&opened.stop, "The VMs are running but were not verified.", verifying).await??)
    } else {
        None
    };
    Ok(Resumed { nodes: resumed, skew, clocks, report, vms: state })
}

/// If nothing is paused, `resume` accepts only VMs that run. Returns a sentence that says that `node`, or the whole cluster, runs.
fn ensure_running(cluster: &ClusterName, power: &Power, node: Option<&NodeName>) -> Result<String, OpError> {
    let state = match node {
        Some(node) => format!("{node} is {}", word(power.get(node))),
        None => format!("the VMs of cluster {cluster} are {}", power.summary()),
    };
    let is_running = match node {
        Some(node) => power.is_running(node),
        None => power.summary() == ClusterPower::Running,
    };
    if !is_running {
        return Err(OpError::failed(format!("{state}, not paused")).hint(format!("ktcw-vm start -c {cluster}")));
    }
    Ok(state)
}

/// Warns if the time dilation is too small for this cluster and the running ones together. Forks exist only on a single host.
async fn warn_if_crowded(opened: &LockedCluster) {
    let plan = opened.session.plan.clone();
    let host = opened.host.clone();
    if plan.resolved.accel != Accel::Tcg || plan.spec.placement.is_some() {
        return;
    }
    let reviewed = blocking(move || Ok(dilation::review_concurrent_clusters(&plan, &host.facts()?, &host.observe()?, 1))).await;
    // A failed measurement is no reason to leave the VMs paused.
    if let Ok(Ok(Some(warning))) = reviewed {
        opened.session.env.status(&warning);
    }
}
