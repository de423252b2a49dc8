//! An in-memory `Host` for tests, without VMs. It enforces the same rules as libvirt: ownership, pools before volumes, an active
//! network before a VM can start. Failures can be injected with `fail_at`.
//! Fake VMs do not answer SSH; use `ssh::fake` for that.

mod fleet;
mod host_impl;

pub use fleet::{entry, fleet};

use super::{Console, HostFacts, check_owner};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder};
use ktcw_model::host::HostError;
use ktcw_model::host::{DomainState, Done, ObservedNetwork, Owner};
use ktcw_model::plan::{DomainPlan, NetworkPlan, StoragePlan};
use ktcw_model::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::{Mutex, MutexGuard, PoisonError};
use uuid::Uuid;

/// Resident memory of every running fake VM.
pub(crate) const RESIDENT_BYTES: u64 = 512 << 20;

/// When an injected failure happens within a changing call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePoint {
    /// Before the change.
    Before,
    /// After the change, as if the connection was lost before the caller got the result.
    After,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FakeDomain {
    uuid: Uuid,
    state: DomainState,
    owner: Option<Owner>,
    node: Option<NodeName>,
    /// `None`: not created by ktcw-vm.
    plan: Option<(DomainPlan, StoragePlan)>,
    /// Stands for the content of memory and disks. Tests set it; snapshots save and restore it.
    content: u64,
    snapshots: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FakeNetwork {
    seen: ObservedNetwork,
    plan: Option<NetworkPlan>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct FakePool {
    uuid: Uuid,
    active: bool,
    owner: Option<Owner>,
    volumes: BTreeMap<String, FakeVolume>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum FakeVolume {
    Image {
        bytes: u64,
    },
    Overlay {
        base: String,
        bytes: u64,
    },
    Blank {
        bytes: u64,
    },
    Content {
        bytes: u64,
        /// Deflated, in Base64: crash tests save the host after every change, and seeds are mostly zeros.
        packed: String,
    },
}

impl FakeVolume {
    fn with_content(content: &[u8]) -> FakeVolume {
        let mut deflated = Vec::new();
        // Reading from a slice cannot fail.
        let _ = DeflateEncoder::new(content, Compression::fast()).read_to_end(&mut deflated);
        FakeVolume::Content { bytes: content.len() as u64, packed: STANDARD.encode(deflated) }
    }

    fn content(&self) -> Option<Vec<u8>> {
        let FakeVolume::Content { packed, .. } = self else { return None };
        let deflated = STANDARD.decode(packed).ok()?;
        let mut content = Vec::new();
        DeflateDecoder::new(deflated.as_slice()).read_to_end(&mut content).ok()?;
        Some(content)
    }

    fn capacity(&self) -> u64 {
        match self {
            FakeVolume::Image { bytes }
            | FakeVolume::Overlay { bytes, .. }
            | FakeVolume::Blank { bytes }
            | FakeVolume::Content { bytes, .. } => *bytes,
        }
    }
}

/// Called before and after every changing call, with its name as in `calls`, whether it has finished, and the host.
pub type CallObserver = dyn Fn(&str, bool, &FakeHost) + Send + Sync;

#[derive(Debug, Default, Serialize, Deserialize)]
struct World {
    domains: BTreeMap<String, FakeDomain>,
    networks: BTreeMap<String, FakeNetwork>,
    pools: BTreeMap<String, FakePool>,
    /// Names of all changing calls so far.
    #[serde(skip)]
    calls: Vec<String>,
    /// The number of the call to fail, counted from 1.
    #[serde(skip)]
    failure: Option<(usize, FailurePoint)>,
    #[serde(skip)]
    unreachable: bool,
}

/// An in-memory host, empty at first.
pub struct FakeHost {
    world: Mutex<World>,
    facts: HostFacts,
    observer: Option<Box<CallObserver>>,
}

impl std::fmt::Debug for FakeHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FakeHost").field("world", &self.world).field("facts", &self.facts).finish_non_exhaustive()
    }
}

impl Default for FakeHost {
    fn default() -> Self {
        FakeHost::new()
    }
}

impl FakeHost {
    /// An empty host with 16 GiB of memory and 8 processors.
    pub fn new() -> FakeHost {
        let facts = HostFacts {
            uri: "fake:///system".to_owned(),
            libvirt_version: "10.0.0".to_owned(),
            qemu_version: "10.0.2".to_owned(),
            emulator: "/usr/bin/qemu-system-x86_64".to_owned(),
            kvm_listed: true,
            faketime: true,
            bridges: true,
            memory_mib: 16 << 10,
            free_memory_mib: 12 << 10,
            cpus: 8,
            members: BTreeMap::new(),
        };
        FakeHost { world: Mutex::default(), facts, observer: None }
    }

    /// Restores a host from the output of `to_json`; `None` for an empty host. With an `observer` that saves the host after every
    /// change, its state survives the process.
    ///
    /// # Errors
    /// The parser's message if `saved` is not in the format of `to_json`.
    pub fn from_json(saved: Option<&str>, observer: Box<CallObserver>) -> Result<FakeHost, String> {
        let world = saved.map_or_else(|| Ok(World::default()), serde_json::from_str).map_err(|error| error.to_string())?;
        Ok(FakeHost { world: Mutex::new(world), observer: Some(observer), ..FakeHost::new() })
    }

    /// The host's state, for `from_json`.
    pub fn to_json(&self) -> String {
        serde_json::to_string(&*self.lock()).unwrap_or_default()
    }

    /// Makes the `k`-th changing call from now on fail (1 is the next one). Later calls succeed again.
    pub fn fail_at(&self, k: usize, point: FailurePoint) {
        let mut world = self.lock();
        world.failure = Some((world.calls.len() + k, point));
    }

    /// While `true`, every call fails as if the libvirt daemon was not running.
    pub fn set_unreachable(&self, unreachable: bool) {
        self.lock().unreachable = unreachable;
    }

    /// All changing calls so far, such as `ensure_domain lab-worker-0`.
    pub fn calls(&self) -> Vec<String> {
        self.lock().calls.clone()
    }

    /// Adds a running VM that ktcw-vm did not create.
    pub fn add_foreign_domain(&self, name: &str, uuid: Uuid) {
        let domain = FakeDomain {
            uuid,
            state: DomainState::Running,
            owner: None,
            node: None,
            plan: None,
            content: 0,
            snapshots: BTreeMap::new(),
        };
        self.lock().domains.insert(name.to_owned(), domain);
    }

    /// Adds an active network that ktcw-vm did not create, on the bridge `virbr9`.
    pub fn add_foreign_network(&self, name: &str, uuid: Uuid, subnet: ipnet::Ipv4Net) {
        let seen = ObservedNetwork {
            name: name.to_owned(),
            uuid,
            active: true,
            bridge: Some("virbr9".to_owned()),
            subnets: vec![subnet],
            owner: None,
        };
        self.lock().networks.insert(name.to_owned(), FakeNetwork { seen, plan: None });
    }

    /// Adds an active, empty pool that ktcw-vm did not create.
    pub fn add_foreign_pool(&self, name: &str, uuid: Uuid) {
        let pool = FakePool { uuid, active: true, owner: None, volumes: BTreeMap::new() };
        self.lock().pools.insert(name.to_owned(), pool);
    }

    /// Adds a file that ktcw-vm did not create to an existing pool.
    pub fn add_foreign_volume(&self, pool: &str, name: &str) {
        if let Some(pool) = self.lock().pools.get_mut(pool) {
            pool.volumes.insert(name.to_owned(), FakeVolume::Blank { bytes: 1 << 20 });
        }
    }

    /// Changes a VM's state from outside, such as after a crash of the guest or on a full disk.
    ///
    /// # Errors
    /// [`HostError::Missing`] if there is no such VM.
    pub fn set_state(&self, domain: &str, state: DomainState) -> Result<(), HostError> {
        match self.lock().domains.get_mut(domain) {
            Some(found) => {
                found.state = state;
                Ok(())
            }
            None => Err(missing("domain", domain)),
        }
    }

    /// Sets the number that stands for the content of the VM's memory and disks.
    ///
    /// # Errors
    /// [`HostError::Missing`] if there is no such VM.
    pub fn set_content_of(&self, domain: &str, content: u64) -> Result<(), HostError> {
        let mut world = self.lock();
        world.domains.get_mut(domain).map(|found| found.content = content).ok_or_else(|| missing("domain", domain))
    }

    /// The number that stands for the content of the VM's memory and disks; `None` if there is no such VM.
    pub fn content_of(&self, domain: &str) -> Option<u64> {
        self.lock().domains.get(domain).map(|found| found.content)
    }

    /// Simulates a reboot of the host, after which nothing is running.
    pub fn reboot(&self) {
        let mut world = self.lock();
        world.domains.values_mut().for_each(|domain| domain.state = DomainState::ShutOff);
        world.networks.values_mut().for_each(|network| network.seen.active = false);
        world.pools.values_mut().for_each(|pool| pool.active = false);
    }

    /// Content of a volume made by `ensure_content`.
    pub fn content(&self, pool: &str, volume: &str) -> Option<Vec<u8>> {
        self.lock().pools.get(pool)?.volumes.get(volume)?.content()
    }

    fn lock(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read<T>(&self, query: impl FnOnce(&World) -> Result<T, HostError>) -> Result<T, HostError> {
        let world = self.lock();
        world.check_reachable()?;
        query(&world)
    }

    /// Runs a changing call and notifies the observer before and after it.
    fn change(
        &self,
        call: &'static str,
        name: &str,
        effect: impl FnOnce(&mut World) -> Result<Done, HostError>,
    ) -> Result<Done, HostError> {
        let description = format!("{call} {name}");
        self.notify(&description, false);
        let result = self.apply_change(call, name, effect);
        self.notify(&description, true);
        result
    }

    fn notify(&self, call: &str, finished: bool) {
        if let Some(observer) = &self.observer {
            observer(call, finished, self);
        }
    }

    fn apply_change(
        &self,
        call: &'static str,
        name: &str,
        effect: impl FnOnce(&mut World) -> Result<Done, HostError>,
    ) -> Result<Done, HostError> {
        let mut world = self.lock();
        world.check_reachable()?;
        world.calls.push(format!("{call} {name}"));
        let number = world.calls.len();
        let point = world.failure.filter(|(at, _)| *at == number).map(|(_, point)| point);
        let failure = || HostError::Libvirt {
            action: call,
            kind: "(fake)",
            name: name.to_owned(),
            reason: format!("injected failure at call {number}"),
        };
        match point {
            Some(FailurePoint::Before) => Err(failure()),
            Some(FailurePoint::After) => effect(&mut world).and(Err(failure())),
            None => effect(&mut world),
        }
    }
}

impl World {
    fn check_reachable(&self) -> Result<(), HostError> {
        if self.unreachable {
            Err(HostError::Unreachable { uri: "fake:///system".to_owned(), reason: "Connection refused".to_owned() })
        } else {
            Ok(())
        }
    }

    fn domain(&mut self, plan: &DomainPlan, owner: &Owner) -> Result<&mut FakeDomain, HostError> {
        let domain = self.domains.get_mut(&plan.name).ok_or_else(|| missing("domain", &plan.name))?;
        check_owner("domain", &plan.name, domain.owner.as_ref(), owner)?;
        Ok(domain)
    }

    fn own_pool(&mut self, plan: &StoragePlan, owner: &Owner) -> Result<&mut FakePool, HostError> {
        let pool = self.pools.get_mut(&plan.pool).ok_or_else(|| missing("storage pool", &plan.pool))?;
        check_owner("storage pool", &plan.pool, pool.owner.as_ref(), owner)?;
        pool.active.then_some(pool).ok_or_else(|| libvirt_error("use", "storage pool", &plan.pool, "it is not active"))
    }

    fn image_pool(&mut self, plan: &StoragePlan) -> Result<&mut FakePool, HostError> {
        let pool = self.pools.get_mut(&plan.image_pool).ok_or_else(|| missing("storage pool", &plan.image_pool))?;
        if pool.uuid != plan.image_pool_uuid {
            foreign_error("storage pool", &plan.image_pool)?;
        }
        pool.active.then_some(pool).ok_or_else(|| libvirt_error("use", "storage pool", &plan.image_pool, "it is not active"))
    }

    fn ensure_pool(&mut self, name: &str, uuid: Uuid, owner: Option<&Owner>) -> Result<Done, HostError> {
        match self.pools.get_mut(name) {
            Some(pool) => {
                match owner {
                    Some(owner) => check_owner("storage pool", name, pool.owner.as_ref(), owner)?,
                    None if pool.uuid != uuid => foreign_error("storage pool", name)?,
                    None => {}
                }
                Ok(if std::mem::replace(&mut pool.active, true) { Done::Unchanged } else { Done::Changed })
            }
            None => {
                self.pools
                    .insert(name.to_owned(), FakePool { uuid, active: true, owner: owner.cloned(), volumes: BTreeMap::new() });
                Ok(Done::Changed)
            }
        }
    }

    /// Fails if the network, an image or a disk that the VM needs is missing.
    fn check_startable(&self, plan: &DomainPlan, storage: &StoragePlan) -> Result<(), HostError> {
        let error = |reason: String| libvirt_error("start", "domain", &plan.name, &reason);
        if !self.networks.get(&plan.network).is_some_and(|network| network.seen.active) {
            return Err(error(format!("network '{}' is not active", plan.network)));
        }
        let has = |pool: &str, volume: &str| self.pools.get(pool).is_some_and(|pool| pool.volumes.contains_key(volume));
        let images = [Some(&storage.kernel_volume), storage.initrd_volume.as_ref()];
        let missing_image = images.into_iter().flatten().find(|volume| !has(&storage.image_pool, volume));
        let missing_disk = plan.disks.iter().map(|disk| &disk.volume).find(|volume| !has(&storage.pool, volume));
        match missing_image.or(missing_disk) {
            Some(volume) => Err(error(format!("Cannot access storage file '{volume}': No such file or directory"))),
            None => Ok(()),
        }
    }
}

fn missing(kind: &'static str, name: &str) -> HostError {
    HostError::Missing { kind, name: name.to_owned() }
}

fn libvirt_error(action: &'static str, kind: &'static str, name: &str, reason: &str) -> HostError {
    HostError::Libvirt { action, kind, name: name.to_owned(), reason: reason.to_owned() }
}

fn foreign_error(kind: &'static str, name: &str) -> Result<(), HostError> {
    Err(HostError::NotOurs { kind, name: name.to_owned(), whose: super::describe_owner(None) })
}

fn ensure_disk(pool: &mut FakePool, name: &str, wanted: FakeVolume) -> Result<Done, HostError> {
    match pool.volumes.get(name) {
        Some(found) if *found == wanted => Ok(Done::Unchanged),
        Some(found) => {
            let what = format!("it is {found:?}, not {wanted:?}");
            Err(HostError::Differs { kind: "volume", name: name.to_owned(), what })
        }
        None => {
            pool.volumes.insert(name.to_owned(), wanted);
            Ok(Done::Changed)
        }
    }
}

/// A console that echoes its input.
#[derive(Debug, Default)]
struct Echo(Mutex<Vec<u8>>);

impl Console for Echo {
    fn read(&self, buffer: &mut [u8]) -> Result<usize, HostError> {
        let mut typed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = typed.len().min(buffer.len());
        for (space, byte) in buffer.iter_mut().zip(typed.drain(..count)) {
            *space = byte;
        }
        Ok(count)
    }

    fn write(&self, bytes: &[u8]) -> Result<(), HostError> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(bytes);
        Ok(())
    }

    fn close(&self) {}
}

#[cfg(test)]
mod tests;
