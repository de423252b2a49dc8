//! Applies plans in order until the cluster matches the last one: keys, observation, steps, then verify.

mod drain;
mod edited_files;
mod memory_image;
pub mod resize;
mod run;

pub use run::{StageTimer, ensure_ssh};

use crate::apply;
use crate::apply::outcome::{Golden, Outcome};
use crate::cluster::preconditions::{self, Command};
use crate::env::Env;
use crate::error::OpError;
use crate::observe::health::await_healthy;
use crate::power::state::ClusterPower;
use crate::power::{self, Vms};
use crate::preflight::resolve;
use crate::records::lab::blame_open_lab;
use crate::records::snapshot::Record;
use crate::records::unfinished;
use crate::snapshot;
use crate::snapshot::golden::{self, SaveOutcome};
use ktcw_clients::libvirt::{Host, blocking};
use ktcw_clients::ssh::reseed::reseed;
use ktcw_health::Since;
use ktcw_model::event::{Event, Events, Stage, Verdict};
use ktcw_model::host_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::step::ClusterStep;
use ktcw_pki::Keyring;
use ktcw_state::{ClusterDir, Lock};
use run::{Run, or_stop};
use std::sync::Arc;

/// The plans to apply to a locked cluster.
pub struct ConvergeRequest {
    pub dir: ClusterDir,
    pub lock: Lock,
    /// Applied in order; the last one is the goal. Each is stored before its first step. Never empty.
    pub plans: Vec<Arc<Plan>>,
    pub host: Arc<dyn Host>,
    /// The source files of the plan's image volumes. `None`: they are not on this host, and are not needed if the volumes exist.
    pub files: Option<resolve::Files>,
    pub command: Command,
    /// Run only the steps of this node.
    pub only: Option<NodeName>,
    pub verify: bool,
    /// Save a golden snapshot if verification passes.
    pub golden: bool,
}

