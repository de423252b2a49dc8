//! `ktcw-vm host list`: the added hosts, their free capacity and their clusters.

use ktcw_adapters::hosts::in_parallel;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::records::host_registry::{self, Registry};
use ktcw_model::host::HostError;
use ktcw_model::spec::{ClusterName, HostName};
use serde::Serialize;
use std::net::Ipv4Addr;

/// A line of `ktcw-vm host list`.
#[derive(Debug, Serialize)]
pub struct HostRow {
    /// The name that it got from `host add`.
    pub name: HostName,
    /// Where other computers send its VXLAN packets.
    pub address: Ipv4Addr,
    /// Its failure domain; its own name if none was set.
    pub zone: HostName,
    /// Whether it gets no new nodes. It may still have old ones.
    pub drained: bool,
    /// The clusters of this state directory that use it.
    pub clusters: Vec<ClusterName>,
    /// What it can offer to VMs, or `None` if it is unreachable.
    pub capacity: Option<Capacity>,
    /// Why it is unreachable.
    pub problem: Option<String>,
    /// What to do about `problem`, if that is known.
    pub hint: Option<String>,
}

/// What a host that answers can offer to VMs.
#[derive(Debug, Serialize)]
pub struct Capacity {
    /// The free memory, as its libvirt reports it.
    pub free_memory_mib: u64,
    pub(crate) memory_mib: u64,
    /// The free space in the directory of the storage pools, if it is known.
    pub free_disk_mib: Option<u64>,
    /// Whether libvirt lists KVM. That does not prove that it works.
    pub kvm: bool,
    /// The version of libvirt.
    pub libvirt: String,
    /// The version of QEMU.
    pub qemu: String,
}

/// Asks all added hosts in parallel.
///
/// # Errors
/// `Kind::Failed` if the state directory or the registry cannot be read, or the files for `ssh` cannot be written. An unreachable host gets
/// a row with a `problem`.
pub fn list(env: &Env) -> Result<Vec<HostRow>, OpError> {
    let clusters = host_registry::readable_placed_clusters(&env.state_dir)?;
    let members = Registry::load(&env.state_dir)?.hosts.iter().map(|entry| env.member(entry)).collect::<Result<Vec<_>, _>>()?;
    Ok(in_parallel(&members, |member| {
        let entry = &member.entry;
        let facts = member.facts();
        HostRow {
            name: entry.name.clone(),
            address: entry.address,
            zone: entry.zone().clone(),
            drained: entry.drained,
            clusters: clusters
                .iter()
                .filter(|dir| host_registry::uses_host(dir, &entry.name))
                .map(|dir| dir.name().clone())
                .collect(),
            problem: facts.as_ref().err().map(ToString::to_string),
            hint: facts.as_ref().err().and_then(HostError::hint),
            capacity: facts.ok().map(|facts| Capacity {
                free_memory_mib: facts.libvirt.free_memory_mib,
                memory_mib: facts.libvirt.memory_mib,
                free_disk_mib: facts.system.free_disk_mib,
                kvm: facts.libvirt.kvm_listed,
                libvirt: facts.libvirt.libvirt_version,
                qemu: facts.libvirt.qemu_version,
            }),
        }
    }))
}
