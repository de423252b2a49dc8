//! Performs a single step. Does not decide the order of steps.

use crate::apply::action::{Action, ApplyStep};
use crate::apply::inventory::{INSPECT, cloud_init_errors};
use crate::apply::rollout_effects::DrainOptions;
use crate::apply::step_context::{StepContext, unit_start_deadline};
use crate::apply::step_error::StepError;
use crate::apply::world::World;
use crate::apply::{debian, etcd_member, rollout_effects};
use crate::cluster::firewall;
use crate::images::containers::load_missing;
use crate::images::{addons, versions};
use ktcw_adapters::libvirt::{OnUploadProgress, blocking, ensure_disks};
use ktcw_adapters::ssh::{Cmd, GuestError, clock};
use ktcw_model::cluster_time;
use ktcw_model::event::Events;
use ktcw_model::host::{Done, HostError, VolumeFormat};
use ktcw_model::plan::{DiskKind, NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::Readiness;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Smaller uploads report no progress.
const LARGE_UPLOAD_BYTES: u64 = 128 << 20;

/// Performs a step. Returns `true` if it changed something. The actions for the whole cluster are here, and those for one node in
/// [`perform_on_node`].
pub(super) async fn perform(context: StepContext<'_>) -> Result<bool, StepError> {
    let StepContext { plan, step, world, events } = context;
    match &step.action {
        Action::Network => on_host(context, |world, plan| world.host.ensure_network(&plan.network, &world.owner)).await,
        Action::Pools => on_host(context, |world, plan| world.host.ensure_pools(&plan.storage, &world.owner)).await,
        Action::BaseVolume => {
            let mut on_progress = upload_progress(step, events);
            on_host(context, move |world, plan| upload_base(world, plan, &mut on_progress)).await
        }
        Action::KernelVolumes => {
            let mut on_progress = upload_progress(step, events);
            on_host(context, move |world, plan| upload_kernel(world, plan, &mut on_progress)).await
        }
        Action::AwaitVip => {
            let deadline = plan.timers.apiserver_deadline();
            context.wait("the API to be ready on the virtual IP", deadline, || world.api.ready(plan.network.vip)).await
        }
        Action::AwaitLeaders => context.await_leaders().await,
        Action::Addons => install_addons(context).await,
        Action::AwaitWorkloads => {
            let deadline = plan.timers.node_ready_deadline();
            context.wait("the add-ons to be ready", deadline, || world.api.workloads_ready(plan)).await
        }
        _ => match node_of(step, plan) {
            Some(node) => perform_on_node(context, node).await,
            None => Ok(false),
        },
    }
}

/// The node that a step concerns, which may be the one that is being removed.
fn node_of<'a>(step: &ApplyStep, plan: &'a Plan) -> Option<&'a NodePlan> {
    let name = step.node.as_ref()?;
    plan.leaving.as_ref().filter(|leaving| leaving.name == *name).or(plan.node(name))
}

