//! Keeps the cluster's admission policy for loaded images in line with the archives and the setting `keep-pull-policy`.

use super::containers::{LoadedArchive, all_names};
use crate::error::OpError;
use ktcw_adapters::kube::{Api, ImageSet};
use ktcw_image::archive::spellings;
use ktcw_model::plan::Plan;
use ktcw_model::wait::retry;
use std::collections::BTreeSet;

/// Returns when new pods use these archives' images whatever their `imagePullPolicy` is. Removes the policy if there is no archive, or if
/// the user has turned it off.
///
/// # Errors
/// `Kind::Failed` if the change has not taken effect after two of the plan's probe deadlines. Pods with `imagePullPolicy: Always` may then
/// not find their image.
pub async fn ensure(api: &Api, plan: &Plan, set: ImageSet, archives: &[LoadedArchive]) -> Result<(), OpError> {
    let names = if plan.spec.settings.keep_pull_policy { BTreeSet::new() } else { all_names(archives) };
    let references = all_references(&names, archives);
    let attempt = || async {
        api.set_pull_policy(set, &references).await?;
        if names.is_empty() { Ok(()) } else { api.check_pull_policy(&names).await }
    };
    let ended = retry("the admission policy for loaded images", plan.timers.probe_deadline() * 2, attempt).await;
    ended.map_err(|late| OpError::failed(late).left("Pods with imagePullPolicy: Always may not find their loaded image."))
}

/// Returns every spelling with which a pod may refer to the images that have these names.
fn all_references(names: &BTreeSet<String>, archives: &[LoadedArchive]) -> BTreeSet<String> {
    let mut full_names = names.clone();
    let images = archives.iter().flat_map(|archive| &archive.images).filter(|image| names.contains(&image.name));
    for image in images {
        // A pod may name both a tag and a digest. The kubelet then looks only for the digest.
        let digests = image.digests.iter().filter_map(|name| name.split_once('@'));
        full_names.extend(digests.map(|(_, digest)| format!("{}@{digest}", image.name)));
    }
    full_names.iter().flat_map(|name| spellings(name)).collect()
}
