//! `Host` on a local or remote libvirt, through its C library. Only this module and its submodules use the `virt` crate.
//! It keeps no state: every call queries libvirt, checks the ownership mark and makes only the missing changes.

mod address;
mod connection;
mod console;
mod copies;
mod domains;
mod facts;
mod image_volumes;
mod networks;
mod pool_access;
mod pools;
mod snapshots;
mod transfer;
mod volumes;

pub(super) use image_volumes::lock_for_upload;

use super::call_timeouts::{self, tracked_call};
use super::xml::{self, Layout};
use super::{Console, Host, HostFacts, OnUploadProgress};
use crate::faketime;
use crate::libvirt::{Domains, Networks, Snapshots, Volumes};
use crate::netns::Namespace;
pub use address::check as check_address;
use connection::Connections;
pub use connection::is_local;
use ktcw_model::host::HostError;
use ktcw_model::host::{Done, ObservedHost, ObservedNetwork, Owner, SnapshotSize, VolumeFormat};
use ktcw_model::plan::{DomainPlan, NetworkPlan, StoragePlan};
use ktcw_model::spec::NodeName;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;
use virt::connect::Connect;

/// A client for libvirt. It is blocking and thread-safe, and reconnects if the connection was lost between calls.
pub struct LibvirtHost {
    connections: Connections,
    /// The parent directory of new pools. Without one, they are in libvirt's default directory for images.
    pool_root: Option<PathBuf>,
    /// An upload by another process without progress for this long is considered abandoned.
    abandoned: Duration,
}

const DEFAULT_URI: &str = "qemu:///system";

fn configured_pool_root() -> Option<PathBuf> {
    std::env::var_os("KTCW_POOL_DIR").map(PathBuf::from).filter(|path| path.is_absolute())
}

/// The parent directory of new pools in a system libvirt.
pub fn system_pool_root() -> PathBuf {
    configured_pool_root().unwrap_or_else(|| pools::default_root(DEFAULT_URI))
}

impl LibvirtHost {
    /// Connects to `uri`, else to `LIBVIRT_DEFAULT_URI`, else to `qemu:///system`. libvirt's own default for unprivileged users
    /// would be their session, which cannot create networks.
    ///
    /// # Errors
    /// `Address` for an invalid URI, `Unreachable` when the connection fails.
    pub fn connect(uri: Option<&str>) -> Result<LibvirtHost, HostError> {
        let from_env = std::env::var("LIBVIRT_DEFAULT_URI").ok().filter(|uri| !uri.is_empty());
        let uri = uri.or(from_env.as_deref()).unwrap_or(DEFAULT_URI);
        check_address(uri)?;
        Ok(LibvirtHost {
            connections: Connections::open(uri)?,
            pool_root: configured_pool_root(),
            abandoned: image_volumes::ABANDONED,
        })
    }

    /// Creates new pools in this directory on libvirt's host, instead of `KTCW_POOL_DIR` or libvirt's default directory.
    /// Existing pools are not moved.
    pub fn with_pool_root(mut self, root: Option<PathBuf>) -> LibvirtHost {
        self.pool_root = root;
        self
    }

    /// Lets tests set how long an image upload by another process may make no progress before it is considered abandoned.
    pub fn with_abandoned_after(mut self, abandoned: Duration) -> LibvirtHost {
        self.abandoned = abandoned;
        self
    }

    /// Runs `effect` with the default timeout. `what` names the call in timeout errors.
    fn call<T>(&self, what: &'static str, effect: impl FnMut(&Connect) -> Result<T, HostError>) -> Result<T, HostError> {
        tracked_call(what, self.uri(), call_timeouts::CALL_TIMEOUT, || self.connections.run(effect))
    }

    /// Like `call`, for operations that transfer data.
    fn long_call<T>(&self, what: &'static str, effect: impl FnMut(&Connect) -> Result<T, HostError>) -> Result<T, HostError> {
        tracked_call(what, self.uri(), call_timeouts::LONG_CALL_TIMEOUT, || self.connections.run(effect))
    }

    fn pool_root(&self) -> PathBuf {
        self.pool_root.clone().unwrap_or_else(|| pools::default_root(self.uri()))
    }

    /// Saves CPU time in a local VM with dilated time. Call this after everything that may have started a QEMU process.
    fn tune_qemu(&self, domain: &DomainPlan) {
        if self.is_local() && !domain.dilation.is_none() {
            let _ = faketime::reduce_wakeups(domain);
        }
    }
}

impl Host for LibvirtHost {
    fn uri(&self) -> &str {
        self.connections.uri()
    }

