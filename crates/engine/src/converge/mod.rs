//! The phases that change a cluster until it matches its plan. `provision::converge` runs them in order.

mod drain;
mod memory_image;
pub(crate) mod resize;
mod run;
mod user_changes;

pub use run::ensure_ssh;
pub use user_changes::report_copies;

use crate::apply::outcome::{ApplyOutcome, Golden};
use crate::apply::{self, World};
use crate::cluster::preconditions::{self, Command};
use crate::env::Env;
use crate::error::OpError;
use crate::images::pull_policy;
use crate::observe::health;
use crate::power::state::ClusterPower;
use crate::power::{self, Vms};
use crate::preflight::resolve;
use crate::records::lab::{blame_open_lab, load_lab_records};
use crate::records::snapshot::SnapshotRecord;
use crate::records::unfinished;
use crate::snapshot;
use crate::snapshot::golden::{self, SaveOutcome};
use crate::snapshot::vms::SnapshotContext;
use crate::stage_timer::StageTimer;
use ktcw_adapters::kube::ImageSet;
use ktcw_adapters::libvirt::{Host, blocking};
use ktcw_adapters::ssh::reseed::reseed;
use ktcw_health::Since;
use ktcw_model::event::{Events, Stage, Verdict};
use ktcw_model::host::HostError;
use ktcw_model::host_time;
use ktcw_model::plan::Plan;
use ktcw_model::spec::{ClusterSpec, NodeName};
use ktcw_model::step::ClusterStep;
use ktcw_pki::Keyring;
use ktcw_state::journal::History;
use ktcw_state::{ClusterDir, Lock};
use run::{Run, or_stop};
use std::sync::Arc;

/// The plans to apply to a locked cluster.
pub struct ConvergeRequest {
    /// Receives each plan, the new keys and the journal records.
    pub dir: ClusterDir,
    /// The lock of `dir`. It is released when the operation ends.
    pub lock: Lock,
    /// The plans, which are applied in order; the last one is the goal. Each is stored before its first step. There is at least
    /// one.
    pub plans: Vec<Arc<Plan>>,
    /// The cluster's libvirt, or the fleet of its hosts.
    pub host: Arc<dyn Host>,
    /// The source files of the plan's image volumes, if this host has them. They are not needed if the volumes exist.
    pub files: Option<resolve::Files>,
    /// Selects the preconditions, and names the run in the journal. Only `Up` resizes VMs.
    pub command: Command,
    /// Run only the steps of this node.
    pub only: Option<NodeName>,
    /// Wait for the health checks to pass at the end.
    pub verify: bool,
    /// Save a golden snapshot if verification passes.
    pub golden: bool,
}

/// A locked cluster on its way to the requested plans.
pub(crate) struct Convergence<'a> {
    request: ConvergeRequest,
    run: Run,
    events: &'a Events,
    /// Why a host is unreachable. Only `start` continues in that case.
    outage: Option<HostError>,
    reached: Option<Reached>,
    /// The specification that the current plan has replaced.
    replaced: ClusterSpec,
    /// A control plane node was off at the start, so its encryption keys are still unknown.
    has_unread_keys: bool,
}

/// The last plan that was applied.
struct Reached {
    plan: Arc<Plan>,
    /// The plan's clients. After a node has joined or left, new ones are needed.
    world: Option<Arc<World>>,
}

