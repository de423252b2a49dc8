//! Storage pools: one per cluster, and one for images that all clusters share.

use super::connection::{if_exists, invalid_xml, is_not_found, libvirt_error, retry_schema_load};
use super::pool_access::{KIND, describe, images, lookup_unchecked, missing, owner_of, refresh, when_idle};
use super::{image_volumes, transfer, volumes};
use crate::libvirt::{MARK_VOLUME, check_owner, describe_owner, is_cluster_volume, xml};
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, ObservedPool, Owner};
use ktcw_model::plan::{IMAGE_POOL, POOL_PREFIX, StoragePlan};
use nix::sys::statfs;
use std::path::{Path, PathBuf};
use uuid::Uuid;
use virt::connect::Connect;
use virt::storage_pool::StoragePool;
use virt::sys;

/// Deletes the parent directory of the pools if it is empty.
pub(crate) fn remove_root(root: &Path) {
    let _rights = ktcw_host::root::borrow();
    let _ = std::fs::remove_dir(root);
}

/// The default parent directory of the pools. It is in libvirt's directory for images, as its security drivers require.
pub(crate) fn default_root(uri: &str) -> PathBuf {
    let is_session = uri.split(['?', '#']).next().is_some_and(|uri| uri.ends_with("/session"));
    let base = if is_session { user_data_directory() } else { None };
    base.unwrap_or_else(|| PathBuf::from("/var/lib")).join("libvirt/images/ktcw")
}

fn user_data_directory() -> Option<PathBuf> {
    let configured = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    configured.or_else(|| std::env::var_os("HOME").map(|home| Path::new(&home).join(".local/share")))
}

/// Returns the free MiB on the file system of `path`, or of its nearest existing parent.
pub(crate) fn free_mib_at(path: &Path) -> Option<u64> {
    let stat = path.ancestors().find_map(|dir| nix::sys::statvfs::statvfs(dir).ok())?;
    Some(stat.blocks_available().saturating_mul(stat.fragment_size()) >> 20)
}

/// Whether the directory's file system supports direct I/O. tmpfs and ramfs do not; unknown ones are assumed to do.
pub(crate) fn takes_direct_io(dir: &str) -> bool {
    const RAMFS_MAGIC: statfs::FsType = statfs::FsType(0x8584_58f6);
    statfs::statfs(dir)
        .map_or(true, |stat| stat.filesystem_type() != statfs::TMPFS_MAGIC && stat.filesystem_type() != RAMFS_MAGIC)
}

/// Lists all pools, including those that ktcw-vm did not create. `writable_mib` measures a directory, if it is on this computer.
pub(crate) fn observe(conn: &Connect, writable_mib: &dyn Fn(&Path) -> Option<u64>) -> Result<Vec<ObservedPool>, HostError> {
    let all = conn.list_all_storage_pools(0).map_err(|error| libvirt_error("list", KIND, "(all)", &error))?;
    let mut seen = Vec::with_capacity(all.len());
    for pool in all {
        seen.extend(observe_one(&pool, writable_mib)?);
    }
    seen.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(seen)
}

/// Describes a pool, or returns `None` if it no longer exists. Volumes are listed only for active pools of ktcw-vm.
fn observe_one(pool: &StoragePool, writable_mib: &dyn Fn(&Path) -> Option<u64>) -> Result<Option<ObservedPool>, HostError> {
    let Some(found) = describe(pool)? else { return Ok(None) };
    let mut seen = ObservedPool {
        name: found.name.clone(),
        uuid: found.uuid,
        active: is_active(pool, &found.name)?,
        volumes: Vec::new(),
        available: None,
        owner: owner_of(&found),
    };
    if !seen.active {
        return Ok(Some(seen));
    }
    let is_image_pool = found.name == IMAGE_POOL;
    if is_image_pool || found.name.starts_with(POOL_PREFIX) {
        // A busy pool cannot be refreshed; the sizes from its last refresh are used.
        let _ = pool.refresh(0);
        let all = volumes::observe(pool)?;
        seen.volumes = if is_image_pool { image_volumes::completed_images(all) } else { all };
        seen.owner = seen.owner.map(|owner| full_owner(pool, owner));
    }
    let writable = found.path.as_deref().and_then(|path| writable_mib(Path::new(path)));
    seen.available = if_exists(pool.info(), KIND, &found.name)?.map(|info| usable_bytes(info.available, writable));
    Ok(Some(seen))
}

/// libvirt's figure includes the blocks that are reserved for root, which QEMU may not write.
fn usable_bytes(reported_bytes: u64, writable_mib: Option<u64>) -> u64 {
    writable_mib.map_or(reported_bytes, |mib| reported_bytes.min(mib << 20))
}

