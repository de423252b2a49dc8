//! Deletes everything in libvirt that has a cluster's ownership mark, and the shared images with the last cluster.
//! Needs no plan, so it also works for incomplete clusters.

use futures::future::join_all;
use ktcw_adapters::hosts::{self, Shell, overlay, stored_state};
use ktcw_adapters::libvirt::fleet::Member;
use ktcw_adapters::libvirt::{Host, blocking, is_cluster_volume};
use ktcw_model::host::HostError;
use ktcw_model::host::{ObservedHost, Owner};
use ktcw_model::plan::{IMAGE_POOL, POOL_PREFIX, StoragePlan, is_image};
use std::sync::{Arc, Mutex, PoisonError};

/// The deleted objects.
#[derive(Debug, Default, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Removed {
    /// The names that the VMs had in libvirt.
    pub domains: Vec<String>,
    /// Names of libvirt networks. On several hosts, each host adds its own entry.
    pub networks: Vec<String>,
    pub(crate) pools: Vec<String>,
    /// Number of volumes from the cluster's own pools. Shared images do not count.
    pub volumes: usize,
    /// Pools that were not deleted because they contain volumes of other owners.
    pub kept: Vec<Kept>,
}

/// A pool of the cluster that contains foreign volumes.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Kept {
    /// The pool's name in libvirt.
    pub pool: String,
    /// Paths of the foreign volumes.
    pub paths: Vec<String>,
}

impl Removed {
    /// Whether no VM, network or pool was deleted. Volumes from a pool that was kept do not count.
    pub fn is_empty(&self) -> bool {
        self.domains.is_empty() && self.networks.is_empty() && self.pools.is_empty()
    }

    /// Adds what was deleted on another host.
    fn extend(&mut self, other: Removed) {
        let Removed { domains, networks, pools, volumes, kept } = other;
        self.domains.extend(domains);
        self.networks.extend(networks);
        self.pools.extend(pools);
        self.volumes += volumes;
        self.kept.extend(kept);
    }
}

/// Deletes everything that has this `owner`. Idempotent.
///
/// # Errors
/// A host is unreachable or refuses a deletion. The other hosts of a fleet are still cleaned up, and another call deletes the rest.
pub async fn remove(host: Arc<dyn Host>, owner: &Owner, mut on_progress: impl FnMut(&str)) -> Result<Removed, HostError> {
    let Some(fleet) = host.fleet() else { return remove_from_libvirt(host, owner, on_progress).await };
    let on_progress = Mutex::new(&mut on_progress);
    let on_progress = |text: &str| on_progress.lock().unwrap_or_else(PoisonError::into_inner)(text);
    let results = join_all(fleet.members().iter().map(|member| remove_from_member(member.clone(), owner, &on_progress))).await;
    let mut all = Removed::default();
    for removed in results {
        all.extend(removed?);
    }
    let owner = owner.clone();
    blocking(move || overlay::remove(&Shell::Local, &owner)).await?;
    Ok(all)
}

/// Deletes everything that a cluster has on another host: also its connection to the cluster's network, and the copy of its state.
///
/// # Errors
/// The host is unreachable or refuses a deletion. The copy of the state stays until the VMs, network and disks are deleted.
pub async fn remove_from_member(member: Arc<Member>, owner: &Owner, on_progress: &impl Fn(&str)) -> Result<Removed, HostError> {
    let name = member.name().clone();
    let connecting = member.clone();
    let own = owner.clone();
    let libvirt = blocking(move || connecting.libvirt()).await?;
    let removed = remove_from_libvirt(libvirt, owner, |text| on_progress(&format!("{name}: {text}"))).await;
    let removed = removed.map_err(|error| error.on_host(&name))?;
    blocking(move || {
        overlay::remove(&member.shell, &own)?;
        stored_state::remove(&member.shell, &own)?;
        hosts::remove_empty_pool_root(&member.shell)
    })
    .await?;
    Ok(removed)
}

