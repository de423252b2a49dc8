//! Several physical hosts as one `Host`. A call about a VM or its disks goes to the host that the plan names; a call about the network,
//! the pools or an image goes to all hosts at once.
//!
//! The VMs of an unreachable host may still be running. So a fleet fails as soon as one host is unreachable, unless the caller has asked
//! for `Fleet::reachable`, which reports their state as unknown.

mod host_impl;
#[cfg(test)]
mod tests;

use super::{Host, HostFacts};
use crate::hosts::links::{self, HostEndpoint};
use crate::hosts::{self, HostEntry, Shell, SystemFacts, in_parallel};
use ktcw_model::host::{HostError, Outage};
use ktcw_model::host::{ObservedHost, ObservedNetwork, ObservedPool};
use ktcw_model::host_time;
use ktcw_model::plan::IMAGE_POOL;
use ktcw_model::spec::HostName;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// How long a failed connection is remembered, so that a command does not wait for a dead host in every call.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Opens the connection to a host's libvirt.
pub type Connector = Box<dyn Fn() -> Result<Arc<dyn Host>, HostError> + Send + Sync>;

/// Facts about one host of a fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberFacts {
    /// What its libvirt reports, with the URI as the user gave it.
    pub libvirt: HostFacts,
    /// What a script on the host has found.
    pub system: SystemFacts,
    /// The host's shell and address, for measuring the network between the hosts.
    pub endpoint: HostEndpoint,
}

/// The state of the connection to a host's libvirt.
enum Connection {
    /// The next call connects.
    Closed,
    Open(Arc<dyn Host>),
    /// The host was found unreachable at this time.
    Failed(Outage, Instant),
}

/// One host of a fleet. It connects when it is first needed.
pub struct Member {
    /// What `host add` has recorded.
    pub entry: HostEntry,
    /// The shell runs scripts on the host, also while its libvirt is down.
    pub shell: Shell,
    connector: Connector,
    connection: Mutex<Connection>,
    system: OnceLock<SystemFacts>,
}

impl Member {
    /// Creates a member without connecting to it. `connector` is called on first use, and again after an outage.
    pub fn new(entry: HostEntry, shell: Shell, connector: Connector) -> Member {
        Member { entry, shell, connector, connection: Mutex::new(Connection::Closed), system: OnceLock::new() }
    }

    /// The name by which plans and messages refer to the host.
    pub fn name(&self) -> &HostName {
        &self.entry.name
    }

    /// The host with its address in the physical network.
    pub fn endpoint(&self) -> HostEndpoint {
        HostEndpoint { shell: self.shell.clone(), address: self.entry.address }
    }

    /// The host's libvirt. Its errors do not name the host; those of `call` do.
    ///
    /// # Errors
    /// [`HostError::HostUnreachable`] if the connection fails. For the next 5 s of real time, calls return that error without trying
    /// again.
    pub fn libvirt(&self) -> Result<Arc<dyn Host>, HostError> {
        let mut connection = self.connection.lock().unwrap_or_else(PoisonError::into_inner);
        match &*connection {
            Connection::Open(host) => Ok(host.clone()),
            Connection::Failed(outage, since) if since.elapsed() < RETRY_AFTER => Err(outage.error(self.name())),
            Connection::Closed | Connection::Failed(..) => {
                let opened = (self.connector)().map_err(|error| error.on_host(self.name()));
                *connection = opened.as_ref().map_or_else(connection_after, |host| Connection::Open(host.clone()));
                opened
            }
        }
    }

    /// Runs `work` with the host's libvirt. Forgets the connection if the host turns out to be unreachable.
    ///
    /// # Errors
    /// The errors of [`Member::libvirt`], and those of `work` as [`HostError::on_host`] converts them.
    pub fn call<T>(&self, work: impl FnOnce(&dyn Host) -> Result<T, HostError>) -> Result<T, HostError> {
        let result = work(&*self.libvirt()?).map_err(|error| error.on_host(self.name()));
        if let Err(error @ HostError::HostUnreachable { .. }) = &result {
            *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = connection_after(error);
        }
        result
    }

