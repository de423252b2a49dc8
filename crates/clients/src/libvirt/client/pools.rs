//! Storage pools: one per cluster, and one for images that all clusters share.
//! libvirt pools have no metadata. Their owner follows from the pool's directory, which is named `<cluster>.<instance>`.

use super::connection::{if_exists, invalid_xml, is_not_found, libvirt_error, retry_schema_load, sleep};
use super::{transfer, volumes};
use crate::libvirt::{MARK_VOLUME, check_owner, describe_owner, is_cluster_volume, xml};
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, ObservedPool, Owner};
use ktcw_model::host_time;
use ktcw_model::plan::{IMAGE_POOL, POOL_PREFIX, StoragePlan};
use ktcw_model::spec::ClusterName;
use nix::sys::statfs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use uuid::Uuid;
use virt::connect::Connect;
use virt::error::Error;
use virt::storage_pool::StoragePool;
use virt::sys;

pub const KIND: &str = "storage pool";

/// How long to wait for a busy pool: libvirt cannot refresh or stop a pool while it creates volumes in it.
const BUSY_TIMEOUT: Duration = Duration::from_secs(120);

/// Deletes the parent directory of the pools if it is empty.
pub fn remove_root(root: &Path) {
    let _ = std::fs::remove_dir(root);
}

/// The default parent directory of the pools. It is in libvirt's directory for images, as its security drivers require.
pub fn default_root(uri: &str) -> PathBuf {
    let session = uri.split(['?', '#']).next().is_some_and(|uri| uri.ends_with("/session"));
    let data = || std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let home = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".local/share"));
    let base = if session { data().or_else(home) } else { None };
    base.unwrap_or_else(|| PathBuf::from("/var/lib")).join("libvirt/images/ktcw")
}

/// Free MiB on the file system of `path`, or of its nearest existing parent.
pub fn free_mib_at(path: &Path) -> Option<u64> {
    let stat = path.ancestors().find_map(|dir| nix::sys::statvfs::statvfs(dir).ok())?;
    Some(stat.blocks_available().saturating_mul(stat.fragment_size()) >> 20)
}

/// Whether the directory's file system supports direct I/O. tmpfs and ramfs do not; unknown ones are assumed to do.
pub fn takes_direct_io(dir: &str) -> bool {
    const RAMFS_MAGIC: statfs::FsType = statfs::FsType(0x8584_58f6);
    statfs::statfs(dir)
        .map_or(true, |stat| stat.filesystem_type() != statfs::TMPFS_MAGIC && stat.filesystem_type() != RAMFS_MAGIC)
}

/// Lists all pools. Volumes are listed only for pools of ktcw-vm.
pub fn observe(conn: &Connect) -> Result<Vec<ObservedPool>, HostError> {
    let all = conn.list_all_storage_pools(0).map_err(|error| libvirt_error("list", KIND, "(all)", &error))?;
    let mut seen = Vec::with_capacity(all.len());
    for pool in all {
        let Some(found) = describe(&pool)? else { continue };
        let active = if_exists(pool.is_active(), KIND, &found.name)?.unwrap_or(false);
        let images = found.name == IMAGE_POOL;
        let of_ours = images || found.name.starts_with(POOL_PREFIX);
        let mut one = ObservedPool {
            name: found.name.clone(),
            uuid: found.uuid,
            active,
            volumes: Vec::new(),
            available: None,
            owner: owner_of(&found),
        };
        if active {
            if of_ours {
                // A busy pool cannot be refreshed; the sizes from its last refresh are used.
                let _ = pool.refresh(0);
                one.volumes = volumes::observe(&pool)?;
                if images {
                    one.volumes = volumes::completed_images(one.volumes);
                }
                one.owner = one.owner.map(|owner| full_owner(&pool, owner));
            }
            one.available = if_exists(pool.info(), KIND, &found.name)?.map(|info| info.available);
        }
        seen.push(one);
    }
    seen.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(seen)
}

