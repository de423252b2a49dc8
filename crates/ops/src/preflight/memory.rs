//! How much of the host's memory the VMs need. Running VMs do not count: the host's free memory already reflects them, including
//! what KSM has merged.

use super::{Refusal, Subject, owned};
use crate::snapshot::record::{Compatibility, Record, State};
use ktcw_clients::libvirt::{DomainState, HostFacts, ObservedDomain, ObservedHost, Owner};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::{NodeName, Role};
use ktcw_state::ClusterDir;
use std::collections::BTreeMap;

/// Memory of a QEMU process in addition to the guest's memory.
pub const QEMU_OVERHEAD_MIB: u64 = 96;
/// Memory that a controller uses until large workloads are installed.
const CONTROLLER_AT_REST_MIB: u32 = 1280;

/// Estimate for a VM that was never measured, in MiB: guest memory, QEMU's own, and under TCG the translated code.
/// Up to half of a controller's memory is a reserve for peaks. It does not count, because guests return unused memory to the host.
pub fn resident_mib(node: &NodePlan) -> u64 {
    let (domain, size) = (&node.domain, node.domain.memory_mib);
    let guest = if node.role == Role::Controller { CONTROLLER_AT_REST_MIB.clamp(size / 2, size) } else { size };
    u64::from(guest) + QEMU_OVERHEAD_MIB + domain.translations_mib.map_or(0, u64::from)
}

/// Host memory that the VMs of a cluster used when a snapshot was saved, in MiB.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Measured(pub BTreeMap<NodeName, u64>);

impl Measured {
    pub fn of(snapshot: &Record) -> Measured {
        Measured(snapshot.resident_mib.clone())
    }

    /// From the newest snapshot of `plan`. Empty for a new cluster, and after its nodes or their sizes have changed.
    pub fn latest(dir: Option<&ClusterDir>, plan: &Plan, facts: &HostFacts) -> Measured {
        // The estimate can stand in for a record that cannot be read.
        let records = dir.and_then(|dir| dir.load_snapshots::<Record>().ok()).unwrap_or_default();
        let fits = |record: &Record| record.fits.differs(&Compatibility::of(&record.restored_plan(plan), facts)).is_empty();
        let usable = records
            .into_iter()
            .filter_map(|(_, record)| record.ok())
            .filter(|record| record.state == State::Complete && fits(record));
        usable.max_by_key(|record| record.taken).as_ref().map(Measured::of).unwrap_or_default()
    }

    fn need_mib(&self, node: &NodePlan) -> u64 {
        self.0.get(&node.name).copied().unwrap_or_else(|| resident_mib(node))
    }
}

/// `only`: the node to start; `None`: all VMs that are off.
pub fn refusal(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    mark: Option<&Owner>,
    measured: &Measured,
    only: Option<&NodePlan>,
) -> Option<Refusal> {
    let ours = |domain: &ObservedDomain| owned(mark, domain.mark.as_ref());
    // A paused VM still occupies its memory.
    let has_memory = |state| !matches!(state, DomainState::ShutOff | DomainState::Crashed);
    let runs = |name: &str| seen.domains.iter().any(|d| d.name == name && has_memory(d.state) && ours(d));
    let wanted = |node: &NodePlan| only.is_none_or(|only| only.name == node.name);
    let new: Vec<_> = plan.nodes.iter().filter(|node| wanted(node) && !runs(&node.domain.name)).collect();
    let need: u64 = new.iter().map(|node| measured.need_mib(node)).sum();
    (need > facts.free_memory_mib).then(|| Refusal {
        about: Subject::Memory,
        message: format!(
            "{} {need} MiB to start, but the host has only {} of {} MiB free",
            if new.len() == 1 { "1 VM needs".to_owned() } else { format!("{} VMs need", new.len()) },
            facts.free_memory_mib,
            facts.memory_mib
        ),
        hint: "free some memory, or use fewer VMs (--etcd, --workers) or smaller ones (--controller-mem, --worker-mem)"
            .to_owned(),
    })
}