    /// Forgets the connection, which would notice only after a timeout that the host has lost power.
    pub fn disconnect(&self) {
        *self.connection.lock().unwrap_or_else(PoisonError::into_inner) = Connection::Closed;
    }

    /// Asks libvirt on every call, but reads the system facts only once.
    ///
    /// # Errors
    /// [`HostError::Script`] if the inspection of the system fails, and the errors of [`Member::call`].
    pub fn facts(&self) -> Result<MemberFacts, HostError> {
        let libvirt = self.call(|host| host.facts())?;
        let system = match self.system.get() {
            Some(system) => system,
            None => {
                let inspected = hosts::inspect(&self.shell, &super::client::system_pool_root())?;
                self.system.get_or_init(|| inspected)
            }
        };
        let libvirt = HostFacts { uri: self.entry.uri.to_string(), faketime: system.faketime, ..libvirt };
        Ok(MemberFacts { libvirt, system: system.clone(), endpoint: self.endpoint() })
    }
}

/// Returns the state of a connection after an error. Only an outage is remembered.
fn connection_after(error: &HostError) -> Connection {
    error.outage().map_or(Connection::Closed, |outage| Connection::Failed(outage, host_time::now()))
}

/// The results of the hosts that answered, and the outages of the others.
type Answers<T> = (BTreeMap<HostName, T>, BTreeMap<HostName, Outage>);

/// The hosts of one cluster, as one [`Host`]. Clones share their connections.
#[derive(Clone)]
pub struct Fleet {
    members: Vec<Arc<Member>>,
    /// Hosts that were declared lost. They are never contacted.
    lost: Vec<HostName>,
    skips_unreachable: bool,
    /// This label stands in for the URI of a libvirt.
    label: String,
}

impl Fleet {
    /// A fleet that requires all `members` to be reachable. The `lost` hosts were declared lost, and are never contacted.
    pub fn new(members: Vec<Member>, lost: Vec<HostName>) -> Fleet {
        let names: Vec<&str> = members.iter().map(|member| member.name().as_str()).collect();
        let label = format!("hosts {}", names.join(", "));
        Fleet { members: members.into_iter().map(Arc::new).collect(), lost, skips_unreachable: false, label }
    }

    /// Returns a fleet with the same connections, whose calls to all hosts skip the unreachable ones. `observe` lists those.
    pub fn reachable(&self) -> Fleet {
        Fleet { skips_unreachable: true, ..self.clone() }
    }

    /// Undoes `reachable`, so that a call fails if one of its hosts is unreachable.
    pub fn complete(&self) -> Fleet {
        Fleet { skips_unreachable: false, ..self.clone() }
    }

    /// All hosts, reachable or not, except those that were declared lost.
    pub fn members(&self) -> &[Arc<Member>] {
        &self.members
    }

    /// Looks up a host without contacting it.
    ///
    /// # Errors
    /// [`HostError::HostUnreachable`] if it was declared lost, [`HostError::Missing`] if it is not part of the fleet.
    pub fn member(&self, name: &HostName) -> Result<&Arc<Member>, HostError> {
        match self.members.iter().find(|member| member.name() == name) {
            Some(member) => Ok(member),
            None if self.lost.contains(name) => Err(Outage::lost().error(name)),
            None => Err(HostError::Missing { kind: "host", name: name.to_string() }),
        }
    }

    /// Connects to all hosts. Connections that are already open are not tested.
    ///
    /// # Errors
    /// [`HostError::HostUnreachable`] for the first host that cannot be reached, even after [`Fleet::reachable`].
    pub fn check_reachable(&self) -> Result<(), HostError> {
        hosts::try_in_parallel(&self.members, |member| member.libvirt()).map(drop)
    }