/// Performs a step that concerns one node. Returns `true` if it changed something.
async fn perform_on_node(context: StepContext<'_>, node: &NodePlan) -> Result<bool, StepError> {
    let StepContext { plan, step, world, .. } = context;
    let timers = &plan.timers;
    match &step.action {
        Action::Disks => create_disks(context, node).await,
        Action::Define => {
            let node = node.clone();
            on_host(context, move |world, plan| world.host.ensure_domain(&node.domain, &plan.storage, &node.name, &world.owner))
                .await
        }
        Action::Start => {
            let node = node.clone();
            on_host(context, move |world, _| world.host.ensure_running(&node.domain, &world.owner)).await
        }
        Action::AwaitSsh => await_ssh(context, node).await,
        Action::InstallReleases => install_releases(plan, node, world).await,
        Action::SetClock => set_clock(plan, node, world).await,
        Action::AwaitBoot => await_boot(context, node).await,
        // `read` means that systemd first reloads its unit files.
        Action::StartUnits { units, read } => start_units(plan, node, units, *read, world).await,
        Action::LoadImages => load_images(plan, node, world).await,
        Action::AwaitApiserver => context.await_apiserver(node).await,
        // This restarts the kubelet if the node object is missing, and does not wait for it to register.
        Action::Register => rollout_effects::ensure_registered(plan, node, &*world.api, &*world.guest).await,
        Action::InstallPackages => debian::install(plan, &*world.guest, &node.name).await,
        Action::LabelNode => {
            let what = format!("{} to register", node.name);
            context.wait(what, timers.node_ready_deadline(), || world.api.label_node(plan, node)).await
        }
        Action::AwaitNodeReady => {
            let what = format!("{} to be Ready", node.name);
            context.wait(what, timers.node_ready_deadline(), || world.api.node_ready(&node.name)).await
        }
        &Action::Drain { awaited, force, pods } => {
            rollout_effects::drain(context, node, DrainOptions { awaited, force, pods }).await
        }
        Action::RemoveVm => {
            let node = node.clone();
            on_host(context, move |world, plan| rollout_effects::remove_vm(world, plan, &node)).await
        }
        Action::AddMember => etcd_member::add(plan, node, world).await,
        Action::PromoteMember => {
            let what = format!("etcd learner {} to be promoted", node.name);
            context.wait(what, timers.etcd_deadline(), || etcd_member::promote(plan, node, world)).await
        }
        Action::ReplaceMember { has_lost_data: false } if etcd_member::is_voter(plan, node, world).await => Ok(false),
        Action::ReplaceMember { .. } => etcd_member::replace(context, node).await,
        Action::HandOver => {
            // Ignore errors: a node that does not answer no longer holds the VIP.
            let stop = Cmd::script("systemctl stop keepalived.service\n", timers.probe_deadline());
            Ok(world.guest.run(&node.name, stop).await.is_ok_and(|output| output.ok()))
        }
        Action::RemoveMember => remove_member(context, node).await,
        Action::PutFiles { paths, restarts } => rollout_effects::put_files(context, node, paths, restarts).await,
        Action::Roll { restarts } => rollout_effects::roll(context, node, restarts).await,
        Action::Seed => update_seed(context, node).await,
        Action::Unregister => {
            world.api.unregister(&node.name).await?;
            Ok(true)
        }
        _ => Ok(false),
    }
}

/// Makes blocking calls to libvirt on another thread. Returns `true` if they changed something.
async fn on_host(
    context: StepContext<'_>,
    effect: impl FnOnce(&World, &Plan) -> Result<Done, HostError> + Send + 'static,
) -> Result<bool, StepError> {
    let world = context.world.clone();
    let plan = context.plan.clone();
    Ok(blocking(move || effect(&world, &plan)).await? == Done::Changed)
}

/// Returns a callback that reports the progress of a large upload in steps of 10 %.
fn upload_progress(step: &ApplyStep, events: &Events) -> impl FnMut(u64, u64) + Send + 'static {
    let step = step.clone();
    let events = events.clone();
    let mut reported_tenths = 0;
    move |sent, total| {
        let tenths = sent * 10 / total.max(1);
        if tenths > reported_tenths && total > LARGE_UPLOAD_BYTES {
            reported_tenths = tenths;
            events.send(step.status_event(format!("{} of {} MiB", sent >> 20, total >> 20)));
        }
    }
}

fn upload_base(world: &World, plan: &Plan, on_progress: &mut OnUploadProgress<'_>) -> Result<Done, HostError> {
    let storage = &plan.storage;
    world.host.ensure_image_volume(storage, &storage.base_volume, VolumeFormat::Qcow2, &world.base, on_progress)
}