/// The XML of the cluster's pool and of the image pool.
pub fn definitions(conn: &Connect, owner: &Owner) -> Result<Vec<(String, String)>, HostError> {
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
pub fn ensure(conn: &Connect, plan: &StoragePlan, owner: &Owner, root: &Path) -> Result<Done, HostError> {
    let images = ensure_one(conn, &plan.image_pool, plan.image_pool_uuid, &root.join("images"), |_| Ok(()))?;
    let own_dir = root.join(format!("{}.{}", owner.cluster, owner.instance));
    let own = ensure_one(conn, &plan.pool, plan.pool_uuid, &own_dir, |found| {
        check_owner(KIND, &found.name, owner_of(found).as_ref(), owner)
    })?;
    let marked = write_mark(conn, plan, owner)?;
    Ok(if [images, own, marked].contains(&Done::Changed) { Done::Changed } else { Done::Unchanged })
}

/// Deletes the pool with its volumes and its directory. If it contains other files, only the cluster's volumes are deleted.
pub fn remove(conn: &Connect, name: &str, owner: &Owner) -> Result<Done, HostError> {
    let Some(pool) = if_exists(conn.lookup_storage_pool_by_name(name), KIND, name)? else { return Ok(Done::Unchanged) };
    let Some(found) = describe(&pool)? else { return Ok(Done::Unchanged) };
    check_owner(KIND, name, owner_of(&found).as_ref(), owner)?;
    // An inactive pool lists no volumes. If it cannot be started, its directory is gone and the volumes with it.
    if active(&pool, name)? || pool.create(0).is_ok() {
        when_idle(|| pool.refresh(0)).map_err(|error| libvirt_error("refresh", KIND, name, &error))?;
        let (ours, theirs): (Vec<_>, Vec<_>) =
            volumes::observe(&pool)?.into_iter().partition(|volume| is_cluster_volume(&volume.name, owner));
        if !theirs.is_empty() {
            // The pool remains, so keep its mark.
            let ours: Vec<_> = ours.into_iter().filter(|volume| volume.name != MARK_VOLUME).collect();
            let done = if ours.is_empty() { Done::Unchanged } else { Done::Changed };
            return volumes::delete_all(&pool, ours, "").map(|()| done);
        }
        volumes::delete_all(&pool, ours, MARK_VOLUME)?;
    }
    delete_empty(&pool, name)
}

/// Deletes the image pool if it contains no complete images and no other files.
pub fn remove_empty_images(conn: &Connect, plan: &StoragePlan) -> Result<Done, HostError> {
    let name = &plan.image_pool;
    let pool = match images(conn, plan) {
        Err(HostError::Missing { .. }) => return Ok(Done::Unchanged),
        found => found?,
    };
    if active(&pool, name)? || pool.create(0).is_ok() {
        when_idle(|| pool.refresh(0)).map_err(|error| libvirt_error("refresh", KIND, name, &error))?;
        let all = volumes::observe(&pool)?;
        if !volumes::completed_images(all.clone()).is_empty() {
            return Ok(Done::Unchanged);
        }
        // Delete the remains of interrupted uploads. Keep the pool if it contains files of other origin.
        let (ours, theirs) = volumes::split_images(all);
        volumes::delete_all(&pool, ours, "")?;
        if !theirs.is_empty() {
            return Ok(Done::Unchanged);
        }
    }
    delete_empty(&pool, name)
}

/// Stops an empty pool and deletes its directory and definition.
fn delete_empty(pool: &StoragePool, name: &str) -> Result<Done, HostError> {
    if active(pool, name)? {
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

/// Directories of the cluster's pool and of the image pool.
pub fn directories(conn: &Connect, plan: &StoragePlan) -> Result<(String, String), HostError> {
    let path = |name: &str, uuid| {
        let found = describe(&lookup_unchecked(conn, name, uuid)?)?.ok_or_else(|| missing(name))?;
        found.path.ok_or_else(|| invalid_xml(KIND, name, "the pool has no directory".to_owned()))
    };
    Ok((path(&plan.pool, plan.pool_uuid)?, path(&plan.image_pool, plan.image_pool_uuid)?))
}

/// The cluster's pool, after an ownership check.
pub fn own(conn: &Connect, plan: &StoragePlan, owner: &Owner) -> Result<StoragePool, HostError> {
    let pool = lookup_unchecked(conn, &plan.pool, plan.pool_uuid)?;
    let found = describe(&pool)?.ok_or_else(|| missing(&plan.pool))?;
    check_owner(KIND, &plan.pool, owner_of(&found).as_ref(), owner)?;
    Ok(pool)
}

/// The image pool, identified by its name and UUID.
pub fn images(conn: &Connect, plan: &StoragePlan) -> Result<StoragePool, HostError> {
    lookup_unchecked(conn, &plan.image_pool, plan.image_pool_uuid)
}

/// The pool with this name and UUID. There is no ownership check, so use it only for reading.
pub fn lookup_unchecked(conn: &Connect, name: &str, uuid: Uuid) -> Result<StoragePool, HostError> {
    let pool = if_exists(conn.lookup_storage_pool_by_name(name), KIND, name)?.ok_or_else(|| missing(name))?;
    match describe(&pool)? {
        Some(found) if found.uuid == uuid => Ok(pool),
        Some(found) => {
            Err(HostError::NotOurs { kind: KIND, name: name.to_owned(), whose: describe_owner(owner_of(&found).as_ref()) })
        }
        None => Err(missing(name)),
    }
}

/// Retries a call while the pool is busy, for `BUSY_TIMEOUT` at most.
pub fn when_idle(effect: impl Fn() -> Result<(), Error>) -> Result<(), Error> {
    let deadline = host_time::now() + BUSY_TIMEOUT;
    loop {
        match effect() {
            Err(error) if error.message().contains("asynchronous jobs") && host_time::now() < deadline => {
                sleep(Duration::from_millis(50))
            }
            done => return done,
        }
    }
}

fn ensure_one(
    conn: &Connect,
    name: &str,
    uuid: Uuid,
    path: &Path,
    may_change: impl Fn(&xml::PoolXml) -> Result<(), HostError>,
) -> Result<Done, HostError> {
    if let Some(other) = if_exists(conn.lookup_storage_pool_by_uuid(uuid), KIND, name)?
        && let Some(found) = describe(&other)?
        && found.name != name
    {
        return Err(HostError::NotOurs {
            kind: KIND,
            name: found.name.clone(),
            whose: describe_owner(owner_of(&found).as_ref()),
        });
    }
    let (pool, defined) = match if_exists(conn.lookup_storage_pool_by_name(name), KIND, name)? {
        Some(_) => {
            let pool = lookup_unchecked(conn, name, uuid)?;
            may_change(&describe(&pool)?.ok_or_else(|| missing(name))?)?;
            (pool, false)
        }
        None => {
            let text = xml::pool_xml(name, uuid, &path.to_string_lossy())?;
            let pool = retry_schema_load(|| conn.define_storage_pool_xml(&text, sys::VIR_STORAGE_POOL_DEFINE_VALIDATE))
                .map_err(|error| libvirt_error("define", KIND, name, &error))?;
            (pool, true)
        }
    };
    if active(&pool, name)? {
        return Ok(if defined { Done::Changed } else { Done::Unchanged });
    }
    // `build` creates the directory on libvirt's host, unless it exists.
    let built =
        pool.build(sys::VIR_STORAGE_POOL_BUILD_NEW).map_err(|error| libvirt_error("create the directory of", KIND, name, &error));
    match built.and_then(|_| pool.create(0).map_err(|error| libvirt_error("start", KIND, name, &error))) {
        Ok(_) => Ok(Done::Changed),
        // Another process has started the image pool first.
        Err(_) if active(&pool, name)? => Ok(Done::Changed),
        Err(error) => Err(error),
    }
}

/// The pool's owner, from its path and name. Works for inactive pools too.
fn owner_of(found: &xml::PoolXml) -> Option<Owner> {
    let (cluster, instance) = Path::new(found.path.as_deref()?).file_name()?.to_str()?.split_once('.')?;
    let cluster = ClusterName::parse(cluster).ok()?;
    let instance = Uuid::parse_str(instance).ok()?;
    (found.name == format!("{POOL_PREFIX}{cluster}")).then_some(Owner { cluster, instance, state_dir: String::new() })
}

/// Adds the state directory to the mark, if the mark volume can be read.
fn full_owner(pool: &StoragePool, owner: Owner) -> Owner {
    let read = || {
        let volume = pool.lookup_storage_vol_by_name(MARK_VOLUME).ok()?;
        let bytes = transfer::download(pool, &volume, 0, transfer::MAX_IN_MEMORY_BYTES).ok()?;
        serde_json::from_slice::<Owner>(&bytes).ok()
    };
    read().filter(|written| owner.owns(written)).unwrap_or(owner)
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

fn describe(pool: &StoragePool) -> Result<Option<xml::PoolXml>, HostError> {
    let name = pool.name().unwrap_or_default();
    match if_exists(pool.xml_desc(0), KIND, &name)? {
        Some(text) => xml::pool(&text).map(Some).map_err(|reason| invalid_xml(KIND, &name, reason)),
        None => Ok(None),
    }
}

fn active(pool: &StoragePool, name: &str) -> Result<bool, HostError> {
    Ok(if_exists(pool.is_active(), KIND, name)?.unwrap_or(false))
}

fn missing(name: &str) -> HostError {
    HostError::Missing { kind: KIND, name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_of_a_pool_follows_from_its_path_and_name() {
        let instance = Uuid::from_u128(7);
        let pool = |name: &str, path: &str| xml::PoolXml { name: name.into(), uuid: Uuid::nil(), path: Some(path.to_owned()) };
        let owner = owner_of(&pool("ktcw-lab-2", &format!("/x/lab-2.{instance}"))).expect("ours");
        assert_eq!((owner.cluster.as_str(), owner.instance), ("lab-2", instance));
        for (name, path) in [
            ("ktcw-lab", format!("/x/other.{instance}")),
            ("lab", format!("/x/lab.{instance}")),
            ("ktcw-lab", "/x/lab".to_owned()),
            ("ktcw.images", "/x/images".to_owned()),
            ("ktcw-lab", "/x/lab.not-a-uuid".to_owned()),
        ] {
            assert_eq!(owner_of(&pool(name, &path)), None, "{name} {path}");
        }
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