/// The XML of the cluster's pool and of the image pool.
pub(crate) fn definitions(conn: &Connect, owner: &Owner) -> Result<Vec<(String, String)>, HostError> {
    let all = conn.list_all_storage_pools(0).map_err(|error| libvirt_error("list", KIND, "(all)", &error))?;
    let mut found = Vec::new();
    for pool in all {
        let Some(described) = describe(&pool)? else { continue };
        let ours = owner_of(&described).is_some_and(|theirs| owner.owns(&theirs)) || described.name == IMAGE_POOL;
        if ours && let Some(text) = if_exists(pool.xml_desc(0), KIND, &described.name)? {
            found.push((format!("{KIND} {}", described.name), text));
        }
    }
    Ok(found)
}

/// Creates and starts both pools, and writes the ownership mark to the cluster's pool.
pub(crate) fn ensure(conn: &Connect, plan: &StoragePlan, owner: &Owner, root: &Path) -> Result<Done, HostError> {
    let images = ensure_one(conn, &plan.image_pool, plan.image_pool_uuid, &root.join("images"), |_| Ok(()))?;
    let own_dir = root.join(format!("{}.{}", owner.cluster, owner.instance));
    let own = ensure_one(conn, &plan.pool, plan.pool_uuid, &own_dir, |found| {
        check_owner(KIND, &found.name, owner_of(found).as_ref(), owner)
    })?;
    let marked = write_mark(conn, plan, owner)?;
    Ok(if [images, own, marked].contains(&Done::Changed) { Done::Changed } else { Done::Unchanged })
}

/// Deletes the pool with its volumes and its directory. If it contains other files, only the cluster's volumes are deleted.
pub(crate) fn remove(conn: &Connect, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let Some(pool) = if_exists(conn.lookup_storage_pool_by_name(name), KIND, name)? else { return Ok(Done::Unchanged) };
    let Some(found) = describe(&pool)? else { return Ok(Done::Unchanged) };
    check_owner(KIND, name, owner_of(&found).as_ref(), owner)?;
    // An inactive pool lists no volumes. If it cannot be started, its directory is gone and the volumes with it.
    if is_active(&pool, name)? || pool.create(0).is_ok() {
        refresh(&pool, name)?;
        let (mut ours, theirs): (Vec<_>, Vec<_>) =
            volumes::observe(&pool)?.into_iter().partition(|volume| is_cluster_volume(&volume.name, owner));
        if !theirs.is_empty() {
            // The pool remains, so keep its mark.
            ours.retain(|volume| volume.name != MARK_VOLUME);
            let done = if ours.is_empty() { Done::Unchanged } else { Done::Changed };
            return volumes::delete_all(&pool, ours).map(|()| done);
        }
        // The mark is deleted last.
        ours.sort_by_key(|volume| volume.name == MARK_VOLUME);
        volumes::delete_all(&pool, ours)?;
    }
    delete_empty(&pool, name)
}

/// Deletes the image pool if it contains no complete images and no other files.
pub(crate) fn remove_empty_images(conn: &Connect, plan: &StoragePlan) -> Result<Done, HostError> {
    let name = &plan.image_pool;
    let pool = match images(conn, plan) {
        Err(HostError::Missing { .. }) => return Ok(Done::Unchanged),
        found => found?,
    };
    if is_active(&pool, name)? || pool.create(0).is_ok() {
        refresh(&pool, name)?;
        let all = volumes::observe(&pool)?;
        if !image_volumes::completed_images(all.clone()).is_empty() {
            return Ok(Done::Unchanged);
        }
        // Delete the remains of interrupted uploads. Keep the pool if it contains files of other origin.
        let (ours, theirs) = image_volumes::split_images(all);
        volumes::delete_all(&pool, ours)?;
        if !theirs.is_empty() {
            return Ok(Done::Unchanged);
        }
    }
    delete_empty(&pool, name)
}

/// Stops an empty pool and deletes its directory and definition.
fn delete_empty(pool: &StoragePool, name: &str) -> Result<Done, HostError> {
    if is_active(pool, name)? {
        when_idle(|| pool.destroy()).map_err(|error| libvirt_error("stop", KIND, name, &error))?;
    }
    match pool.delete(0) {
        Ok(()) => {}
        Err(error) if error.message().contains("No such file") => {}
        Err(error) => return Err(libvirt_error("delete the directory of", KIND, name, &error)),
    }
    match pool.undefine() {
        Ok(()) => Ok(Done::Changed),
        Err(error) if is_not_found(&error) => Ok(Done::Changed),
        Err(error) => Err(libvirt_error("undefine", KIND, name, &error)),
    }
}

