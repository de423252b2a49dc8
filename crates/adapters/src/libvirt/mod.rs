//! Manages VMs, networks, storage pools and volumes through the `Host` trait, which `client` implements with libvirt.
//! Names, sizes and addresses come from the plan. Resources without the cluster's ownership mark are never changed.

mod call_timeouts;
pub mod client;
#[cfg(any(test, feature = "testing"))]
pub mod fake;
pub mod fleet;
mod owner;
mod qcow2;
#[cfg(test)]
pub(crate) mod samples;
pub mod xml;

pub use call_timeouts::{CALL_TIMEOUT, blocking};
pub use fleet::{Fleet, MemberFacts};
pub(crate) use owner::{MARK_VOLUME, check_owner};
pub use owner::{describe_owner, is_cluster_volume};

use ktcw_model::host::HostError;
use ktcw_model::host::{Done, ObservedHost, ObservedNetwork, Owner, SnapshotSize, VolumeFormat};
use ktcw_model::plan::{DiskKind, DomainPlan, NetworkPlan, Plan, StoragePlan};
use ktcw_model::spec::{HostName, NodeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use uuid::Uuid;

/// Facts about the host that runs libvirt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFacts {
    /// The URI, such as `qemu:///system`. A fleet has a label such as `hosts nuc1, nuc2`.
    pub uri: String,
    /// The version of libvirt, such as `10.0.0`. A fleet reports its oldest.
    pub libvirt_version: String,
    /// The version of QEMU, such as `8.2.2`. A fleet reports its oldest.
    pub qemu_version: String,
    /// The path of the emulator that libvirt runs for x86_64 q35. It is empty if there is none.
    pub emulator: String,
    /// Whether libvirt lists KVM for x86_64. That does not prove that KVM works.
    pub kvm_listed: bool,
    /// Whether libfaketime works, which time dilation needs.
    pub faketime: bool,
    /// Whether libvirt may create bridges. An unprivileged session libvirt may not.
    pub bridges: bool,
    /// All physical memory, used or not.
    pub memory_mib: u64,
    /// Memory available to new VMs: free memory, buffers and page cache.
    pub free_memory_mib: u64,
    /// The number of active logical CPUs.
    pub cpus: u32,
    /// The facts of each reachable host of a fleet, which the fields above combine. A single host has none.
    #[serde(skip)]
    pub members: BTreeMap<HostName, MemberFacts>,
}

/// The host that runs libvirt. All calls block, so async code has to go through [`blocking`]. Every call is idempotent.
///
/// # Errors
/// These variants of [`HostError`] are common to the calls of this trait and its supertraits. `Unreachable` or `TimedOut`: there is no
/// connection to libvirt. `Libvirt`: it has refused or failed an operation. After these three, a change may be partly or fully made.
/// `NotOurs`: the resource belongs to another owner and is left alone, because every change first checks the ownership mark.
///
/// A [`Fleet`] returns `HostUnreachable` in place of `Unreachable` and `TimedOut`, and wraps the other errors of a host in `OnHost`,
/// except `Missing` and `Script`. If one host fails, the changes on the others stay.
pub trait Host: Networks + Volumes + Domains + Snapshots + Send + Sync {
    /// The URI as resolved by libvirt.
    fn uri(&self) -> &str;
    /// Whether libvirt runs on this host, so that its files, routes and emulator can be read directly.
    fn is_local(&self) -> bool {
        client::is_local(self.uri())
    }
    /// Returns the fleet, if this stands for several physical hosts.
    fn fleet(&self) -> Option<&Fleet> {
        None
    }
    /// Reads the versions, capabilities and resources of the host.
    ///
    /// # Errors
    /// The [common errors](Host#errors). On a fleet, also `Script` if a host cannot be inspected.
    fn facts(&self) -> Result<HostFacts, HostError>;
    /// Lists all domains, networks and pools, including those that ktcw-vm did not create.
    ///
    /// # Errors
    /// The [common errors](Host#errors). A resource that disappears during the call is left out.
    fn observe(&self) -> Result<ObservedHost, HostError>;

