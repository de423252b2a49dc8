//! Looks up existing storage pools, checks who owns them, and waits while they are busy.
//! libvirt pools have no metadata. Their owner follows from the pool's directory, which is named `<cluster>.<instance>`.

use super::connection::{if_exists, invalid_xml, libvirt_error, sleep};
use crate::libvirt::{check_owner, describe_owner, xml};
use ktcw_model::host::{HostError, Owner};
use ktcw_model::host_time;
use ktcw_model::plan::{POOL_PREFIX, StoragePlan};
use ktcw_model::spec::ClusterName;
use std::path::Path;
use std::time::Duration;
use uuid::Uuid;
use virt::connect::Connect;
use virt::error::Error;
use virt::storage_pool::StoragePool;

pub(super) const KIND: &str = "storage pool";

/// How long to wait for a busy pool: libvirt cannot refresh or stop a pool while it creates volumes in it.
const BUSY_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the directory of a pool on libvirt's host. There is no ownership check.
pub(super) fn directory(conn: &Connect, name: &str, uuid: Uuid) -> Result<String, HostError> {
    let found = describe(&lookup_unchecked(conn, name, uuid)?)?.ok_or_else(|| missing(name))?;
    found.path.ok_or_else(|| invalid_xml(KIND, name, "the pool has no directory"))
}

/// The cluster's pool, after an ownership check.
pub(super) fn own(conn: &Connect, plan: &StoragePlan, owner: &Owner) -> Result<StoragePool, HostError> {
    let pool = lookup_unchecked(conn, &plan.pool, plan.pool_uuid)?;
    let found = describe(&pool)?.ok_or_else(|| missing(&plan.pool))?;
    check_owner(KIND, &plan.pool, owner_of(&found).as_ref(), owner)?;
    Ok(pool)
}

/// The image pool, identified by its name and UUID.
pub(super) fn images(conn: &Connect, plan: &StoragePlan) -> Result<StoragePool, HostError> {
    lookup_unchecked(conn, &plan.image_pool, plan.image_pool_uuid)
}

/// The pool with this name and UUID. There is no ownership check, so use it only for reading.
pub(super) fn lookup_unchecked(conn: &Connect, name: &str, uuid: Uuid) -> Result<StoragePool, HostError> {
    let pool = if_exists(conn.lookup_storage_pool_by_name(name), KIND, name)?.ok_or_else(|| missing(name))?;
    match describe(&pool)? {
        Some(found) if found.uuid == uuid => Ok(pool),
        Some(found) => {
            Err(HostError::NotOurs { kind: KIND, name: name.to_owned(), whose: describe_owner(owner_of(&found).as_ref()) })
        }
        None => Err(missing(name)),
    }
}

/// Makes libvirt read the pool's directory again. `name` is for the error.
pub(super) fn refresh(pool: &StoragePool, name: &str) -> Result<(), HostError> {
    when_idle(|| pool.refresh(0)).map_err(|error| libvirt_error("refresh", KIND, name, &error))
}

/// Retries a call while the pool is busy, for `BUSY_TIMEOUT` at most.
pub(super) fn when_idle(effect: impl Fn() -> Result<(), Error>) -> Result<(), Error> {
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

/// The pool's owner, from its path and name. This works for inactive pools too.
pub(super) fn owner_of(found: &xml::PoolXml) -> Option<Owner> {
    let (cluster, instance) = Path::new(found.path.as_deref()?).file_name()?.to_str()?.split_once('.')?;
    let cluster = ClusterName::parse(cluster).ok()?;
    let instance = Uuid::parse_str(instance).ok()?;
    (found.name == format!("{POOL_PREFIX}{cluster}")).then_some(Owner { cluster, instance, state_dir: String::new() })
}

/// Returns the pool's definition, or `None` if the pool no longer exists.
pub(super) fn describe(pool: &StoragePool) -> Result<Option<xml::PoolXml>, HostError> {
    let name = pool.name().unwrap_or_default();
    match if_exists(pool.xml_desc(0), KIND, &name)? {
        Some(text) => xml::pool(&text).map(Some).map_err(|reason| invalid_xml(KIND, &name, reason)),
        None => Ok(None),
    }
}

pub(super) fn missing(name: &str) -> HostError {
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
}
