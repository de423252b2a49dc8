//! Gives a restored snapshot the images that were loaded after it was saved.

use super::containers::{LoadedArchive, load_missing};
use super::pull_policy;
use crate::error::OpError;
use futures::future::join_all;
use ktcw_adapters::kube::ImageSet;
use ktcw_adapters::ssh::Guest;
use ktcw_model::plan::Plan;
use ktcw_model::plural::examples;
use ktcw_model::spec::NodeName;
use ktcw_pki::Keyring;
use ktcw_state::ClusterDir;

/// Loads missing images again, and updates their admission policy. `show` gets a line for each image and each failure.
/// These are only the images that the user has loaded. A node that cannot list its images counts as missing all of them.
///
/// # Errors
/// `Kind::Failed` if the record of loaded images or the credentials for the API are unusable. A failed import or policy update is only
/// shown.
pub async fn reload(
    dir: &ClusterDir,
    plan: &Plan,
    guests: &dyn Guest,
    keyring: &Keyring,
    show: &(dyn Fn(&str) + Sync),
) -> Result<(), OpError> {
    let archives: Vec<LoadedArchive> = dir.load_images()?.unwrap_or_default();
    let directory = dir.images();
    let reloads = plan.kubelets().map(|node| {
        let announce = |archive: &LoadedArchive| show(&announcement(&node.name, archive));
        load_missing(guests, &node.name, &archives, &directory, plan.timers.probe_deadline(), announce)
    });
    let reloads = join_all(reloads).await;
    let errors = reloads.iter().filter_map(|result| result.as_ref().err());
    let mut problems: Vec<String> = errors.map(|error| format!("loaded images are missing: {error}")).collect();
    // A snapshot that has all images also has their policy.
    if reloads.iter().any(|result| matches!(result, Ok(true))) {
        let updated = pull_policy::ensure(&crate::env::api(plan, keyring)?, plan, ImageSet::Loaded, &archives).await;
        problems.extend(updated.err().map(|error| error.message));
    }
    for problem in problems {
        show(&format!("{problem}; to try again: ktcw-vm up -c {}", plan.cluster));
    }
    Ok(())
}

fn announcement(node: &NodeName, archive: &LoadedArchive) -> String {
    let names: Vec<String> = archive.images.iter().map(|image| image.name.clone()).collect();
    let mib = archive.bytes >> 20;
    format!("{node}: loading {} ({mib} MiB) again, because the snapshot is older; a new snapshot would keep it", examples(&names))
}