    /// Like [`Host::observe`], but may leave out networks and pools. Their volumes take most of its time.
    fn observe_domains(&self) -> Result<ObservedHost, HostError> {
        self.observe()
    }

    /// Returns libvirt's XML of all resources of the cluster, by kind and name (`domain lab-worker-0`). Passwords are omitted.
    ///
    /// # Errors
    /// The [common errors](Host#errors). Resources of other owners are left out.
    fn definitions(&self, owner: &Owner) -> Result<Vec<(String, String)>, HostError>;
}

/// The networks of a host.
pub trait Networks {
    /// Lists only the networks. This is cheaper than `observe`, which may have to list many volumes.
    fn networks(&self) -> Result<Vec<ObservedNetwork>, HostError>;
    /// Defines and starts the network. It is not autostarted, so that a reboot of the host does not start half a cluster.
    ///
    /// # Errors
    /// `Differs` if it is active with another subnet or bridge; it is not restarted. On a fleet, `Script` if the devices that connect the
    /// hosts cannot be set up, and `LinkBlocked` or `PacketsTooLarge` if test packets do not get through. Also the
    /// [common errors](Host#errors).
    fn ensure_network(&self, plan: &NetworkPlan, owner: &Owner) -> Result<Done, HostError>;
    /// Stops and undefines the network. Returns `Unchanged` if it does not exist.
    ///
    /// # Errors
    /// The [common errors](Host#errors). On a fleet, also `Script` if the devices that connect the hosts cannot be deleted.
    fn remove_network(&self, name: &str, owner: &Owner) -> Result<Done, HostError>;
}