/// Applies the plans, then verifies the cluster and saves a golden snapshot if requested.
pub async fn converge(env: &Env, request: ConvergeRequest, events: &Events) -> Result<Outcome, OpError> {
    let ConvergeRequest { mut dir, lock, plans, mut host, files, command, only, verify, golden } = request;
    let (journal, history) = dir.journal(&lock, ktcw_state::random_id(), command.words())?;
    preconditions::check(command, &dir)?;
    let needs_cleanup = snapshot::unfinished(&history) || !dir.load_snapshots::<Record>()?.is_empty();
    // The plan that the existing VMs were created from. `None` before the first `up`.
    let stored = dir.load_plan()?.map(Arc::new);
    // Only `start` gets here while a host is unreachable. It cannot finish a change that concerns every node.
    let mut outage = None;
    if let Some(fleet) = host.fleet().cloned() {
        let is_changing = dir.spec().membership.is_changing()
            || unfinished::settings_pending(&history)
            || unfinished::certificates_pending(&history);
        let needs_all = is_changing && only.is_none();
        if needs_all {
            // A host may also fail later.
            host = Arc::new(fleet.complete());
        }
        outage = blocking(move || fleet.check_reachable()).await.err();
        if let Some(outage) = outage.take_if(|_| needs_all) {
            return Err(OpError::from(outage).left("An interrupted change needs all hosts. `start --node` starts single VMs."));
        }
    }
    if let Some(plan) = &stored {
        let vms = Vms { plan: plan.clone(), host: host.clone(), owner: dir.owner() };
        let on_progress = |text: &str| events.send(Event::Note { text: text.to_owned() });
        if needs_cleanup && outage.is_none() && !has_lost_host(&dir) {
            let context =
                snapshot::SnapshotContext { vms: &vms, dir: &dir, lock: &lock, journal: &journal, on_progress: &on_progress };
            snapshot::remove_incomplete(&context).await?;
        }
        if !power::interrupted_stops(&history).is_empty() {
            let names: Vec<NodeName> = plan.nodes.iter().map(|node| node.name.clone()).collect();
            let guests = env.systems.nodes(plan, &dir.ssh(&names)?)?;
            power::finish_stops(&vms, &*guests, (&journal, &history), only.as_ref(), &on_progress).await?;
        }
    }
    let goal = plans.last();
    let changes_settings = stored.as_ref().zip(goal).is_some_and(|(old, new)| old.spec.settings != new.spec.settings)
        || unfinished::settings_pending(&history);
    let mut run = Run {
        env: env.clone(),
        journal: Arc::new(journal),
        history,
        changes_settings,
        host,
        files,
        only,
        stop: env.frontend.interrupted(),
        applied: apply::Applied::default(),
    };
    if let (Some(old), Some(new)) = (&stored, plans.last()) {
        if run.changes_files(new) && !unfinished::settings_pending(&run.history) && !old.spec.membership.is_changing() {
            edited_files::keep_copies(env, &dir, old, events).await?;
        }
        unfinished::journal_new_nodes(&run.journal, &run.history, old, new)?;
        resize::journal_resized_nodes(&run.journal, std::iter::once(old).chain(&plans), new)?;
    }
    // Before the new settings are stored: afterwards, nothing else would show that nodes still have the old ones.
    if changes_settings {
        run.journal.begin(ClusterStep::ChangeSettings, None)?;
    }
    let mut last = None;
    for plan in plans {
        let before = dir.spec().clone();
        dir.save_target(&lock, &plan)?;
        let world = match run.apply_plan(&dir, &lock, &plan, events).await {
            Ok(world) => world,
            Err(error) => {
                let error = run.undo_unfinished_drain(&mut dir, &lock, &plan, before, error).await;
                return Err(blame_open_lab(&dir, error));
            }
        };
        last = Some(match plan.spec.membership.is_changing() && run.only.is_none() {
            true => (Arc::new(dir.finish_membership_change(&lock, &plan)?), None),
            false => (plan, Some(world)),
        });
    }
    let Some((plan, world)) = last else { return Err(OpError::failed("no plan to apply")) };
    if let Some(outage) = outage.filter(|_| run.only.is_none()) {
        return Err(OpError::from(outage).left("The VMs on the other hosts are running."));
    }
    let world = match world {
        Some(world) => world,
        None => run.world(&dir, &lock, &plan)?.0,
    };
    if run.only.is_none() {
        if command == Command::Up {
            run.resize_nodes(&dir, &plan, &world, events).await?;
        }
        let history = dir.history()?;
        let renewed = unfinished::certificates_pending(&history);
        if renewed || changes_settings {
            env.systems.await_certificates(&plan, &world.keyring).await?;
        }
        if renewed {
            run.journal.done(ClusterStep::RenewCertificates, None)?;
        }
        if changes_settings {
            run.journal.done(ClusterStep::ChangeSettings, None)?;
            let files: Vec<&str> = plan.spec.settings.files.iter().map(|file| file.sha256.as_str()).collect();
            Keyring::prune_user_files(&dir.pki(), &files)?;
        }
        unfinished::mark_nodes_added(&run.journal, &history)?;
        if history.is_unfinished(&ClusterStep::Clocks.into()) || history.is_unfinished(&ClusterStep::ResumeAfterSnapshot.into()) {
            // A restore may have been interrupted. The steps have corrected the clocks, but not reseeded the VMs.
            for node in plan.nodes.iter().filter(|_| !has_lost_host(&dir)) {
                let reseeded = reseed(&*world.guest, &node.name, plan.timers.probe_deadline()).await?;
                reseeded.map_err(|why| OpError::failed(format!("{}: {why}", node.name)))?;
            }
        }
        power::mark_clocks_synced(&run.journal, &history)?;
    }
    let Run { host, only, stop, applied, journal, .. } = run;
    let vms = Vms { plan: plan.clone(), host: host.clone(), owner: dir.owner() };
    // With `--node`, the other VMs may be off, and verification would fail.
    let power = vms.power().await?;
    let partial = only.is_some() && power.summary() != ClusterPower::Running;
    if partial {
        events.send(Event::Note { text: format!("skipping verification: not all VMs are running ({})", power.summary()) });
    }
    let mut report = if !verify || partial {
        None
    } else {
        let stage = StageTimer::begin(events, Stage::Verify);
        // Wait for a stable result even if nothing was changed: a controller may just be restarting.
        let verifying = await_healthy(&plan, &world.keyring, &*world.guest, Since::default(), events);
        let report = or_stop(&plan, stop.clone(), verifying).await??;
        stage.done(false);
        Some(report)
    };
    let passed = report.as_ref().is_some_and(|report| report.verdict() == Verdict::Pass);
    let mut saved_golden = None;
    if golden && passed {
        let began = host_time::now();
        let stage = StageTimer::begin(events, Stage::Golden);
        let on_progress = |text: &str| events.send(Event::Note { text: text.to_owned() });
        let context =
            snapshot::SnapshotContext { vms: &vms, dir: &dir, lock: &lock, journal: &journal, on_progress: &on_progress };
        let outcome = golden::keep(&context, &world.keyring, &*world.guest, &host, events).await?;
        stage.done(matches!(outcome, SaveOutcome::Attempted { saved: Some(_), .. }));
        if let SaveOutcome::Attempted { saved: record, healthy } = outcome {
            saved_golden = record.map(|record| Golden::Kept { took: began.elapsed(), bytes: record.bytes });
            if !healthy {
                // Pausing the VMs for the snapshot changed the cluster, so the earlier result no longer counts.
                let stage = StageTimer::begin(events, Stage::Verify);
                let verifying = await_healthy(&plan, &world.keyring, &*world.guest, Since::default(), events);
                report = Some(or_stop(&plan, stop, verifying).await??);
                stage.done(false);
            }
        }
    }
    drop(lock);
    Ok(Outcome { plan, changed: applied.changed, report, golden: saved_golden, as_recorded: true, replaced: None })
}

/// Its nodes never answer again, so work on every node has to wait until they are replaced.
fn has_lost_host(dir: &ClusterDir) -> bool {
    dir.spec().lost_hosts().next().is_some()
}
