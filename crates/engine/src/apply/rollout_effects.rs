//! Actions that change a running cluster: update files, restart services, drain a node, delete a VM.

use crate::apply::step_context::{StepContext, unit_start_deadline};
use crate::apply::step_error::StepError;
use crate::apply::world::World;
use crate::apply::{etcd_member, file_rollout as files};
use ktcw_adapters::kube::Drain;
use ktcw_adapters::kube::{ApiServers, Pods};
use ktcw_adapters::libvirt::xml::console_volume;
use ktcw_adapters::ssh::{Cmd, Guest, run_ok};
use ktcw_model::host::{Done, HostError};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::retry;

/// The units of a control plane, in the order in which they are stopped: clients before the API server.
pub(super) const CONTROL_PLANE: [&str; 3] =
    ["kube-scheduler.service", "kube-controller-manager.service", "kube-apiserver.service"];

/// Writes the planned files at `paths` on a running node. The `restarts` that they require are stored on the node first, so that
/// a crash cannot lose one.
/// Nothing is restarted here: [`roll`] does that.
pub(super) async fn put_files(
    context: StepContext<'_>,
    node: &NodePlan,
    paths: &[String],
    restarts: &[String],
) -> Result<bool, StepError> {
    let StepContext { plan, world, events, .. } = context;
    let deadline = plan.timers.probe_deadline();
    let restarts = restarts.iter().cloned().collect();
    run_ok(&*world.guest, &node.name, Cmd::script(files::store_restarts(&restarts), deadline)).await?;
    let mut contents = Vec::new();
    for file in node.files.iter().filter(|file| paths.contains(&file.path)) {
        let Some(text) = files::text(file, &world.keyring) else {
            return Err(StepError::Seed {
                node: node.name.clone(),
                reason: format!("{} is missing in the key store", file.path),
            });
        };
        contents.push((file, text));
    }
    files::replace_files(plan, &*world.guest, &node.name, &contents, &|text| events.note(text)).await?;
    if restarts.contains(files::RESTART_ETCD) {
        // A member that keeps failing then uses the new unit at its next attempt.
        run_ok(&*world.guest, &node.name, Cmd::new("systemctl daemon-reload", deadline)).await?;
    }
    Ok(true)
}

/// Restarts and reloads the units of one node after its files have changed: etcd first, then the API server, then the rest. Waits
/// until they work again, so that a bad setting does not reach the next node.
pub(super) async fn roll(context: StepContext<'_>, node: &NodePlan, restarts: &[String]) -> Result<bool, StepError> {
    let StepContext { plan, world, .. } = context;
    let mut restarts: files::Restarts = restarts.iter().cloned().collect();
    let deadline = unit_start_deadline(plan);
    let has_other_control_planes = plan.control_planes().count() > 1;
    if restarts.remove(files::RESTART_ETCD) {
        restart_etcd(context, node).await?;
        if node.control_plane && !restarts.contains(files::RESTART_APISERVER) {
            context.await_apiserver(node).await?;
        }
    }
    // With other control planes, this script stops keepalived to move the VIP away. `restart_others` starts it again.
    if let Some(script) = files::restart_apiserver(&restarts, has_other_control_planes) {
        run_ok(&*world.guest, &node.name, Cmd::script(script, deadline)).await?;
        await_unit("kube-apiserver.service", plan, node, world).await?;
        context.await_apiserver(node).await?;
    }
    run_ok(&*world.guest, &node.name, Cmd::script(files::restart_others(&restarts, node.control_plane), deadline)).await?;
    let restarted_units = restarts.iter().filter_map(|line| line.strip_prefix("restart "));
    for unit in restarted_units.filter(|unit| *unit != "kube-apiserver.service") {
        await_unit(unit, plan, node, world).await?;
    }
    run_ok(&*world.guest, &node.name, Cmd::script(files::forget_restarts(), plan.timers.probe_deadline())).await?;
    if node.control_plane {
        // Do not continue with the next node before leaders are elected.
        context.await_leaders().await?;
    }
    Ok(true)
}