    fn facts(&self) -> Result<HostFacts, HostError> {
        self.call("facts", |conn| facts::facts(conn, self.uri()))
    }

    fn observe(&self) -> Result<ObservedHost, HostError> {
        self.call("observe", |conn| {
            Ok(ObservedHost {
                domains: domains::observe(conn)?,
                networks: networks::observe(conn)?,
                pools: pools::observe(conn, &|path| self.is_local().then(|| pools::free_mib_at(path)).flatten())?,
                ..ObservedHost::default()
            })
        })
    }

    fn observe_domains(&self) -> Result<ObservedHost, HostError> {
        self.call("observe", |conn| Ok(ObservedHost { domains: domains::observe(conn)?, ..ObservedHost::default() }))
    }

    fn definitions(&self, owner: &Owner) -> Result<Vec<(String, String)>, HostError> {
        self.call("definitions", |conn| {
            let mut all = domains::definitions(conn, owner)?;
            all.extend(networks::definitions(conn, owner)?);
            all.extend(pools::definitions(conn, owner)?);
            Ok(all)
        })
    }
}

impl Networks for LibvirtHost {
    fn networks(&self) -> Result<Vec<ObservedNetwork>, HostError> {
        self.call("networks", networks::observe)
    }

    fn ensure_network(&self, plan: &NetworkPlan, owner: &Owner) -> Result<Done, HostError> {
        let done = self.call("ensure network", |conn| networks::ensure(conn, plan, owner))?;
        if let Some(namespace) = Namespace::of(plan, &owner.cluster, owner.instance) {
            namespace.attach_to_bridge().map_err(|error| HostError::Libvirt {
                action: "connect a network namespace to",
                kind: "network",
                name: plan.name.clone(),
                reason: error.to_string(),
            })?;
        }
        Ok(done)
    }

    fn remove_network(&self, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.call("remove network", |conn| networks::remove(conn, name, owner))
    }
}

impl Volumes for LibvirtHost {
    fn free_disk_mib(&self) -> Option<u64> {
        self.is_local().then(|| pools::free_mib_at(&self.pool_root())).flatten()
    }

    fn ensure_pools(&self, plan: &StoragePlan, owner: &Owner) -> Result<Done, HostError> {
        self.call("ensure pools", |conn| pools::ensure(conn, plan, owner, &self.pool_root()))
    }

    fn remove_pool(&self, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.long_call("remove pool", |conn| pools::remove(conn, name, owner))
    }

    fn ensure_image_volume(
        &self,
        plan: &StoragePlan,
        volume: &str,
        format: VolumeFormat,
        file: &Path,
        progress: &mut OnUploadProgress<'_>,
    ) -> Result<Done, HostError> {
        let image = image_volumes::Image { name: volume, format, file, abandoned: self.abandoned, lock_file: self.is_local() };
        self.long_call("ensure image volume", |conn| image_volumes::ensure_image(conn, plan, &image, progress))
    }

    fn remove_image_volume(&self, plan: &StoragePlan, volume: &str) -> Result<Done, HostError> {
        self.call("remove image volume", |conn| image_volumes::remove_image(conn, plan, volume))
    }

    fn remove_empty_image_pool(&self, plan: &StoragePlan) -> Result<Done, HostError> {
        let done = self.call("remove empty image pool", |conn| pools::remove_empty_images(conn, plan))?;
        if done == Done::Changed && self.is_local() {
            pools::remove_root(&self.pool_root());
        }
        Ok(done)
    }

    fn ensure_overlay(
        &self,
        plan: &StoragePlan,
        volume: &str,
        base: &str,
        size_bytes: u64,
        owner: &Owner,
    ) -> Result<Done, HostError> {
        self.call("ensure overlay", |conn| volumes::ensure_overlay(conn, plan, volume, base, size_bytes, owner))
    }