/// Uploads the kernel, and the initrd if the plan has one.
fn upload_kernel(world: &World, plan: &Plan, on_progress: &mut OnUploadProgress<'_>) -> Result<Done, HostError> {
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

async fn create_disks(context: StepContext<'_>, node: &NodePlan) -> Result<bool, StepError> {
    let seed = context.world.seed(context.plan, node)?;
    let node = node.clone();
    on_host(context, move |world, plan| ensure_disks(&*world.host, &plan.storage, &node.domain, &seed, &world.owner)).await
}

async fn update_seed(context: StepContext<'_>, node: &NodePlan) -> Result<bool, StepError> {
    let seed = context.world.seed(context.plan, node)?;
    let node = node.clone();
    on_host(context, move |world, plan| match node.domain.disks.iter().find(|disk| disk.kind == DiskKind::Seed) {
        Some(disk) => world.host.ensure_content(&plan.storage, &disk.volume, &seed, &world.owner),
        None => Ok(Done::Unchanged),
    })
    .await
}

async fn install_releases(plan: &Plan, node: &NodePlan, world: &World) -> Result<bool, StepError> {
    for &product in versions::products_of(node) {
        versions::install(&*world.guest, &node.name, product, plan.releases_of(&node.name).get(product)).await?;
    }
    Ok(true)
}

/// Loads the container images that the node lacks. It is asked again, because a worker that was off could not be asked before.
async fn load_images(plan: &Plan, node: &NodePlan, world: &World) -> Result<bool, StepError> {
    let deadline = plan.timers.probe_deadline();
    let loaded = load_missing(&*world.guest, &node.name, &world.images, &world.image_dir, deadline, |_| ()).await;
    loaded.map_err(|error| match addons::unbuilt(plan) {
        Some(addon) => StepError::AddonNotBuilt { error, addon },
        None => error.into(),
    })
}

/// Stops the services that use the node's etcd member, and then removes the member.
async fn remove_member(context: StepContext<'_>, node: &NodePlan) -> Result<bool, StepError> {
    let StepContext { plan, world, .. } = context;
    if node.control_plane {
        let stop = format!("systemctl stop {}\n", rollout_effects::CONTROL_PLANE.join(" "));
        // Ignore errors: on an unreachable node there is nothing to stop.
        let _ = world.guest.run(&node.name, Cmd::script(stop, plan.timers.probe_deadline())).await;
    }
    let what = format!("etcd member {} to be removed", node.name);
    context.wait(what, plan.timers.etcd_deadline(), || etcd_member::remove(plan, node, world)).await
}

/// Waits until the node answers over SSH. Fails early if another VM answers at its address.
async fn await_ssh(context: StepContext<'_>, node: &NodePlan) -> Result<bool, StepError> {
    let StepContext { plan, world, .. } = context;
    let wrong_key = Mutex::new(WrongHostKey::default());
    let probe = || async {
        match world.guest.run(&node.name, Cmd::new("true", plan.timers.probe_deadline())).await {
            Ok(output) if output.ok() => Readiness::Ready(()),
            Ok(output) => Readiness::NotYet(output.stderr_text()),
            Err(error) => wrong_key.lock().unwrap_or_else(PoisonError::into_inner).record(error),
        }
    };
    let answered = context.wait(format!("{} to answer over SSH", node.name), plan.timers.boot_deadline(), probe).await?;
    match wrong_key.into_inner().unwrap_or_else(PoisonError::into_inner).confirmed {
        Some(error) => Err(error.into()),
        None => Ok(answered),
    }
}

/// Detects another VM at a node's address by its SSH host key. A booting VM may have a temporary key for a moment, so the
/// error counts only after `TEMPORARY_KEY`.
#[derive(Default)]
struct WrongHostKey {
    /// The time since which every attempt has met a wrong key.
    since: Option<cluster_time::Instant>,
    /// The error, once the key has been wrong for too long.
    confirmed: Option<GuestError>,
}

/// The longest time that a booting VM answers with a temporary host key.
const TEMPORARY_KEY: Duration = Duration::from_secs(30);

impl WrongHostKey {
    /// Records a failed attempt to connect. Returns `Ready` if further attempts are pointless.
    fn record(&mut self, error: GuestError) -> Readiness<()> {
        if !matches!(error, GuestError::HostKey { .. }) {
            self.since = None;
            return Readiness::NotYet(short(&error));
        }
        if self.since.get_or_insert_with(cluster_time::Instant::now).elapsed() < TEMPORARY_KEY {
            return Readiness::NotYet(short(&error));
        }
        self.confirmed = Some(error);
        Readiness::Ready(())
    }
}

/// Makes the clock follow the host's, and corrects it if it is off by more than the measurement error.
async fn set_clock(plan: &Plan, node: &NodePlan, world: &World) -> Result<bool, StepError> {
    let deadline = plan.timers.probe_deadline();
    super::time_source::follow(plan, &node.name, &*world.guest).await?;
    let corrected = clock::correct(&*world.guest, &node.name, &*world.clock, deadline).await?;
    let done = corrected.map_err(|reason| StepError::Unreadable { node: node.name.clone(), what: "clock", reason })?;
    Ok(done.moved_s != 0.0)
}

/// Waits until cloud-init has finished without errors, and then tests whether the host's packet filter blocks the node.
async fn await_boot(context: StepContext<'_>, node: &NodePlan) -> Result<bool, StepError> {
    let StepContext { plan, world, events, .. } = context;
    let timeout = plan.timers.probe_deadline();
    let has_finished = || async {
        match world.guest.run(&node.name, Cmd::script(INSPECT, timeout)).await {
            Ok(output) if output.stdout_text().lines().nth(1) == Some("finished") => Readiness::Ready(()),
            Ok(_) => Readiness::NotYet("cloud-init is running".to_owned()),
            Err(error) => Readiness::NotYet(short(&error)),
        }
    };
    context.wait(format!("{} to boot", node.name), plan.timers.boot_deadline(), has_finished).await?;
    let report = world.guest.run(&node.name, Cmd::new("cat /run/cloud-init/result.json", timeout)).await?;
    cloud_init_errors(&report.stdout)
        .map_err(|errors| StepError::CloudInit { node: node.name.clone(), errors: one_line(&errors) })?;
    // Without this test, etcd would wait for its peers for minutes.
    for blocked in firewall::test(plan, node, &*world.guest).await {
        if blocked.is_fatal {
            return Err(blocked.into());
        }
        events.note(format!("{blocked}; {}", blocked.hint));
    }
    Ok(true)
}

/// Starts units, and enables them unless they are generated from container definitions, which cannot be enabled.
async fn start_units(plan: &Plan, node: &NodePlan, units: &[String], reload: bool, world: &World) -> Result<bool, StepError> {
    let to_enable: Vec<&str> = units.iter().map(String::as_str).filter(|unit| !is_generated(node, unit)).collect();
    let mut script = "set -e\n".to_owned();
    if reload {
        script.push_str("systemctl daemon-reload\n");
    }
    if !to_enable.is_empty() {
        // With --root, systemctl only creates the links. If systemd did that, it would call every unit "changed on disk" until a reload.
        script.push_str(&format!("systemctl enable --quiet --root=/ {}\n", to_enable.join(" ")));
    }
    script.push_str(&format!("systemctl start {}\n", units.join(" ")));
    let output = world.guest.run(&node.name, Cmd::script(script, unit_start_deadline(plan))).await?;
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

/// Whether systemd generates the unit from one of the node's container definitions.
fn is_generated(node: &NodePlan, unit: &str) -> bool {
    let stem = unit.trim_end_matches(".service");
    let definition = format!("{}/{stem}.container", ktcw_model::plan::QUADLETS);
    node.files.iter().any(|file| file.path == definition)
}

async fn install_addons(context: StepContext<'_>) -> Result<bool, StepError> {
    let StepContext { plan, world, .. } = context;
    let definitions: Vec<String> = plan.addons.iter().map(addons::definitions).collect();
    let install_all = || async {
        let applying =
            plan.addons.iter().zip(&definitions).map(|(addon, definitions)| world.api.install_addon(addon, definitions));
        futures::future::join_all(applying).await.into_iter().collect::<Result<(), _>>()
    };
    // A new API server rejects objects until it has created its default namespaces and roles, so retry.
    context.wait("the API to accept the add-ons", plan.timers.apiserver_deadline(), install_all).await
}

/// The error without the node's name, which the progress line already shows.
fn short(error: &GuestError) -> String {
    match error {
        GuestError::Connect { reason, .. } => format!("no SSH connection yet: {reason}"),
        other => other.without_node_name(),
    }
}