impl<'a> Convergence<'a> {
    /// Finishes interrupted stops, deletes incomplete snapshots, and journals the changes that will span several steps.
    /// It also checks the command's preconditions, and adopts the encryption keys of running nodes into the key store.
    pub(crate) async fn begin(env: &Env, request: ConvergeRequest, events: &'a Events) -> Result<Self, OpError> {
        let ConvergeRequest { dir, lock, plans, command, only, .. } = &request;
        let (journal, history) = dir.journal(lock, ktcw_state::random_id(), command.words())?;
        preconditions::check(*command, dir)?;
        let (host, outage) = reach_hosts(&request, &history).await?;
        // The plan that the existing VMs were created from. `None` before the first `up`.
        let stored = dir.load_plan()?.map(Arc::new);
        let change = stored.as_ref().zip(plans.last());
        let changes_settings =
            change.is_some_and(|(old, new)| old.spec.settings != new.spec.settings) || unfinished::settings_pending(&history);
        let open_lab = load_lab_records(dir)?.blocking_lab();
        let run = Run {
            env: env.clone(),
            journal: Arc::new(journal),
            history,
            changes_settings,
            host,
            files: request.files.clone(),
            only: only.clone(),
            only_boots: open_lab.is_some() && *command != Command::RenewCerts,
            open_lab,
            stop: env.frontend.interrupted(),
            applied: apply::Applied::default(),
        };
        let mut has_unread_keys = false;
        if let Some((old, new)) = change {
            let vms = &Vms { plan: old.clone(), host: run.host.clone(), owner: dir.owner() };
            // Cleaning up snapshots needs every VM.
            if has_snapshots(dir, &run.history)? && outage.is_none() && !has_lost_host(dir) {
                let context = SnapshotContext { vms, dir, lock, journal: &run.journal, on_progress: &|text| events.note(text) };
                snapshot::remove_incomplete(&context).await?;
            }
            finish_interrupted_stops(&run, dir, vms, events).await?;
            has_unread_keys = run.adopt_keys(&request, vms, events).await?;
            run.keep_edited_credentials(dir, old, new, events)?;
            unfinished::journal_new_nodes(&run.journal, &run.history, old, new)?;
            resize::journal_resized_nodes(&run.journal, std::iter::once(old).chain(plans), new)?;
        }
        // This must precede storing the new settings: afterwards, nothing else would show that nodes still have the old ones.
        if changes_settings {
            run.journal.begin(ClusterStep::ChangeSettings, None)?;
        }
        Ok(Convergence { replaced: dir.spec().clone(), request, run, events, outage, reached: None, has_unread_keys })
    }

    pub(crate) fn plans(&self) -> Vec<Arc<Plan>> {
        self.request.plans.clone()
    }

    /// Stores the plan, creates its missing keys, and returns clients that use them.
    pub(crate) fn keys(&mut self, plan: &Plan) -> Result<Arc<World>, OpError> {
        let ConvergeRequest { dir, lock, .. } = &mut self.request;
        self.replaced = dir.spec().clone();
        dir.save_target(lock, plan)?;
        let timer = StageTimer::begin(self.events, Stage::Keys);
        let prepared = self.run.world(dir, lock, plan)?;
        timer.finish_with(prepared.has_new_keys);
        Ok(prepared.world)
    }

    /// Runs the steps of one plan. If that completes a change of membership, stores the settled plan.
    pub(crate) async fn apply(&mut self, plan: &Arc<Plan>, world: Arc<World>) -> Result<(), OpError> {
        let ConvergeRequest { dir, lock, only, .. } = &mut self.request;
        if let Err(error) = self.run.apply_plan(dir, plan, world.clone(), self.events).await {
            let error = self.run.undo_unfinished_drain(dir, lock, plan, self.replaced.clone(), error).await;
            return Err(blame_open_lab(dir, error));
        }
        self.reached = Some(if plan.spec.membership.is_changing() && only.is_none() {
            Reached { plan: Arc::new(dir.finish_membership_change(lock, plan)?), world: None }
        } else {
            Reached { plan: plan.clone(), world: Some(world) }
        });
        Ok(())
    }

