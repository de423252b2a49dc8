//! Starts the VMs of a stopped cluster, also after a host reboot, and verifies it.
//! Works like `up`, but with the stored plan: it reads no specification and makes no new plan.

use ktcw_adapters::libvirt::blocking;
use ktcw_engine::apply::outcome::ApplyOutcome;
use ktcw_engine::cluster::locked::known;
use ktcw_engine::cluster::preconditions;
use ktcw_engine::cluster::preconditions::Command;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::converge::ConvergeRequest;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::faults::DrillContext;
use ktcw_engine::power::Vms;
use ktcw_engine::preflight;
use ktcw_engine::preflight::memory::Measured;
use ktcw_engine::preflight::{network, refuse, resolve};
use ktcw_engine::provision::converge;
use ktcw_engine::snapshot::restore::Verification;
use ktcw_model::event::Events;
use ktcw_model::spec::NodeName;
use std::sync::Arc;

/// Starts all VMs, or only that of `node`.
///
/// # Errors
/// `Reason::HostUnfit` if the host cannot run the VMs now; nothing is changed then. After a failed step, some VMs may run, and another call
/// continues. See also the [common errors](crate#errors).
pub async fn start(
    env: &Env,
    node: Option<&NodeName>,
    verification: Verification,
    events: &Events,
) -> Result<ApplyOutcome, OpError> {
    let (opened, lock) = Session::open(env)?.lock("start", |session| {
        known(session, node)?;
        preconditions::check(Command::Start, &session.dir)
    })?;
    let dir = opened.dir.clone();
    let plan = opened.plan.clone();
    let host = env.connect_to_reachable(&dir)?;
    let owner = dir.owner();
    let observer = host.clone();
    let (facts, seen) = blocking(move || Ok((observer.facts()?, observer.observe()?))).await?;
    // Without any host there is nothing to start, and no facts to check.
    if seen.members.is_empty()
        && let Some(outage) = seen.outages().next()
    {
        return Err(outage.into());
    }
    if node.is_some() {
        Vms { plan: plan.clone(), host: host.clone(), owner: owner.clone() }.ensure_reachable(node).await?;
    }
    let only = node.map(|node| opened.node(node)).transpose()?;
    let measured = Measured::at_stop(&dir.history()?);
    let mut refusals = preflight::judge_start(&plan, &facts, &seen, Some(&owner), &measured, only);
    refusals.extend(network::refusal(&facts, &seen, &plan, network::Subnet::Fixed, events).await);
    refuse(&refusals)?;
    resolve::dilation::estimate_start(&plan, events);
    // This removes the fault of an interrupted drill, if the journal has one.
    DrillContext::repair_after_a_crash(env, &dir, &lock, host.clone(), "start").await?;
    // The image files are needed only if the volumes in libvirt are missing.
    let files = resolve::cached_files(&plan);
    let request = ConvergeRequest {
        dir,
        lock,
        plans: vec![Arc::clone(&plan)],
        host,
        files,
        command: Command::Start,
        only: node.cloned(),
        verify: verification == Verification::Run,
        golden: false,
    };
    converge(env, request, events).await
}
