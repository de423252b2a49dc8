//! Builds and finds the container images of the add-ons that are not in the VM image.

use super::progress::build_options;
use crate::error::OpError;
use crate::images::containers::LoadedArchive;
use crate::images::progress;
use ktcw_image::addon_programs::{self, ON_DEMAND, Program};
use ktcw_image::archive::ArchivedImage;
use ktcw_image::{ImageEvent, addons, cache_dir};
use ktcw_model::plan::{AddonPlan, Plan};
use std::path::Path;

/// Returns the programs that workers must load: those that the plan names in their current version, unless the node image has them.
fn programs_to_load(plan: &Plan) -> impl Iterator<Item = &'static Program> {
    ON_DEMAND.into_iter().flat_map(addon_programs::programs).filter(|program| {
        let is_planned = plan.addons.iter().any(|addon| addon.manifest.contains(&program.image_name()));
        let is_in_node_image = plan.resolved.image.versions.addons.get(program.binary) == Some(&program.version());
        is_planned && !is_in_node_image
    })
}

/// Builds what is missing of the plan's add-ons, which can take minutes.
///
/// # Errors
/// `Reason::Unavailable` if a source cannot be downloaded, `Kind::Host` if this computer lacks a requirement of the build, and
/// `Kind::Failed` if a build tool fails. Add-ons that were already built stay in the cache.
pub fn build_missing(plan: &Plan, on_progress: &dyn Fn(&str)) -> Result<(), OpError> {
    let mut on_event = |event: ImageEvent| on_progress(&progress::line(&event));
    for program in programs_to_load(plan) {
        ktcw_image::build_addon(&build_options(cache_dir()), program.module, &mut on_event)?;
    }
    Ok(())
}

/// Returns an add-on of the plan that is not in the cache. That matters only to a worker which does not have it yet.
pub(crate) fn unbuilt(plan: &Plan) -> Option<&'static str> {
    programs_to_load(plan).map(|program| program.module).find(|addon| addons::find(&cache_dir(), addon).is_none())
}

/// The container images of the plan's add-ons, which workers load like those of the user. They stay in the cache.
pub fn archives(plan: &Plan) -> Vec<LoadedArchive> {
    let cache = std::path::absolute(cache_dir()).unwrap_or_else(|_| cache_dir());
    programs_to_load(plan).map(|program| archive_of(program, &cache)).collect()
}

fn archive_of(program: &Program, cache: &Path) -> LoadedArchive {
    LoadedArchive {
        file: program.archive(&addons::directory(cache, program.module)).to_string_lossy().into_owned(),
        images: vec![ArchivedImage { reference: Some(program.image_name()), name: program.image_name(), digests: Vec::new() }],
        ..LoadedArchive::default()
    }
}

/// The manifest of the standard APIs that an add-on needs. It is empty if the add-on needs none.
pub fn definitions(addon: &AddonPlan) -> String {
    let directory = ON_DEMAND.into_iter().find(|name| *name == addon.name).and_then(|name| addons::find(&cache_dir(), name));
    directory.and_then(|directory| std::fs::read_to_string(directory.join(addons::DEFINITIONS)).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_image::addon_programs::{self, PROGRAMS};
    use ktcw_model::plan::{plan, samples};

    /// Fails if a manifest and its go.mod name different versions.
    #[test]
    fn workers_load_the_chosen_programs_that_their_node_image_lacks() {
        let mut all = samples::plan_with_all_addons();
        let mut only_storage = all.spec.clone();
        only_storage.settings.addons.retain(|addon| addon == "storage");
        assert_eq!(archives(&plan(&only_storage, &all.resolved)), []);
        assert_eq!(archives(&all).len(), ON_DEMAND.into_iter().flat_map(addon_programs::programs).count());
        all.resolved.image.versions.addons = PROGRAMS.map(|program| (program.binary.to_owned(), program.version())).into();
        assert_eq!(archives(&all), []);
    }
}