    fn ensure_blank(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError> {
        self.call("ensure blank", |conn| volumes::ensure_blank(conn, plan, volume, size_bytes, owner))
    }

    fn grow_disk(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError> {
        self.call("grow disk", |conn| volumes::grow(conn, plan, volume, size_bytes, owner))
    }

    fn ensure_content(&self, plan: &StoragePlan, volume: &str, bytes: &[u8], owner: &Owner) -> Result<Done, HostError> {
        self.call("ensure content", |conn| volumes::ensure_content(conn, plan, volume, bytes, owner))
    }

    fn upload_disk(&self, plan: &StoragePlan, volume: &str, file: &Path, owner: &Owner) -> Result<Done, HostError> {
        self.long_call("upload disk", |conn| volumes::upload_disk(conn, plan, volume, file, owner))
    }

    fn download_disk(&self, plan: &StoragePlan, volume: &str, to: &mut dyn Write, owner: &Owner) -> Result<(), HostError> {
        // A second attempt after a lost connection would append the whole disk to the part that is already written.
        let mut unused_writer = Some(to);
        self.long_call("download disk", |conn| {
            let to = unused_writer.take().ok_or_else(|| HostError::Libvirt {
                action: "download",
                kind: "volume",
                name: volume.to_owned(),
                reason: "the connection was lost".to_owned(),
            })?;
            volumes::download_disk(conn, plan, volume, to, owner)
        })
    }

    fn remove_volume(&self, plan: &StoragePlan, volume: &str, owner: &Owner) -> Result<Done, HostError> {
        self.call("remove volume", |conn| volumes::remove(conn, plan, volume, owner))
    }
}

impl Domains for LibvirtHost {
    fn ensure_domain(&self, plan: &DomainPlan, storage: &StoragePlan, node: &NodeName, owner: &Owner) -> Result<Done, HostError> {
        self.call("ensure domain", |conn| {
            let pool_dir = pool_access::directory(conn, &storage.pool, storage.pool_uuid)?;
            let image_dir = pool_access::directory(conn, &storage.image_pool, storage.image_pool_uuid)?;
            let direct_io = !self.is_local() || pools::takes_direct_io(&pool_dir);
            let layout = Layout { pool_dir, image_dir, direct_io, selinux: console::has_selinux(conn)? };
            let text = xml::domain_xml(plan, storage, &layout, node, owner)?;
            domains::ensure(conn, plan, &text, owner)
        })
    }

    fn ensure_running(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.call("ensure running", |conn| domains::ensure_running(conn, domain, owner)).inspect(|_| self.tune_qemu(domain))
    }

    fn power_off(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.call("power off", |conn| domains::power_off(conn, domain, owner))
    }

    fn shutdown(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.call("shutdown", |conn| domains::shutdown(conn, domain, owner))
    }

    fn suspend(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.call("suspend", |conn| domains::suspend(conn, domain, owner))
    }

    fn resume(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError> {
        self.call("resume", |conn| domains::resume(conn, domain, owner))
    }

    fn remove_domain(&self, name: &str, uuid: Uuid, owner: &Owner) -> Result<Done, HostError> {
        self.call("remove domain", |conn| domains::remove(conn, name, uuid, owner))
    }

    fn resident_bytes(&self, domain: &DomainPlan) -> Result<u64, HostError> {
        self.call("resident bytes", |conn| domains::resident_bytes(conn, domain))
    }

    fn console_tail(&self, storage: &StoragePlan, domain: &DomainPlan, lines: usize) -> Result<String, HostError> {
        self.call("console tail", |conn| console::tail(conn, storage, &domain.name, lines))
    }

    fn open_console(&self, domain: &DomainPlan, owner: &Owner) -> Result<Arc<dyn Console>, HostError> {
        self.call("open console", |conn| console::open(conn, domain, owner))
    }
}

impl Snapshots for LibvirtHost {
    fn copy_snapshot(
        &self,
        from: &StoragePlan,
        to: &StoragePlan,
        volume: &str,
        snapshot: &str,
        owner: &Owner,
    ) -> Result<Done, HostError> {
        self.long_call("copy snapshot", |conn| copies::copy(conn, from, to, volume, &snapshots::full_name(snapshot), owner))
    }

    fn snapshot_size(&self, plan: &StoragePlan, volume: &str, snapshot: &str) -> Result<SnapshotSize, HostError> {
        self.call("snapshot size", |conn| copies::size(conn, plan, volume, &snapshots::full_name(snapshot)))
    }

    fn discard_saved_memory(&self, plan: &StoragePlan, volume: &str, snapshot: &str, owner: &Owner) -> Result<Done, HostError> {
        self.long_call("discard saved memory", |conn| {
            copies::discard_memory(conn, plan, volume, &snapshots::full_name(snapshot), owner)
        })
    }

    fn snapshots(&self, domain: &DomainPlan, owner: &Owner) -> Result<Vec<String>, HostError> {
        self.call("snapshots", |conn| snapshots::list(conn, domain, owner))
    }

    fn ensure_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.long_call("ensure snapshot", |conn| snapshots::ensure(conn, domain, name, owner))
    }

    fn adopt_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.call("adopt snapshot", |conn| snapshots::adopt(conn, domain, name, owner))
    }

    fn revert(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.long_call("revert", |conn| snapshots::revert(conn, domain, name, owner)).inspect(|_| self.tune_qemu(domain))
    }

    fn remove_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError> {
        self.long_call("remove snapshot", |conn| snapshots::remove(conn, domain, name, owner))
    }
}
