//! `ktcw-vm host list`: the added hosts, their free capacity and their clusters.

use ktcw_clients::hosts::in_parallel;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::records::host_registry::{self, Registry};
use ktcw_model::host::HostError;
use ktcw_model::spec::{ClusterName, HostName};
use serde::Serialize;
use std::net::Ipv4Addr;

#[derive(Debug, Serialize)]
pub struct Row {
    pub name: HostName,
    pub address: Ipv4Addr,
    pub zone: HostName,
    pub drained: bool,
    /// The clusters of this state directory that use it.
    pub clusters: Vec<ClusterName>,
    /// `None`: the host is unreachable.
    pub capacity: Option<Capacity>,
    /// Why it is unreachable, and what to do.
    pub problem: Option<String>,
    pub hint: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Capacity {
    pub free_memory_mib: u64,
    pub memory_mib: u64,
    pub free_disk_mib: Option<u64>,
    pub kvm: bool,
    pub libvirt: String,
    pub qemu: String,
}

pub fn list(env: &Env) -> Result<Vec<Row>, OpError> {
    let clusters = host_registry::placed_clusters(&env.state_dir)?;
    let members = Registry::load(&env.state_dir)?.hosts.iter().map(|entry| env.member(entry)).collect::<Result<Vec<_>, _>>()?;
    Ok(in_parallel(&members, |member| {
        let (entry, facts) = (&member.entry, member.facts());
        Row {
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
