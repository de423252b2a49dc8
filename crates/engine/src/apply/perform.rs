//! Performs a single step. Does not decide the order of steps.

use crate::apply::action::{Action, ApplyStep};
use crate::apply::inventory::{INSPECT, cloud_init_errors};
use crate::apply::world::{StepError, World, await_apiserver, await_leaders, wait};
use crate::apply::{debian, etcd_member, rollout_effects};
use crate::cluster::firewall;
use crate::images::containers::load_missing;
use crate::images::{addons, versions};
use ktcw_adapters::libvirt::{OnUploadProgress, blocking, ensure_disks};
use ktcw_adapters::ssh::{Cmd, GuestError, clock};
use ktcw_model::cluster_time;
use ktcw_model::event::{Event, Events};
use ktcw_model::host::{Done, HostError, VolumeFormat};
use ktcw_model::plan::{DiskKind, NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::Readiness;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Performs a step. Returns `true` if it changed something.
pub(super) async fn perform(plan: &Arc<Plan>, step: &ApplyStep, world: &Arc<World>, events: &Events) -> Result<bool, StepError> {
    let leaving = plan.leaving.as_ref().filter(|leaving| step.node.as_ref() == Some(&leaving.name));
    let node = leaving.or(step.node.as_ref().and_then(|name| plan.node(name)));
    match (&step.action, node) {
        (Action::Network, _) => on_host(world, plan, |world, plan| world.host.ensure_network(&plan.network, &world.owner)).await,
        (Action::Pools, _) => on_host(world, plan, |world, plan| world.host.ensure_pools(&plan.storage, &world.owner)).await,
        (Action::BaseVolume, _) => {
            let mut on_progress = upload_progress(step, events);
            on_host(world, plan, move |world, plan| {
                let storage = &plan.storage;
                world.host.ensure_image_volume(storage, &storage.base_volume, VolumeFormat::Qcow2, &world.base, &mut on_progress)
            })
            .await
        }
        (Action::KernelVolumes, _) => {
            let mut on_progress = upload_progress(step, events);
            on_host(world, plan, move |world, plan| kernel_volumes(world, plan, &mut on_progress)).await
        }
        (Action::AwaitVip, _) => {
            let deadline = plan.timers.apiserver_deadline();
            wait(step, events, "the API to be ready on the virtual IP", deadline, || world.api.ready(plan.network.vip)).await
        }
        (Action::AwaitLeaders, _) => await_leaders(plan, step, world, events).await,
        (Action::Addons, _) => addons(plan, world, step, events).await,
        (Action::AwaitWorkloads, _) => {
            let deadline = plan.timers.node_ready_deadline();
            wait(step, events, "the add-ons to be ready", deadline, || world.api.workloads_ready(plan)).await
        }
        (action, Some(node)) => on_node(plan, node, action, step, world, events).await,
        (_, None) => Ok(false),
    }
}

async fn on_node(
    plan: &Arc<Plan>,
    node: &NodePlan,
    action: &Action,
    step: &ApplyStep,
    world: &Arc<World>,
    events: &Events,
) -> Result<bool, StepError> {
    let timers = &plan.timers;
    match action {
        Action::Disks => disks(plan, node, world).await,
        Action::Define => {
            let node = node.clone();
            on_host(world, plan, move |world, plan| {
                world.host.ensure_domain(&node.domain, &plan.storage, &node.name, &world.owner)
            })
            .await
        }
        Action::Start => {
            let node = node.clone();
            on_host(world, plan, move |world, _| world.host.ensure_running(&node.domain, &world.owner)).await
        }
        Action::AwaitSsh => {
            let deadline = timers.boot_deadline();
            let wrong_key = WrongHostKey::default();
            let answered = wait(step, events, format!("{} to answer over SSH", node.name), deadline, || async {
                match world.guest.run(&node.name, Cmd::new("true", timers.probe_deadline())).await {
                    Ok(output) if output.ok() => Readiness::Ready(()),
                    Ok(output) => Readiness::NotYet(output.stderr_text()),
                    Err(error) => wrong_key.record(error),
                }
            })
            .await?;
            wrong_key.check().map(|()| answered)
        }
        Action::InstallReleases => {
            for &product in versions::products_of(node) {
                versions::install(&*world.guest, &node.name, product, plan.releases_of(&node.name).get(product)).await?;
            }
            Ok(true)
        }
        Action::SetClock => set_clock(plan, node, world).await,
        Action::AwaitBoot => boot(plan, node, step, world, events).await,
        Action::StartUnits { units, read } => start_units(plan, node, units, *read, world).await,
        // A worker that was off could not be asked before. Its disk may have the images.
        Action::LoadImages => {
            let (images, dir) = (&world.images, &world.image_dir);
            let loaded = load_missing(&*world.guest, &node.name, images, dir, timers.probe_deadline(), |_| ()).await;
            loaded.map_err(|error| match addons::unbuilt(plan) {
                Some(addon) => StepError::AddonNotBuilt { error, addon },
                None => error.into(),
            })
        }
        Action::AwaitApiserver => await_apiserver(plan, node, step, world, events).await,
        Action::Register => rollout_effects::ensure_registered(plan, node, &*world.api, &*world.guest).await,
        Action::InstallPackages => debian::install(plan, &*world.guest, &node.name).await,
        Action::LabelNode => {
            let label = || world.api.label_node(plan, node);
            wait(step, events, format!("{} to register", node.name), timers.node_ready_deadline(), label).await
        }
        Action::AwaitNodeReady => {
            let deadline = timers.node_ready_deadline();

            wait(step, events, format!("{} to be Ready", node.name), deadline, || world.api.node_ready(&node.name)).await
        }
        Action::Drain { awaited, force, pods } => {
            rollout_effects::drain(plan, node, (*awaited, *force, *pods), step, world, events).await
        }
        Action::RemoveVm => {
            let node = node.clone();
            on_host(world, plan, move |world, plan| rollout_effects::remove_vm(world, plan, &node)).await
        }
        Action::AddMember => etcd_member::add(plan, node, world).await,
        Action::PromoteMember => {
            let deadline = timers.etcd_deadline();
            wait(step, events, format!("etcd learner {} to be promoted", node.name), deadline, || {
                etcd_member::promote(plan, node, world)
            })
            .await
        }
        Action::HandOver => {
            // Ignore errors: a node that does not answer no longer holds the VIP.
            let stop = Cmd::script("systemctl stop keepalived.service\n", timers.probe_deadline());
            Ok(world.guest.run(&node.name, stop).await.is_ok_and(|output| output.ok()))
        }
        Action::RemoveMember => {
            // Stop the services that use this member first. Ignore errors: on an unreachable node there is nothing to stop.
            let stop = format!("systemctl stop {}\n", rollout_effects::CONTROL_PLANE.join(" "));
            if node.control_plane {
                let _ = world.guest.run(&node.name, Cmd::script(stop, timers.probe_deadline())).await;
            }
            let deadline = timers.etcd_deadline();
            wait(step, events, format!("etcd member {} to be removed", node.name), deadline, || {
                etcd_member::remove(plan, node, world)
            })
            .await
        }
        Action::PutFiles { paths, restarts } => rollout_effects::put_files(plan, node, paths, restarts, world, events).await,
        Action::Roll { restarts } => rollout_effects::roll(plan, node, restarts, step, world, events).await,
        Action::Seed => {
            let (seed, node) = (world.seed(plan, node)?, node.clone());
            on_host(world, plan, move |world, plan| {
                let volume = node.domain.disks.iter().find(|disk| disk.kind == DiskKind::Seed);
                volume.map_or(Ok(Done::Unchanged), |disk| {
                    world.host.ensure_content(&plan.storage, &disk.volume, &seed, &world.owner)
                })
            })
            .await
        }
        Action::Unregister => {
            world.api.unregister(&node.name).await?;
            Ok(true)
        }
        _ => Ok(false),
    }
}

async fn on_host(
    world: &Arc<World>,
    plan: &Arc<Plan>,
    effect: impl FnOnce(&World, &Plan) -> Result<Done, HostError> + Send + 'static,
) -> Result<bool, StepError> {
    let (world, plan) = (world.clone(), plan.clone());
    Ok(blocking(move || effect(&world, &plan)).await? == Done::Changed)
}

/// Reports the progress of uploads over 128 MiB in steps of 10 %.
fn upload_progress(step: &ApplyStep, events: &Events) -> impl FnMut(u64, u64) + Send + 'static {
    let (step, events) = (step.clone(), events.clone());
    let mut tenth = 0;
    move |done, all| {
        let now = done * 10 / all.max(1);
        if now > tenth && all > 128 << 20 {
            tenth = now;
            let status = format!("{} of {} MiB", done >> 20, all >> 20);
            let ApplyStep { id, stage, node, .. } = step.clone();
            events.send(Event::StepStatus { stage, step: id.to_string(), node, status });
        }
    }
}