/// Defines and starts one pool, whose directory is `path` if it is new. `may_change` decides whether an existing pool may be used.
fn ensure_one(
    conn: &Connect,
    name: &str,
    uuid: Uuid,
    path: &Path,
    may_change: impl Fn(&xml::PoolXml) -> Result<(), HostError>,
) -> Result<Done, HostError> {
    check_uuid_is_free(conn, name, uuid)?;
    let exists = if_exists(conn.lookup_storage_pool_by_name(name), KIND, name)?.is_some();
    let pool = if exists {
        let pool = lookup_unchecked(conn, name, uuid)?;
        may_change(&describe(&pool)?.ok_or_else(|| missing(name))?)?;
        pool
    } else {
        let text = xml::pool_xml(name, uuid, &path.to_string_lossy())?;
        retry_schema_load(|| conn.define_storage_pool_xml(&text, sys::VIR_STORAGE_POOL_DEFINE_VALIDATE))
            .map_err(|error| libvirt_error("define", KIND, name, &error))?
    };
    if is_active(&pool, name)? {
        return Ok(if exists { Done::Unchanged } else { Done::Changed });
    }
    start(&pool, name)
}

/// Fails with `NotOurs` if a pool with another name already uses the UUID.
fn check_uuid_is_free(conn: &Connect, name: &str, uuid: Uuid) -> Result<(), HostError> {
    if let Some(other) = if_exists(conn.lookup_storage_pool_by_uuid(uuid), KIND, name)?
        && let Some(found) = describe(&other)?
        && found.name != name
    {
        let whose = describe_owner(owner_of(&found).as_ref());
        return Err(HostError::NotOurs { kind: KIND, name: found.name, whose });
    }
    Ok(())
}

/// Starts an inactive pool.
fn start(pool: &StoragePool, name: &str) -> Result<Done, HostError> {
    // `build` creates the directory on libvirt's host, unless it exists.
    let built =
        pool.build(sys::VIR_STORAGE_POOL_BUILD_NEW).map_err(|error| libvirt_error("create the directory of", KIND, name, &error));
    match built.and_then(|_| pool.create(0).map_err(|error| libvirt_error("start", KIND, name, &error))) {
        Ok(_) => Ok(Done::Changed),
        // Another process has started the image pool first.
        Err(_) if is_active(pool, name)? => Ok(Done::Changed),
        Err(error) => Err(error),
    }
}

/// Completes the owner with its state directory, if the mark volume can be read.
fn full_owner(pool: &StoragePool, owner: Owner) -> Owner {
    read_mark(pool).filter(|written| owner.owns(written)).unwrap_or(owner)
}

fn read_mark(pool: &StoragePool) -> Option<Owner> {
    let volume = pool.lookup_storage_vol_by_name(MARK_VOLUME).ok()?;
    let bytes = transfer::download(pool, &volume, 0, transfer::MAX_IN_MEMORY_BYTES).ok()?;
    serde_json::from_slice(&bytes).ok()
}

/// Writes the mark volume. Drivers that cannot upload (libvirt's `test:`) go without it, because it is informational.
fn write_mark(conn: &Connect, plan: &StoragePlan, owner: &Owner) -> Result<Done, HostError> {
    let json = serde_json::to_vec(owner).map_err(|error| invalid_xml(KIND, &plan.pool, error.to_string()))?;
    match volumes::ensure_content(conn, plan, MARK_VOLUME, &json, owner) {
        Err(HostError::Libvirt { reason, .. }) if reason.contains("not supported by the connection driver") => {
            Ok(Done::Unchanged)
        }
        done => done,
    }
}

fn is_active(pool: &StoragePool, name: &str) -> Result<bool, HostError> {
    Ok(if_exists(pool.is_active(), KIND, name)?.unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_that_are_reserved_for_root_are_not_free() {
        assert_eq!(usable_bytes(170 << 30, Some(3 << 10)), 3 << 30);
        assert_eq!(usable_bytes(170 << 30, None), 170 << 30, "a remote pool cannot be measured");
    }

    #[test]
    fn pools_of_a_session_are_in_the_users_home() {
        assert_eq!(default_root("qemu:///system"), Path::new("/var/lib/libvirt/images/ktcw"));
        assert!(!default_root("qemu:///session").starts_with("/var/lib"));
    }

    #[test]
    fn free_space_is_read_from_the_nearest_existing_directory() {
        let here = free_mib_at(Path::new("/")).expect("a root directory");
        assert!(here > 0);
        assert!(free_mib_at(Path::new("/nonexistent/a/b")).is_some());
    }
}
