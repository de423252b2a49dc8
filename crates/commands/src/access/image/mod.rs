//! Exports the node image, finds out which clusters use which node image, and deletes unused images.

pub mod load;

use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::output_file::OutputKind;
use ktcw_engine::records::upgrade::Upgrade;
use ktcw_image::{BuildOptions, FileRecord, ImageEvent, Pruned, bundle};
use ktcw_model::host::ObservedHost;
use ktcw_model::spec::ClusterName;
use ktcw_model::version::{Product, Version};
use ktcw_state::{ClusterDir, StoreError};
use std::path::{Path, PathBuf};

/// Builds releases and add-ons that are not part of the node image. Returns their directories.
///
/// # Errors
/// `Reason::Unavailable` if a version cannot be downloaded, `Kind::Host` if this host lacks tools or disk space, `Kind::Busy` if another
/// build keeps the cache locked. Finished builds stay in the cache.
pub fn build_extras(
    options: &BuildOptions,
    releases: &[(Product, Version)],
    addons: impl IntoIterator<Item = &'static str>,
    on_event: &mut dyn FnMut(ImageEvent),
) -> Result<Vec<PathBuf>, OpError> {
    let mut directories = Vec::new();
    for &(product, version) in releases {
        directories.push(ktcw_image::build_release(options, product, version, on_event)?);
    }
    for addon in addons {
        directories.push(ktcw_image::build_addon(options, addon, on_event)?);
    }
    Ok(directories)
}

/// Writes the node image, these releases and these add-ons to a new file. Builds what is missing. Returns the file's size and digest.
///
/// # Errors
/// `Kind::Usage`, before any build, if `file` exists (`Reason::AlreadyExists`) or its directory is not writable. Later, the errors of
/// [`build_extras`], or `Kind::Failed` if the file cannot be written.
pub fn export(
    options: &BuildOptions,
    releases: &[(Product, Version)],
    addons: &[&'static str],
    file: &Path,
    on_event: &mut dyn FnMut(ImageEvent),
) -> Result<FileRecord, OpError> {
    // Check the destination before a build of many minutes.
    OutputKind::New.check(file)?;
    nix::unistd::access(&file.with_file_name("."), nix::unistd::AccessFlags::W_OK)
        .map_err(|error| OpError::usage(format!("cannot create {}: {}", file.display(), error.desc())))?;
    let image = match ktcw_image::find(&options.cache)? {
        Some(image) => image,
        None => ktcw_image::build(options, on_event)?,
    };
    let extras = build_extras(options, releases, addons.iter().copied(), on_event)?;
    Ok(bundle::export(&options.cache, &image, &extras, file, on_event)?)
}

/// Deletes images that neither this program nor any cluster uses.
///
/// # Errors
/// The errors of [`users`], or `Kind::Busy` if a build keeps the cache locked; nothing is deleted then. `Kind::Failed` if a deletion fails.
pub fn prune(env: &Env) -> Result<Pruned, OpError> {
    let mut used = users(&env.state_dir)?;
    // Clusters in other state directories are found by the owner marks of their VMs.
    if let Some(seen) = env.connect().ok().and_then(|host| host.observe().ok()) {
        used.extend(users_in_other_state_dirs(&env.state_dir, &seen)?);
    }
    let in_use: Vec<String> = used.into_iter().flat_map(|user| user.release_keys.into_iter().chain([user.key])).collect();
    Ok(ktcw_image::prune(&ktcw_image::cache_dir(), ktcw_image::Current::Keep, &in_use)?)
}

/// A cluster and the key of its VM image, which contains its kubectl and etcdctl.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageUser {
    /// The cluster's name, which is unique only within its state directory.
    pub cluster: ClusterName,
    /// The key of the image in the cache.
    pub key: String,
    /// The keys of its versions of Kubernetes and etcd, and of those before and after its last upgrade.
    release_keys: Vec<String>,
}

/// The clusters of the state directory `parent`, without those that have no plan yet.
///
/// # Errors
/// `Kind::Failed` if a cluster cannot be read. It is not skipped, because it may use any image.
pub fn users(parent: &Path) -> Result<Vec<ImageUser>, OpError> {
    let mut users = Vec::new();
    for listed in ktcw_state::list(parent)? {
        users.extend(user(listed.name, listed.opened)?);
    }
    Ok(users)
}

