//! How much of the host's memory the VMs need. Running VMs do not count: the host's free memory already reflects them, including
//! what KSM has merged.

use super::hosts;
use super::refusal::{Refusal, Subject, owned};
use crate::error::OpError;
use crate::records::golden_record;
use crate::records::snapshot::SnapshotRecord;
use ktcw_adapters::libvirt::HostFacts;
use ktcw_model::host::{DomainState, ObservedHost, Owner};
use ktcw_model::plan::{NodePlan, Plan};
use ktcw_model::spec::NodeName;
use ktcw_model::step::{NodeStep, StepId};
use ktcw_state::ClusterDir;
use ktcw_state::journal::{Entry, History, Phase};
use std::collections::BTreeMap;

/// Memory of a QEMU process in addition to the guest's memory.
pub const QEMU_OVERHEAD_MIB: u64 = 96;
/// Memory that a controller uses until large workloads are installed.
const CONTROLLER_AT_REST_MIB: u32 = 1280;

/// Estimate for a VM that was never measured, in MiB: guest memory, QEMU's own, and under TCG the translated code.
/// Up to half of a controller's memory is a reserve for peaks. It does not count, because guests return unused memory to the host.
pub(crate) fn resident_mib(node: &NodePlan) -> u64 {
    let domain = &node.domain;
    let size = domain.memory_mib;
    let guest = if node.has_kubelet() { size } else { CONTROLLER_AT_REST_MIB.clamp(size / 2, size) };
    u64::from(guest) + QEMU_OVERHEAD_MIB + domain.translations_mib.map_or(0, u64::from)
}

/// Host memory that the VMs of a cluster have used, in MiB.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Measured(BTreeMap<NodeName, u64>);

impl Measured {
    /// The memory that the VMs used when the snapshot was saved. They need it again to continue from there.
    pub fn of(snapshot: &SnapshotRecord) -> Measured {
        Measured(snapshot.resident_mib.clone())
    }

    /// The memory that `stop` has measured, for VMs that boot again. VMs that are new, or have crashed, have no measurement.
    pub fn at_stop(history: &History) -> Measured {
        let mut measured = BTreeMap::new();
        for record in &history.records {
            let Entry::Step { step: StepId::Node(step, node), phase: Phase::Begin, detail, .. } = &record.entry else { continue };
            match (step, detail["resident_mib"].as_u64()) {
                (NodeStep::Stop, Some(mib)) => measured.insert(node.clone(), mib),
                (NodeStep::Start | NodeStep::Remove, _) => measured.remove(node),
                _ => None,
            };
        }
        Measured(measured)
    }

    /// The measurements that apply to the next `up` of a cluster.
    ///
    /// # Errors
    /// `Kind::Failed` if the journal or the snapshot records cannot be read. Missing measurements are no error.
    pub fn of_cluster(dir: &ClusterDir) -> Result<Measured, OpError> {
        let history = dir.history()?;
        if golden_record::is_down(&history) {
            return Ok(golden_record::record(dir)?.as_ref().map(Measured::of).unwrap_or_default());
        }
        Ok(Measured::at_stop(&history))
    }

    fn need_mib(&self, node: &NodePlan) -> u64 {
        // libvirt reports 0 if it cannot measure a VM.
        self.0.get(&node.name).copied().filter(|mib| *mib > 0).unwrap_or_else(|| resident_mib(node))
    }
}

/// Refuses to start VMs for which a host has too little free memory: the VM of `only`, or else all that are off.
pub(crate) fn refusal(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    owner: Option<&Owner>,
    measured: &Measured,
    only: Option<&NodePlan>,
) -> Option<Refusal> {
    if !facts.members.is_empty() {
        let refusals =
            hosts::on_each(plan, facts, seen, |plan, member, seen| refusal(plan, &member.libvirt, seen, owner, measured, only));
        return refusals.into_iter().next();
    }
    let wanted = plan.nodes.iter().filter(|node| only.is_none_or(|only| only.name == node.name));
    let new: Vec<&NodePlan> = wanted.filter(|node| !occupies_memory(node, seen, owner)).collect();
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

/// Whether the node's VM already has its memory. A paused VM does too.
fn occupies_memory(node: &NodePlan, seen: &ObservedHost, owner: Option<&Owner>) -> bool {
    seen.domains.iter().any(|domain| {
        let is_off = matches!(domain.state, DomainState::ShutOff | DomainState::Crashed);
        domain.name == node.domain.name && !is_off && owned(owner, domain.owner.as_ref())
    })
}
