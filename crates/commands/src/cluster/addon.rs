//! `ktcw-vm addon reset`: undoes the user's changes to an add-on.

use ktcw_adapters::kube::retry_read;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::images::addons::definitions;
use ktcw_model::plan::Plan;
use ktcw_model::wait::retry;

/// Undoes the user's changes to an add-on, and returns them.
///
/// # Errors
/// `Reason::NotFound` if the cluster does not have the add-on. `Kind::Failed` if the API does not accept its objects in time; some may have
/// been reset. See also the [common errors](crate#errors).
pub async fn reset(env: &Env, name: &str) -> Result<Vec<String>, OpError> {
    let command = Command::ResetAddon;
    let cluster = LockedCluster::new(env, command.words(), |session| preconditions::check(command, &session.dir))?;
    let plan = &cluster.session.plan;
    let api = cluster.session.api()?;
    let addon = plan.addons.iter().find(|addon| addon.name == name).ok_or_else(|| no_such_addon(plan, name))?;
    cluster.check_vms(command, &cluster.vms.power().await?)?;
    let definitions = definitions(addon);
    let changes = retry_read(|| api.addon_changes(addon)).await?;
    // An attempt can fail because a controller updates the same objects.
    let deadline = plan.timers.probe_deadline() * 2;
    let resetting = retry("the API to accept the add-on", deadline, || api.reset_addon(addon, &definitions));
    let left = "Some of its objects may have been reset.";
    or_interrupted(&cluster.stop, left, resetting)
        .await?
        .map_err(|error| OpError::failed(error).left(left).hint(format!("ktcw-vm verify -c {}", plan.cluster)))?;
    Ok(changes)
}

fn no_such_addon(plan: &Plan, name: &str) -> OpError {
    let names: Vec<&str> = plan.addons.iter().map(|addon| addon.name.as_str()).collect();
    let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    OpError::usage(format!("cluster {} has no add-on {name:?}; it has {names}", plan.cluster)).reason(Reason::NotFound)
}