    /// Runs `work` for all hosts at once, and waits for all of them even if one fails. Returns the results of the hosts that answered,
    /// and the outages of the others, including the lost ones.
    ///
    /// # Errors
    /// The first error of `work`, in the order of the hosts; the work on the others is not undone. After [`Fleet::reachable`],
    /// [`HostError::HostUnreachable`] counts as an outage instead.
    pub fn on_all<T: Send>(&self, work: impl Fn(&Member) -> Result<T, HostError> + Sync) -> Result<Answers<T>, HostError> {
        let mut answers = BTreeMap::new();
        let mut outages = BTreeMap::new();
        for (name, result) in in_parallel(&self.members, |member| (member.name().clone(), work(member))) {
            match result {
                Ok(answer) => {
                    answers.insert(name, answer);
                }
                Err(error) => {
                    let outage = if self.skips_unreachable { error.outage() } else { None };
                    outages.insert(name, outage.ok_or(error)?);
                }
            }
        }
        outages.extend(self.lost.iter().map(|name| (name.clone(), Outage::lost())));
        Ok((answers, outages))
    }

    /// Returns this computer as a part of the cluster's network, or `None` if it is one of the hosts.
    ///
    /// # Errors
    /// [`HostError::Script`] if this computer has no route to any host.
    pub fn own_endpoint(&self) -> Result<Option<HostEndpoint>, HostError> {
        let addresses: Vec<_> = self.members.iter().map(|member| member.entry.address).collect();
        Ok(links::own_address(&addresses)?.map(|address| HostEndpoint { shell: Shell::Local, address }))
    }
}

/// Applies `Fleet::reachable`, for callers that can work while hosts are unreachable. Returns a single host unchanged.
pub fn reachable(host: &Arc<dyn Host>) -> Arc<dyn Host> {
    match host.fleet() {
        Some(fleet) => Arc::new(fleet.reachable()),
        None => host.clone(),
    }
}

/// The numbers of a version such as `10.0.2`, for comparisons.
pub fn version_numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|number| number.parse().ok()).collect()
}

fn oldest<'a>(versions: impl Iterator<Item = &'a String>) -> String {
    versions.min_by_key(|version| version_numbers(version)).cloned().unwrap_or_default()
}

/// Adds up the hosts' resources, and takes their oldest versions. Checks of capacity must use the facts of each member.
fn merge_facts(label: &str, members: BTreeMap<HostName, MemberFacts>) -> HostFacts {
    let all: Vec<&HostFacts> = members.values().map(|member| &member.libvirt).collect();
    HostFacts {
        uri: label.to_owned(),
        libvirt_version: oldest(all.iter().map(|facts| &facts.libvirt_version)),
        qemu_version: oldest(all.iter().map(|facts| &facts.qemu_version)),
        emulator: String::new(),
        kvm_listed: all.iter().all(|facts| facts.kvm_listed),
        faketime: all.iter().all(|facts| facts.faketime),
        bridges: all.iter().all(|facts| facts.bridges),
        memory_mib: all.iter().map(|facts| facts.memory_mib).sum(),
        free_memory_mib: all.iter().map(|facts| facts.free_memory_mib).sum(),
        cpus: all.iter().map(|facts| facts.cpus).sum(),
        members,
    }
}

/// Combines what the hosts have into one observation.
///
/// A network or pool is active only if it is active on every host. The image pool has the images that every host has; other pools have
/// the volumes of all hosts.
fn merge_observations((members, unreachable): Answers<ObservedHost>) -> ObservedHost {
    let mut merged = ObservedHost::default();
    for seen in members.values() {
        merged.domains.extend(seen.domains.iter().cloned());
        for network in &seen.networks {
            let active = members.values().all(|host| host.networks.iter().any(|same| same.uuid == network.uuid && same.active));
            merged.networks.push(ObservedNetwork { active, ..network.clone() });
        }
        for pool in &seen.pools {
            match merged.pools.iter_mut().find(|same| same.uuid == pool.uuid) {
                Some(same) => merge_pool(same, pool),
                None => merged.pools.push(pool.clone()),
            }
        }
    }
    for pool in &mut merged.pools {
        pool.active = members.values().all(|host| host.pools.iter().any(|same| same.uuid == pool.uuid && same.active));
    }
    ObservedHost { members, unreachable, ..merged }
}

fn merge_pool(merged: &mut ObservedPool, other: &ObservedPool) {
    merged.available = merged.available.min(other.available);
    if merged.name == IMAGE_POOL {
        merged.volumes.retain(|volume| other.volumes.iter().any(|same| same.name == volume.name));
    } else {
        merged.volumes.extend(other.volumes.iter().cloned());
    }
}
