//! `ktcw-vm addon reset`: undoes the user's changes to an add-on.

use ktcw_adapters::kube::retry_read;
use ktcw_engine::cluster::locked::{LockedCluster, or_interrupted};
use ktcw_engine::cluster::preconditions::{self, Command};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::images::addons::definitions;
use ktcw_model::wait::retry;

/// Undoes the user's changes to an add-on, and returns them.
///
/// # Errors
/// `Reason::NotFound` if the cluster does not have the add-on. `Kind::Failed` if the API does not accept its objects in time; some may have
/// been reset. See also the [common errors](crate#errors).
pub async fn reset(env: &Env, name: &str) -> Result<Vec<String>, OpError> {
    let command = Command::ResetAddon;
    let cluster = LockedCluster::new(env, command.words(), |session| preconditions::check(command, &session.dir))?;
    let (plan, api) = (&cluster.session.plan, cluster.session.api()?);
    let Some(addon) = plan.addons.iter().find(|addon| addon.name == name) else {
        let names: Vec<&str> = plan.addons.iter().map(|addon| addon.name.as_str()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        return Err(
            OpError::usage(format!("cluster {} has no add-on {name:?}; it has {names}", plan.cluster)).reason(Reason::NotFound)
        );
    };
    cluster.check_vms(command, &cluster.vms.power().await?)?;
    let (timeout, definitions) = (plan.timers.probe_deadline(), definitions(addon));
    let changes = retry_read(|| api.addon_changes(addon)).await?;
    // Controllers may update the same objects.
    let attempt = || api.reset_addon(addon, &definitions);
    let left = "Some of its objects may have been reset.";
    let resetting = retry("the API to accept the add-on", timeout * 2, attempt);
    or_interrupted(&cluster.stop, left, resetting)
        .await?
        .map_err(|error| OpError::failed(error).left(left).hint(format!("ktcw-vm verify -c {}", plan.cluster)))?;
    Ok(changes)
}