    /// Resizes VMs, and closes the changes that have now reached every node.
    /// Only `up` resizes. A run for a single node (`only`) does neither, and is not failed by an unreachable host.
    pub(crate) async fn finish(self) -> Result<Converged<'a>, OpError> {
        let Convergence { request, mut run, events, outage, reached, has_unread_keys, .. } = self;
        let dir = &request.dir;
        let Reached { plan, world } = reached.ok_or_else(|| OpError::failed("no plan to apply"))?;
        if let Some(outage) = outage.filter(|_| run.only.is_none()) {
            return Err(OpError::from(outage).left("The VMs on the other hosts are running."));
        }
        let world = match world {
            Some(world) => world,
            None => run.world(dir, &request.lock, &plan)?.world,
        };
        if run.only.is_none() && !run.only_boots {
            if request.command == Command::Up {
                run.resize_nodes(dir, &plan, &world, events).await?;
            }
            if request.command == Command::Up || request.command == Command::ChangeCluster {
                update_pull_policies(&run, dir, &plan, &world).await?;
            }
            close_changes(&run, dir, &plan, &world).await?;
        }
        let vms = Vms { plan, host: run.host.clone(), owner: dir.owner() };
        if has_unread_keys {
            run.adopt_keys(&request, &vms, events).await.map_err(|error| error.left("The cluster is running."))?;
        }
        Ok(Converged { request, run, events, vms, world, report: None })
    }
}

/// A locked cluster that matches its plan.
pub(crate) struct Converged<'a> {
    request: ConvergeRequest,
    run: Run,
    events: &'a Events,
    vms: Vms,
    world: Arc<World>,
    report: Option<ktcw_health::HealthReport>,
}

impl Converged<'_> {
    /// Waits for a stable result even if nothing was changed: a controller may just be restarting.
    pub(crate) async fn verify(&mut self) -> Result<(), OpError> {
        let plan = &self.vms.plan;
        let power = self.vms.power().await?.summary();
        if let Some(lab) = &self.run.open_lab {
            self.events
                .note(format!("{lab}, so the repair is yours, and nothing is verified: {}", lab.hint(plan.cluster.as_str())));
        } else if self.run.only.is_some() && power != ClusterPower::Running {
            self.events.note(format!("skipping verification: not all VMs are running ({power})"));
        } else if self.request.verify {
            let timer = StageTimer::begin(self.events, Stage::Verify);
            let verifying = health::await_healthy(plan, &self.world.keyring, &*self.world.guest, Since::default(), self.events);
            self.report = Some(or_stop(plan, self.run.stop.clone(), verifying).await??);
            timer.finish();
        }
        Ok(())
    }

    /// Saves the golden snapshot if it was requested and verification has passed. Returns the outcome of the whole operation.
    pub(crate) async fn snapshot(mut self) -> Result<ApplyOutcome, OpError> {
        let events = self.events;
        let mut golden = None;
        if self.request.golden && self.report.as_ref().is_some_and(|report| report.verdict() == Verdict::Pass) {
            let began = host_time::now();
            let timer = StageTimer::begin(events, Stage::Golden);
            let dir = &self.request.dir;
            let lock = &self.request.lock;
            let journal = &*self.run.journal;
            let context = SnapshotContext { vms: &self.vms, dir, lock, journal, on_progress: &|text| events.note(text) };
            let outcome = golden::keep(&context, &self.world.keyring, &*self.world.guest, &self.run.host, events).await?;
            timer.finish_with(matches!(outcome, SaveOutcome::Attempted { saved: Some(_), .. }));
            if let SaveOutcome::Attempted { saved, healthy } = outcome {
                golden = saved.map(|record| Golden::Kept { took: began.elapsed(), bytes: record.bytes });
                // Pausing the VMs for the snapshot changed the cluster, so the earlier result no longer counts.
                if !healthy {
                    self.verify().await?;
                }
            }
        }
        Ok(ApplyOutcome {
            changed: self.run.applied.changed,
            report: self.report,
            golden,
            ..ApplyOutcome::unchanged(self.vms.plan)
        })
    }
}