fn kernel_volumes(world: &World, plan: &Plan, on_progress: &mut OnUploadProgress<'_>) -> Result<Done, HostError> {
    let storage = &plan.storage;
    let mut done =
        world.host.ensure_image_volume(storage, &storage.kernel_volume, VolumeFormat::Raw, &world.kernel, on_progress)?;
    if let (Some(volume), Some(initrd)) = (&storage.initrd_volume, &world.initrd)
        && world.host.ensure_image_volume(storage, volume, VolumeFormat::Raw, initrd, on_progress)? == Done::Changed
    {
        done = Done::Changed;
    }
    Ok(done)
}

async fn disks(plan: &Arc<Plan>, node: &NodePlan, world: &Arc<World>) -> Result<bool, StepError> {
    let seed = world.seed(plan, node)?;
    let node = node.clone();
    on_host(world, plan, move |world, plan| ensure_disks(&*world.host, &plan.storage, &node.domain, &seed, &world.owner)).await
}

/// Detects another VM at a node's address by its SSH host key. A booting VM may have a temporary key for a moment, so the
/// error counts only after `TEMPORARY_KEY`.
#[derive(Default)]
struct WrongHostKey(Mutex<Option<(cluster_time::Instant, Option<GuestError>)>>);

/// The longest time that a booting VM answers with a temporary host key.
const TEMPORARY_KEY: Duration = Duration::from_secs(30);