/// The storage pools of a host, with their images and disks.
pub trait Volumes {
    /// Returns the free space in the directory where pools are created, also before any pool exists, or `None` if libvirt is remote.
    fn free_disk_mib(&self) -> Option<u64>;
    /// Creates and starts the cluster's pool, which carries the mark, and the shared image pool.
    ///
    /// # Errors
    /// `NotOurs` if a foreign pool has the name or UUID of either pool. Also the [common errors](Host#errors).
    fn ensure_pools(&self, plan: &StoragePlan, owner: &Owner) -> Result<Done, HostError>;
    /// Deletes the cluster's pool, its volumes and its directory. If the pool contains other files (see `is_cluster_volume`),
    /// only the cluster's volumes are deleted; the pool and its mark are kept. The image pool is never deleted.
    ///
    /// # Errors
    /// `Libvirt` if the pool stays busy for two minutes. Also the [common errors](Host#errors). Some volumes may already be deleted.
    fn remove_pool(&self, name: &str, owner: &Owner) -> Result<Done, HostError>;
    /// Uploads a file to the image pool, under a volume name that contains the file's digest. Volumes of interrupted uploads are
    /// recognised as incomplete. If another process is uploading the same image, waits for it. All clusters share the pool, so
    /// there is no ownership mark.
    ///
    /// # Errors
    /// `File` if `file` cannot be read, `Damaged` if it does not match the digest in `volume`, `Missing` without the image pool, and
    /// `UploadTakenOver` if another process has replaced this stalled upload. Any other failed upload deletes its volume, or returns
    /// `PartialUpload` if it cannot. Also the [common errors](Host#errors).
    fn ensure_image_volume(
        &self,
        plan: &StoragePlan,
        volume: &str,
        format: VolumeFormat,
        file: &Path,
        progress: &mut OnUploadProgress<'_>,
    ) -> Result<Done, HostError>;
    /// Deletes an image from the image pool. The caller must make sure that no cluster uses it: overlays on it would break.
    ///
    /// # Errors
    /// The [common errors](Host#errors). A missing image or pool is not an error.
    fn remove_image_volume(&self, plan: &StoragePlan, volume: &str) -> Result<Done, HostError>;
    /// Deletes the image pool if it is empty.
    ///
    /// # Errors
    /// The [common errors](Host#errors). A pool that is missing or not empty is not an error.
    fn remove_empty_image_pool(&self, plan: &StoragePlan) -> Result<Done, HostError>;
    /// Creates a qcow2 overlay on the image pool's `base` volume.
    ///
    /// # Errors
    /// `Differs` if the volume exists with another size or base: disks with data are never recreated. `Missing` if a pool does not exist
    /// or `base` is not completely uploaded, `Libvirt` if `size_bytes` is smaller than `base`. Also the [common errors](Host#errors).
    fn ensure_overlay(
        &self,
        plan: &StoragePlan,
        volume: &str,
        base: &str,
        size_bytes: u64,
        owner: &Owner,
    ) -> Result<Done, HostError>;
    /// Creates an empty qcow2 volume.
    ///
    /// # Errors
    /// `Differs` if it exists with another size or as an overlay, `Missing` without the pool. Also the [common errors](Host#errors).
    fn ensure_blank(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError>;
    /// Enlarges a disk of a VM that is off. Returns `Unchanged` if it has this size or is larger.
    ///
    /// # Errors
    /// `Missing` if the pool or the disk does not exist. Also the [common errors](Host#errors).
    fn grow_disk(&self, plan: &StoragePlan, volume: &str, size_bytes: u64, owner: &Owner) -> Result<Done, HostError>;
    /// Creates a raw volume with exactly these bytes. An existing volume with other content is replaced.
    ///
    /// # Errors
    /// `Missing` without the pool. After a failed upload the old content is lost and the volume is deleted; `PartialUpload` if that
    /// deletion fails too. Also the [common errors](Host#errors).
    fn ensure_content(&self, plan: &StoragePlan, volume: &str, bytes: &[u8], owner: &Owner) -> Result<Done, HostError>;
    /// Creates or replaces a disk with a local qcow2 file. This is not atomic.
    ///
    /// # Errors
    /// `File` if `file` cannot be read, `Missing` without the pool. Also the [common errors](Host#errors). A failed transfer leaves an
    /// incomplete disk in place of the old one.
    fn upload_disk(&self, plan: &StoragePlan, volume: &str, file: &Path, owner: &Owner) -> Result<Done, HostError>;
    /// Reads the qcow2 file of a VM that is off.
    ///
    /// # Errors
    /// `Missing` if the pool or the disk does not exist, `Libvirt` if the transfer or a write to `to` fails. Also the
    /// [common errors](Host#errors). `to` may have received a part of the file.
    fn download_disk(&self, plan: &StoragePlan, volume: &str, to: &mut dyn Write, owner: &Owner) -> Result<(), HostError>;
    /// Deletes a volume from the cluster's pool. Returns `Unchanged` if it is not there.
    ///
    /// # Errors
    /// `Missing` if the pool does not exist. Also the [common errors](Host#errors).
    fn remove_volume(&self, plan: &StoragePlan, volume: &str, owner: &Owner) -> Result<Done, HostError>;
}

/// The VMs of a host, which libvirt calls domains.
pub trait Domains {
    /// Defines or redefines the domain. A running VM is not restarted and keeps its old definition until its next start.
    ///
    /// # Errors
    /// `Missing` if a pool does not exist, `NotOurs` if a foreign domain has the name or the UUID. Also the [common errors](Host#errors).
    fn ensure_domain(&self, plan: &DomainPlan, storage: &StoragePlan, node: &NodeName, owner: &Owner) -> Result<Done, HostError>;
    /// Starts the VM, or resumes it if it is paused.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined, `Libvirt` if it cannot start, for example without its network, a disk or enough memory. Also
    /// the [common errors](Host#errors).
    fn ensure_running(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError>;
    /// Powers the VM off immediately, without a shutdown. Returns `Unchanged` if it is off.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined. Also the [common errors](Host#errors).
    fn power_off(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError>;
    /// Sends an ACPI shutdown request. Does not wait until the VM is off.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined. Also the [common errors](Host#errors). A VM that is off or ignores the request causes no
    /// error.
    fn shutdown(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError>;
    /// Pauses the VM's CPUs; its memory stays allocated. Returns `Unchanged` if it is paused.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined, `Libvirt` if it is off. Also the [common errors](Host#errors).
    fn suspend(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError>;
    /// Lets a paused VM continue. Returns `Unchanged` if it is running.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined, `Libvirt` if it is off. Also the [common errors](Host#errors).
    fn resume(&self, domain: &DomainPlan, owner: &Owner) -> Result<Done, HostError>;
    /// Powers the VM off and undefines it with its snapshots and saved memory. Takes the name and UUID from `observe`, because
    /// `down` has to work without a plan. The disks are deleted with the pool.
    ///
    /// # Errors
    /// `Differs` if the domain has another UUID; it is left alone then. Also the [common errors](Host#errors). A missing VM is not an
    /// error.
    fn remove_domain(&self, name: &str, uuid: Uuid, owner: &Owner) -> Result<Done, HostError>;
    /// Returns the resident memory of the VM's QEMU process in bytes, or 0 if the VM is off.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined. Also the [common errors](Host#errors).
    fn resident_bytes(&self, domain: &DomainPlan) -> Result<u64, HostError>;
    /// Returns the last lines of the serial console log, which is empty if the VM never ran. This also works with a remote libvirt.
    ///
    /// # Errors
    /// `Missing` without the cluster's pool, which holds the log. Also the [common errors](Host#errors).
    fn console_tail(&self, storage: &StoragePlan, domain: &DomainPlan, lines: usize) -> Result<String, HostError>;
    /// Opens the serial console of a running VM.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined, `Libvirt` if it is off or another client has the console open. Also the
    /// [common errors](Host#errors).
    fn open_console(&self, domain: &DomainPlan, owner: &Owner) -> Result<Arc<dyn Console>, HostError>;
}

/// The snapshots of single VMs.
pub trait Snapshots {
    /// Copies a disk of another cluster, which may be running, in its state at `snapshot`. The copy has that snapshot and no other.
    /// The copy is not atomic. This and the next two calls open the files, so they require root and a local libvirt.
    ///
    /// # Errors
    /// The errors of [`Snapshots::snapshot_size`]. `NotOurs` if the pool `to` has another owner. `File` if writing the copy or `qemu-img`
    /// fails, which can leave an incomplete copy.
    fn copy_snapshot(
        &self,
        from: &StoragePlan,
        to: &StoragePlan,
        volume: &str,
        snapshot: &str,
        owner: &Owner,
    ) -> Result<Done, HostError>;
    /// The bytes that a snapshot's disk data and memory occupy in one qcow2 file.
    ///
    /// # Errors
    /// `File` if the file cannot be opened, is damaged or compressed, or has no such snapshot. `Missing` if a pool does not exist. A
    /// fleet always returns `Libvirt`. Also the [common errors](Host#errors).
    fn snapshot_size(&self, plan: &StoragePlan, volume: &str, snapshot: &str) -> Result<SnapshotSize, HostError>;
    /// Frees the disk space of a snapshot's memory. The snapshot must be deleted next.
    ///
    /// # Errors
    /// The errors of [`Snapshots::snapshot_size`], and `File` if the file cannot be changed. A part of the memory may already be gone.
    fn discard_saved_memory(&self, plan: &StoragePlan, volume: &str, snapshot: &str, owner: &Owner) -> Result<Done, HostError>;
    /// Returns the names of the VM's snapshots that ktcw-vm created.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined. Also the [common errors](Host#errors).
    fn snapshots(&self, domain: &DomainPlan, owner: &Owner) -> Result<Vec<String>, HostError>;
    /// Saves memory and all writable disks of a paused VM. It stays paused. Returns `Unchanged` if a snapshot of that name exists.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined, `Libvirt` if it is not paused or the host's disk is full. Also the
    /// [common errors](Host#errors).
    fn ensure_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError>;
    /// Tells libvirt about a snapshot that came with the VM's disks.
    ///
    /// # Errors
    /// `Missing` if the VM is not defined. Also the [common errors](Host#errors).
    fn adopt_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError>;
    /// Restores a snapshot, whether the VM is running or off, and discards its current state. The VM is paused afterwards.
    ///
    /// # Errors
    /// `Missing` if the VM or the snapshot does not exist; nothing changes then. After one of the [common errors](Host#errors), the VM
    /// may be off and its current memory lost.
    fn revert(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError>;
    /// Deletes one snapshot; later ones are kept. Returns `Unchanged` if the snapshot or the VM does not exist.
    fn remove_snapshot(&self, domain: &DomainPlan, name: &str, owner: &Owner) -> Result<Done, HostError>;
}

/// A callback for the progress of an upload. It gets the bytes that were sent, and the total.
pub type OnUploadProgress<'a> = dyn FnMut(u64, u64) + 'a;

/// An open serial console. Calls block; one thread may read while another writes.
pub trait Console: Send + Sync {
    /// Returns the number of bytes read, which is 0 when the VM was powered off or the console was closed.
    ///
    /// # Errors
    /// [`HostError::Libvirt`] if the stream breaks, for example because the connection to libvirt is lost.
    fn read(&self, buffer: &mut [u8]) -> Result<usize, HostError>;
    /// Writes all of `bytes`.
    ///
    /// # Errors
    /// [`HostError::Libvirt`] if the stream is closed or breaks. Some bytes may have been sent.
    fn write(&self, bytes: &[u8]) -> Result<(), HostError>;
    /// Closes the console. A `read` blocked in another thread returns 0.
    fn close(&self);
}

/// Starts what VMs need before they can start. After a reboot of the host the pools and the network are inactive. The result says only
/// whether the network has changed.
///
/// # Errors
/// The errors of [`Volumes::ensure_pools`], then those of [`Networks::ensure_network`].
pub fn ensure_pools_and_network(host: &dyn Host, plan: &Plan, owner: &Owner) -> Result<Done, HostError> {
    host.ensure_pools(&plan.storage, owner)?;
    host.ensure_network(&plan.network, owner)
}

/// Creates the missing disks of a VM. Only the seed has content that a crash can truncate, so it is created first: if the others exist,
/// it is complete.
///
/// # Errors
/// The errors of [`Volumes::ensure_content`], [`Volumes::ensure_overlay`] and [`Volumes::ensure_blank`]. Disks that were already created stay.
pub fn ensure_disks(
    host: &dyn Host,
    storage: &StoragePlan,
    domain: &DomainPlan,
    seed: &[u8],
    owner: &Owner,
) -> Result<Done, HostError> {
    let mut done = Done::Unchanged;
    for disk in domain.disks.iter().filter(|disk| disk.kind == DiskKind::Seed).chain(domain.writable_disks()) {
        let result = match disk.kind {
            DiskKind::Root { size_gib } => {
                host.ensure_overlay(storage, &disk.volume, &storage.base_volume, u64::from(size_gib) << 30, owner)
            }
            DiskKind::Etcd { size_gib } | DiskKind::Volumes { size_gib } => {
                host.ensure_blank(storage, &disk.volume, u64::from(size_gib) << 30, owner)
            }
            DiskKind::Seed => host.ensure_content(storage, &disk.volume, seed, owner),
        };
        if result? == Done::Changed {
            done = Done::Changed;
        }
    }
    Ok(done)
}