/// Returns the hosts to work on, and why one of them is unreachable, if so. During a change that concerns every node, an
/// unreachable host is an error.
async fn reach_hosts(request: &ConvergeRequest, history: &History) -> Result<(Arc<dyn Host>, Option<HostError>), OpError> {
    let Some(fleet) = request.host.fleet().cloned() else { return Ok((request.host.clone(), None)) };
    let is_changing = request.dir.spec().membership.is_changing()
        || unfinished::settings_pending(history)
        || unfinished::certificates_pending(history);
    let complete = Arc::new(fleet.complete());
    let needs_all_hosts = is_changing && request.only.is_none();
    let outage = blocking(move || fleet.check_reachable()).await.err();
    if !needs_all_hosts {
        return Ok((request.host.clone(), outage));
    }
    match outage {
        // The complete fleet also reports a host that fails later.
        None => Ok((complete, None)),
        Some(outage) => {
            Err(OpError::from(outage).left("An interrupted change needs all hosts. `start --node` starts single VMs."))
        }
    }
}

/// Whether the cluster has a snapshot of its VMs, complete or not.
fn has_snapshots(dir: &ClusterDir, history: &History) -> Result<bool, OpError> {
    Ok(snapshot::unfinished(history) || !dir.load_snapshots::<SnapshotRecord>()?.is_empty())
}

/// Waits for the VMs that an interrupted `stop` has left shutting down.
async fn finish_interrupted_stops(run: &Run, dir: &ClusterDir, vms: &Vms, events: &Events) -> Result<(), OpError> {
    if power::interrupted_stops(&run.history).is_empty() {
        return Ok(());
    }
    let names: Vec<NodeName> = vms.plan.nodes.iter().map(|node| node.name.clone()).collect();
    let guests = run.env.systems.nodes(&vms.plan, &dir.ssh(&names)?)?;
    Ok(power::finish_stops(vms, &*guests, (&run.journal, &run.history), run.only.as_ref(), &|text| events.note(text)).await?)
}

/// Closes the journal entries of the changes that have now reached every node: certificates, settings, new nodes and clocks.
async fn close_changes(run: &Run, dir: &ClusterDir, plan: &Plan, world: &World) -> Result<(), OpError> {
    let history = dir.history()?;
    let renewed = unfinished::certificates_pending(&history);
    if renewed || run.changes_settings {
        run.env.systems.await_certificates(plan, &world.keyring).await?;
    }
    if renewed {
        run.journal.done(ClusterStep::RenewCertificates, None)?;
    }
    if run.changes_settings {
        run.journal.done(ClusterStep::ChangeSettings, None)?;
        let files: Vec<&str> = plan.spec.settings.files.iter().map(|file| file.sha256.as_str()).collect();
        Keyring::prune_user_files(&dir.pki(), &files)?;
    }
    unfinished::mark_nodes_added(&run.journal, &history)?;
    if history.is_unfinished(&ClusterStep::Clocks.into()) || history.is_unfinished(&ClusterStep::ResumeAfterSnapshot.into()) {
        // A restore may have been interrupted. The steps have corrected the clocks, but not reseeded the VMs.
        for node in plan.nodes.iter().filter(|_| !has_lost_host(dir)) {
            let reseeded = reseed(&*world.guest, &node.name, plan.timers.probe_deadline()).await?;
            reseeded.map_err(|why| OpError::failed(why).context(&node.name))?;
        }
    }
    power::mark_clocks_synced(&run.journal, &history)?;
    Ok(())
}

/// Brings the pull policies for the user's loaded images, and for those of setups, in line with the plan.
async fn update_pull_policies(run: &Run, dir: &ClusterDir, plan: &Plan, world: &World) -> Result<(), OpError> {
    let archives = dir.load_images()?.unwrap_or_else(Vec::new);
    if !archives.is_empty() {
        pull_policy::ensure(&crate::env::api(plan, &world.keyring)?, plan, ImageSet::Loaded, &archives).await?;
    }
    if run.changes_settings && plan.spec.settings.keep_pull_policy {
        pull_policy::ensure(&crate::env::api(plan, &world.keyring)?, plan, ImageSet::Setup, &[]).await?;
    }
    Ok(())
}

/// Whether a host is marked as lost. Its nodes never answer again, so work on every node has to wait until they are replaced.
fn has_lost_host(dir: &ClusterDir) -> bool {
    dir.spec().lost_hosts().next().is_some()
}