impl WrongHostKey {
    fn record(&self, error: GuestError) -> Readiness<()> {
        let mut since = self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if !matches!(error, GuestError::HostKey { .. }) {
            *since = None;
            return Readiness::NotYet(short(&error));
        }
        let begun = since.get_or_insert_with(|| (cluster_time::Instant::now(), None));
        if begun.0.elapsed() < TEMPORARY_KEY {
            return Readiness::NotYet(short(&error));
        }
        begun.1 = Some(error);
        Readiness::Ready(())
    }

    fn check(self) -> Result<(), StepError> {
        let seen = self.0.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        seen.and_then(|(_, error)| error).map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Corrects the clock if it is off by more than the measurement error.
async fn set_clock(plan: &Plan, node: &NodePlan, world: &World) -> Result<bool, StepError> {
    let deadline = plan.timers.probe_deadline();
    let unreadable = |reason| StepError::Unreadable { node: node.name.clone(), what: "clock", reason };
    let done = clock::correct(&*world.guest, &node.name, &*world.clock, deadline).await?.map_err(unreadable)?;
    Ok(done.moved_s != 0.0)
}

async fn boot(plan: &Plan, node: &NodePlan, step: &ApplyStep, world: &World, events: &Events) -> Result<bool, StepError> {
    let probe = plan.timers.probe_deadline();
    wait(step, events, format!("{} to boot", node.name), plan.timers.boot_deadline(), || async {
        match world.guest.run(&node.name, Cmd::script(INSPECT, probe)).await {
            Ok(output) if output.stdout_text().lines().nth(1) == Some("finished") => Readiness::Ready(()),
            Ok(_) => Readiness::NotYet("cloud-init is running".to_owned()),
            Err(error) => Readiness::NotYet(short(&error)),
        }
    })
    .await?;
    let result = world.guest.run(&node.name, Cmd::new("cat /run/cloud-init/result.json", probe)).await?;
    let failed = |errors: String| StepError::CloudInit { node: node.name.clone(), errors: one_line(&errors) };
    cloud_init_errors(&result.stdout).map_err(failed)?;
    // Otherwise, etcd would wait for its peers for minutes.
    for blocked in firewall::test(plan, node, &*world.guest).await {
        if blocked.is_fatal {
            return Err(blocked.into());
        }
        events.note(format!("{blocked}; {}", blocked.hint));
    }
    Ok(true)
}

/// Starts units, and enables them unless they are generated from container definitions, which cannot be enabled.
async fn start_units(plan: &Plan, node: &NodePlan, units: &[String], read: bool, world: &World) -> Result<bool, StepError> {
    let own: Vec<&str> = units.iter().map(String::as_str).filter(|unit| !is_generated(node, unit)).collect();
    let mut script = "set -e\n".to_owned();
    if read {
        script.push_str("systemctl daemon-reload\n");
    }
    if !own.is_empty() {
        script.push_str(&format!("systemctl enable --quiet --no-reload {}\n", own.join(" ")));
    }
    script.push_str(&format!("systemctl start {}\n", units.join(" ")));
    // Longer than the unit's own start timeout: this one only catches a guest that hangs.
    let deadline = plan.timers.etcd_deadline() + Duration::from_secs(30);
    let output = world.guest.run(&node.name, Cmd::script(script, deadline)).await?;
    if output.ok() {
        return Ok(true);
    }
    let text = output.stderr_text();
    let unit = failed_unit(&text).map(one_line).filter(|unit| !unit.is_empty()).unwrap_or_else(|| units.join(", "));
    Err(StepError::Unit { node: node.name.clone(), unit, reason: one_line(&text) })
}

/// The unit named in an error of systemctl: `Job for etcd.service failed because …`.
fn failed_unit(text: &str) -> Option<&str> {
    text.split("Job for ").nth(1)?.split_whitespace().next()
}

fn is_generated(node: &NodePlan, unit: &str) -> bool {
    let stem = unit.trim_end_matches(".service");
    let definition = format!("{}/{stem}.container", ktcw_model::plan::QUADLETS);
    node.files.iter().any(|file| file.path == definition)
}

async fn addons(plan: &Plan, world: &World, step: &ApplyStep, events: &Events) -> Result<bool, StepError> {
    let deadline = plan.timers.apiserver_deadline();
    let definitions: Vec<String> = plan.addons.iter().map(addons::definitions).collect();
    // A new API server rejects objects until it has created its default namespaces and roles, so retry.
    wait(step, events, "the API to accept the add-ons", deadline, || async {
        let applying =
            plan.addons.iter().zip(&definitions).map(|(addon, definitions)| world.api.install_addon(addon, definitions));
        futures::future::join_all(applying).await.into_iter().collect::<Result<(), _>>()
    })
    .await
}

/// The error without the node's name, which the progress line already shows.
fn short(error: &GuestError) -> String {
    match error {
        GuestError::Connect { reason, .. } => format!("no SSH connection yet: {reason}"),
        other => other.without_node_name(),
    }
}