/// Restarts the node's etcd member as soon as that cannot cost the quorum, and waits until it answers.
async fn restart_etcd(context: StepContext<'_>, node: &NodePlan) -> Result<(), StepError> {
    let StepContext { plan, world, .. } = context;
    let what = "the other etcd members to be healthy";
    context.wait(what, plan.timers.etcd_deadline(), || etcd_member::check_restart(plan, node, world)).await?;
    // The node's API server cannot answer without this member.
    let can_hand_over = node.control_plane && plan.control_planes().count() > 1;
    let release_vip = if can_hand_over { "systemctl stop keepalived.service\n" } else { "" };
    let script = format!(
        "set -e\nsystemctl daemon-reload\n{release_vip}systemctl stop etcd.service\nsystemctl start --no-block etcd.service\n"
    );
    run_ok(&*world.guest, &node.name, Cmd::script(script, unit_start_deadline(plan))).await?;
    await_unit("etcd.service", plan, node, world).await
}

/// Waits until a restarted unit answers, so that a setting that it cannot work with does not reach the next node.
async fn await_unit(unit: &str, plan: &Plan, node: &NodePlan, world: &World) -> Result<(), StepError> {
    let deadline = plan.timers.apiserver_deadline();
    let Some(script) = files::await_unit_script(node, unit, deadline.as_secs()) else { return Ok(()) };
    let output = world.guest.run(&node.name, Cmd::script(script, deadline * 2)).await?;
    if output.ok() {
        return Ok(());
    }
    Err(StepError::Unit { node: node.name.clone(), unit: unit.to_owned(), reason: one_line(&output.stderr_text()) })
}

/// Restarts the kubelet if the API has lost the node object, because it registers its node only at startup. Returns `false` if
/// the node is registered.
pub(crate) async fn ensure_registered(
    plan: &Plan,
    node: &NodePlan,
    api: &dyn ApiServers,
    guest: &dyn Guest,
) -> Result<bool, StepError> {
    let is_registered = retry("the API", plan.timers.apiserver_deadline(), || api.registered(&node.name)).await?;
    if is_registered {
        return Ok(false);
    }
    run_ok(guest, &node.name, Cmd::script("systemctl restart kubelet.service\n", unit_start_deadline(plan))).await?;
    Ok(true)
}

/// Deletes a node's VM, disks and console logs. The VM goes first, because its disks are in use until then.
pub(super) fn remove_vm(world: &World, plan: &Plan, node: &NodePlan) -> Result<Done, HostError> {
    let mut done = world.host.remove_domain(&node.domain.name, node.domain.uuid, &world.owner)?;
    // The pool also contains the console log and its versions rotated by virtlogd.
    let console = console_volume(&node.domain.name);
    let logs = ["", ".0", ".1", ".2"].map(|end| format!("{console}{end}"));
    for volume in node.domain.disks.iter().map(|disk| &disk.volume).chain(&logs) {
        if world.host.remove_volume(&plan.storage, volume, &world.owner)? == Done::Changed {
            done = Done::Changed;
        }
    }
    Ok(done)
}

/// How a node is drained.
pub(super) struct DrainOptions {
    /// Evict the pods and wait until they are gone. Otherwise the node is only cordoned.
    pub awaited: bool,
    /// Continue if pods remain after the timeout.
    pub force: bool,
    pub pods: Pods,
}

/// Cordons a node and evicts its pods.
pub(super) async fn drain(context: StepContext<'_>, node: &NodePlan, options: DrainOptions) -> Result<bool, StepError> {
    let StepContext { plan, world, .. } = context;
    world.api.cordon(&node.name).await?;
    if !options.awaited {
        // Controllers recreate its pods on other nodes once the node object is deleted.
        return Ok(true);
    }
    context.show_status(&format!("waiting for {} to be drained", node.name));
    let drain = Drain::new(&node.name, options.pods);
    let deadline = plan.timers.node_ready_deadline();
    match drain.finish(deadline, |status: &str| context.show_status(status), || world.api.evict(&drain)).await {
        Ok(()) => {}
        Err(late) if options.force => context.show_status(&format!("{late}; removing the node anyway")),
        Err(late) => return Err(StepError::Drain { late }),
    }
    Ok(true)
}
