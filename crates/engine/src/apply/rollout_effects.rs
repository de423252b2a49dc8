//! Actions that change a running cluster: update files, restart services, drain a node, delete a VM.

use crate::apply::action::ApplyStep;
use crate::apply::world::{StepError, World, await_apiserver, await_leaders, wait};
use crate::apply::{etcd_member, file_rollout as files};
use ktcw_adapters::kube::Drain;
use ktcw_adapters::kube::{ApiServers, Pods};
use ktcw_adapters::libvirt::xml::console_volume;
use ktcw_adapters::ssh::{Cmd, Guest, run_ok};
use ktcw_model::event::{Event, Events};
use ktcw_model::host::{Done, HostError};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::sanitize::one_line;
use ktcw_model::wait::retry;
use std::time::Duration;

/// In the order in which they are stopped: clients before the API server.
pub(super) const CONTROL_PLANE: [&str; 3] =
    ["kube-scheduler.service", "kube-controller-manager.service", "kube-apiserver.service"];

pub(super) async fn put_files(
    plan: &Plan,
    node: &NodePlan,
    paths: &[String],
    restarts: &[String],
    world: &World,
    events: &Events,
) -> Result<bool, StepError> {
    let deadline = plan.timers.probe_deadline();
    let restarts = restarts.iter().cloned().collect();
    run_ok(&*world.guest, &node.name, Cmd::script(files::store_restarts(&restarts), deadline)).await?;
    let mut contents = Vec::new();
    for file in node.files.iter().filter(|file| paths.contains(&file.path)) {
        let missing =
            || StepError::Seed { node: node.name.clone(), reason: format!("{} is missing in the key store", file.path) };
        contents.push((file, files::text(file, &world.keyring).ok_or_else(missing)?));
    }
    files::replace_files(plan, &*world.guest, &node.name, &contents, &|text| events.note(text)).await?;
    if restarts.contains(files::RESTART_ETCD) {
        // A member that keeps failing then uses the new unit at its next attempt.
        run_ok(&*world.guest, &node.name, Cmd::new("systemctl daemon-reload", deadline)).await?;
    }
    Ok(true)
}

pub(super) async fn roll(
    plan: &Plan,
    node: &NodePlan,
    restarts: &[String],
    step: &ApplyStep,
    world: &World,
    events: &Events,
) -> Result<bool, StepError> {
    let mut restarts: files::Restarts = restarts.iter().cloned().collect();
    let deadline = plan.timers.etcd_deadline() + Duration::from_secs(30);
    let others = plan.control_planes().count() > 1;
    if restarts.remove(files::RESTART_ETCD) {
        let is_spare = || etcd_member::check_restart(plan, node, world);
        wait(step, events, "the other etcd members to be healthy", plan.timers.etcd_deadline(), is_spare).await?;
        // The node's API server cannot answer without this member.
        let release_vip = if node.control_plane && others { "systemctl stop keepalived.service\n" } else { "" };
        let script = format!(
            "set -e\nsystemctl daemon-reload\n{release_vip}systemctl stop etcd.service\nsystemctl start --no-block etcd.service\n"
        );
        run_ok(&*world.guest, &node.name, Cmd::script(script, deadline)).await?;
        await_unit("etcd.service", plan, node, world).await?;
        if node.control_plane && !restarts.contains("restart kube-apiserver.service") {
            await_apiserver(plan, node, step, world, events).await?;
        }
    }
    if let Some(script) = files::restart_apiserver(&restarts, others) {
        run_ok(&*world.guest, &node.name, Cmd::script(script, deadline)).await?;
        await_unit("kube-apiserver.service", plan, node, world).await?;
        await_apiserver(plan, node, step, world, events).await?;
    }
    run_ok(&*world.guest, &node.name, Cmd::script(files::restart_others(&restarts, node.control_plane), deadline)).await?;
    for unit in restarts.iter().filter_map(|line| line.strip_prefix("restart ")).filter(|unit| *unit != "kube-apiserver.service")
    {
        await_unit(unit, plan, node, world).await?;
    }
    run_ok(&*world.guest, &node.name, Cmd::script(files::forget_restarts(), plan.timers.probe_deadline())).await?;
    if node.control_plane {
        // Do not continue with the next node before leaders are elected.
        await_leaders(plan, step, world, events).await?;
    }
    Ok(true)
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
    let registered = || api.registered(&node.name);
    let answering = plan.timers.apiserver_deadline();
    if retry("the API", answering, registered).await? {
        return Ok(false);
    }
    let deadline = plan.timers.etcd_deadline() + Duration::from_secs(30);
    run_ok(guest, &node.name, Cmd::script("systemctl restart kubelet.service\n", deadline)).await?;
    Ok(true)
}

/// Deletes the VM first, because its disks are in use until then.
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

pub(super) async fn drain(
    plan: &Plan,
    node: &NodePlan,
    (awaited, force, pods): (bool, bool, Pods),
    step: &ApplyStep,
    world: &World,
    events: &Events,
) -> Result<bool, StepError> {
    world.api.cordon(&node.name, true).await?;
    if !awaited {
        // Controllers recreate its pods on other nodes once the node object is deleted.
        return Ok(true);
    }
    let show = |status: &str| {
        let (stage, id, node) = (step.stage, step.id.to_string(), step.node.clone());
        events.send(Event::StepStatus { stage, step: id, node, status: status.to_owned() });
    };
    show(&format!("waiting for {} to be drained", node.name));
    let drain = Drain::new(&node.name, pods);
    match drain.finish(plan.timers.node_ready_deadline(), show, || world.api.evict(&drain)).await {
        Ok(()) => {}
        Err(late) if force => show(&format!("{late}; removing the node anyway")),
        Err(late) => return Err(StepError::Drain { late }),
    }
    Ok(true)
}