/// Clusters of other state directories with VMs in this libvirt. Skips directories that are missing or belong to other users, who have
/// their own image cache.
fn users_in_other_state_dirs(parent: &Path, seen: &ObservedHost) -> Result<Vec<ImageUser>, OpError> {
    let of_domains = seen.domains.iter().map(|domain| &domain.owner);
    let of_pools = seen.pools.iter().map(|pool| &pool.owner);
    let owners = of_domains.chain(of_pools).flatten().filter(|owner| Path::new(&owner.state_dir).is_dir());
    let mut others: Vec<(&str, &ClusterName)> = owners.map(|owner| (owner.state_dir.as_str(), &owner.cluster)).collect();
    others.sort();
    others.dedup();
    let mut users = Vec::new();
    for (dir, name) in others {
        let Some(above) = Path::new(dir).parent().filter(|above| *above != parent) else { continue };
        if ClusterDir::exists(above, name) && std::fs::read_dir(dir).is_ok() {
            users.extend(user(name.clone(), ClusterDir::open(above, name))?);
        }
    }
    Ok(users)
}

/// Reads which image and releases a cluster needs. Returns `None` if it has no plan yet.
fn user(cluster: ClusterName, opened: Result<ClusterDir, StoreError>) -> Result<Option<ImageUser>, OpError> {
    let records = opened.and_then(|dir| Ok((dir.load_plan()?, dir.history()?)));
    let (plan, history) = records.map_err(|error| unreadable(&cluster, error.into()))?;
    let Some(plan) = plan else { return Ok(None) };
    let of_upgrades = Upgrade::newest_first(&history).flat_map(|upgrade| [upgrade.from, upgrade.to]);
    let mut release_keys = Vec::new();
    for releases in of_upgrades.chain([plan.releases()]) {
        for product in Product::ALL {
            release_keys.extend(ktcw_image::release::key(product, releases.get(product)));
        }
    }
    Ok(Some(ImageUser { cluster, key: plan.resolved.image.key, release_keys }))
}

fn unreadable(cluster: &ClusterName, error: OpError) -> OpError {
    let message = format!("could not find out which image cluster {cluster} uses: {}", error.message);
    let hint = format!("repair the file, or delete the cluster: ktcw-vm down -c {cluster}");
    OpError { message, left: Some("No changes were made.".to_owned()), hint: Some(hint), ..error }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::libvirt::fake::FakeHost;
    use ktcw_adapters::libvirt::{Domains, Host, Volumes};
    use ktcw_model::plan::{Accel, samples};

    fn cluster(parent: &Path, name: &str) -> ClusterDir {
        let plan = samples::plan(name, 3, 2, Accel::Tcg);
        let (dir, lock) = ClusterDir::create(parent, &plan.spec, "up", jiff::Timestamp::UNIX_EPOCH).expect("made");
        dir.save_plan(&lock, &plan).expect("saved");
        dir
    }

    fn names(users: &[ImageUser]) -> Vec<&str> {
        assert!(users.iter().all(|user| user.key == samples::image().key));
        users.iter().map(|user| user.cluster.as_str()).collect()
    }

    #[test]
    fn an_unreadable_cluster_prevents_pruning() {
        let parent = tempfile::tempdir().expect("a directory");
        assert_eq!(users(parent.path()).expect("none"), []);
        cluster(parent.path(), "one");
        let two = cluster(parent.path(), "two");
        assert_eq!(names(&users(parent.path()).expect("read")), ["one", "two"]);
        std::fs::write(two.path().join("plan.json"), "{").expect("written");
        let error = users(parent.path()).expect_err("unreadable");
        insta::assert_snapshot!(error.text().replace(&parent.path().display().to_string(), "DIR"));
    }

    #[test]
    fn clusters_of_other_state_directories_are_found_by_their_vms() {
        let here = tempfile::tempdir().expect("a directory");
        let there = tempfile::tempdir().expect("a directory");
        let host = FakeHost::new();
        for dir in [cluster(here.path(), "one"), cluster(there.path(), "two"), cluster(there.path(), "gone")] {
            let plan = dir.load_plan().expect("readable").expect("a plan");
            let owner = dir.owner();
            host.ensure_pools(&plan.storage, &owner).expect("made");
            let node = &plan.nodes[0];
            host.ensure_domain(&node.domain, &plan.storage, &node.name, &owner).expect("made");
        }
        std::fs::remove_dir_all(there.path().join("gone")).expect("removed");
        let seen = host.observe().expect("observed");
        assert_eq!(names(&users_in_other_state_dirs(here.path(), &seen).expect("read")), ["two"]);
    }
}