/// Deletes the cluster's VMs, networks and pools from one libvirt, in this order. A pool with foreign volumes is kept. The shared
/// images are deleted with the last cluster.
async fn remove_from_libvirt(
    host: Arc<dyn Host>,
    owner: &Owner,
    mut on_progress: impl FnMut(&str),
) -> Result<Removed, HostError> {
    let observer = host.clone();
    let seen: ObservedHost = blocking(move || observer.observe()).await?;
    let mut removed = Removed::default();
    // The VMs are deleted in parallel, because libvirt waits a second or two for each QEMU to exit.
    let removals = seen.domains.iter().filter(|domain| is_ours(owner, domain.owner.as_ref())).map(|domain| {
        on_progress(&format!("deleting VM {}", domain.name));
        let host = host.clone();
        let name = domain.name.clone();
        let uuid = domain.uuid;
        let owner = owner.clone();
        blocking(move || host.remove_domain(&name, uuid, &owner).map(|_| name))
    });
    removed.domains = join_all(removals).await.into_iter().collect::<Result<_, _>>()?;
    for network in seen.networks.iter().filter(|network| is_ours(owner, network.owner.as_ref())) {
        on_progress(&format!("deleting network {}", network.name));
        let host = host.clone();
        let name = network.name.clone();
        let owner = owner.clone();
        blocking(move || host.remove_network(&name, &owner)).await?;
        removed.networks.push(network.name.clone());
    }
    for pool in seen.pools.iter().filter(|pool| is_ours(owner, pool.owner.as_ref())) {
        let volumes = pool.volumes.iter().filter(|volume| is_cluster_volume(&volume.name, owner)).count();
        on_progress(&format!("deleting pool {} with {volumes} volumes", pool.name));
        let host = host.clone();
        let name = pool.name.clone();
        let owner = owner.clone();
        blocking(move || host.remove_pool(&name, &owner)).await?;
        removed.volumes += volumes;
        removed.pools.push(pool.name.clone());
    }
    let observer = host.clone();
    let left = blocking(move || observer.observe()).await?;
    for pool in left.pools.iter().filter(|pool| is_ours(owner, pool.owner.as_ref())) {
        let theirs = pool.volumes.iter().filter(|volume| !is_cluster_volume(&volume.name, owner));
        removed.kept.push(Kept { pool: pool.name.clone(), paths: theirs.map(|volume| volume.path.clone()).collect() });
        removed.pools.retain(|name| *name != pool.name);
    }
    if !in_use(&left) {
        remove_shared_images(host, &left, on_progress).await?;
    }
    Ok(removed)
}

fn is_ours(owner: &Owner, mark: Option<&Owner>) -> bool {
    mark.is_some_and(|mark| owner.owns(mark))
}

/// Deletes the image volumes that all clusters share, and their pool if it is then empty.
async fn remove_shared_images(
    host: Arc<dyn Host>,
    seen: &ObservedHost,
    mut on_progress: impl FnMut(&str),
) -> Result<(), HostError> {
    let shared = StoragePlan::shared();
    // A pool with the same name but another UUID is not ours.
    let Some(pool) = seen.pools.iter().find(|pool| pool.name == IMAGE_POOL && pool.uuid == shared.image_pool_uuid) else {
        return Ok(());
    };
    on_progress("deleting the image volumes in libvirt, because no cluster uses them; the built image is kept");
    for volume in pool.volumes.iter().filter(|volume| is_image(&volume.name)) {
        let host = host.clone();
        let name = volume.name.clone();
        blocking(move || host.remove_image_volume(&StoragePlan::shared(), &name)).await?;
    }
    blocking(move || host.remove_empty_image_pool(&shared)).await?;
    Ok(())
}

/// Whether this libvirt has another cluster. One that is just being created counts, because its pool is created before the
/// images.
fn in_use(seen: &ObservedHost) -> bool {
    seen.pools.iter().any(|pool| pool.name != IMAGE_POOL && (pool.owner.is_some() || pool.name.starts_with(POOL_PREFIX)))
        || seen.domains.iter().any(|domain| domain.owner.is_some())
}
