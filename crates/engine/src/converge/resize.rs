//! Gives the VMs of a running cluster other memory, CPUs or disks: one node at a time, so that etcd keeps its quorum and pods can move.

use super::run::Run;
use crate::apply::{self, Action, ApplyStep, World};
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::observe::health::etcd_state;
use crate::power::{self, Vms};
use crate::preflight::memory::resident_mib;
use crate::preflight::{Refusal, Subject, hosts};
use crate::records::unfinished;
use ktcw_adapters::kube::Pods;
use ktcw_adapters::libvirt::{HostFacts, blocking};
use ktcw_model::event::{Events, Stage};
use ktcw_model::host::{Done, HostError, ObservedHost};
use ktcw_model::plan::{DiskPlan, DomainPlan, NodePlan, Plan};
use ktcw_model::plural::counted;
use ktcw_model::spec::{NodeName, Role};
use ktcw_model::step::NodeStep;
use ktcw_state::ClusterDir;
use ktcw_state::journal::{Journal, JournalError};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Whether a VM can get the new definition without being recreated: only its size differs, and no disk shrinks.
pub(crate) fn is_resizable(old: &DomainPlan, new: &DomainPlan) -> bool {
    let resized = DomainPlan { memory_mib: new.memory_mib, cpus: new.cpus, disks: new.disks.clone(), ..old.clone() };
    let disks_fit =
        old.disks.len() == new.disks.len() && old.disks.iter().zip(&new.disks).all(|(old, new)| is_same_or_grown(old, new));
    resized == *new && disks_fit
}

fn is_same_or_grown(old: &DiskPlan, new: &DiskPlan) -> bool {
    match (old.kind.growable_size(), new.kind.growable_size()) {
        (Some(before), Some(after)) => before <= after && old.volume == new.volume,
        _ => old == new,
    }
}

/// The nodes whose VMs differ between the plans, each with its old and its new plan.
fn resized<'a>(old: &'a Plan, new: &'a Plan) -> impl Iterator<Item = (&'a NodePlan, &'a NodePlan)> {
    let pairs = new.nodes.iter().filter_map(|node| Some((old.node(&node.name)?, node)));
    pairs.filter(|(before, after)| before.domain != after.domain)
}

/// Records the nodes in the journal before the new plan is stored, so that an interrupted run can be continued. `earlier` has the
/// stored plan and those that add controllers first.
pub(super) fn journal_resized_nodes<'a>(
    journal: &Journal,
    earlier: impl Iterator<Item = &'a Arc<Plan>>,
    new: &Plan,
) -> Result<(), JournalError> {
    let names: BTreeSet<NodeName> =
        earlier.flat_map(|plan| resized(plan, new).map(|(_, node)| node.name.clone()).collect::<Vec<_>>()).collect();
    names.iter().try_for_each(|name| journal.begin(NodeStep::Resize.of(name), Some(name)))
}

/// Whether a VM already has its planned size: after an interruption, or because the user went back to the old one.
fn has_size(node: &NodePlan, plan: &Plan, seen: &ObservedHost) -> bool {
    let domain = seen.domains.iter().find(|domain| domain.name == node.domain.name);
    let has_memory_and_cpus = domain.is_some_and(|domain| {
        domain.memory_mib == u64::from(node.domain.memory_mib) && domain.cpus == u32::from(node.domain.cpus)
    });
    has_memory_and_cpus && !node.domain.disks.iter().any(|disk| must_grow(disk, plan, seen))
}

/// Whether the disk exists, and is smaller than planned.
fn must_grow(disk: &DiskPlan, plan: &Plan, seen: &ObservedHost) -> bool {
    let Some(bytes) = disk.kind.growable_size() else { return false };
    let mut volumes = seen.pools.iter().filter(|pool| pool.name == plan.storage.pool).flat_map(|pool| &pool.volumes);
    volumes.any(|volume| volume.name == disk.volume && volume.capacity < bytes)
}

/// Refuses the change if a host has too little memory for the larger VMs.
pub(crate) fn memory_refusal(old: &Plan, new: &Plan, facts: &HostFacts) -> Option<Refusal> {
    if !facts.members.is_empty() {
        let refusals =
            hosts::on_each(new, facts, &ObservedHost::default(), |new, member, _| memory_refusal(old, new, &member.libvirt));
        return refusals.into_iter().next();
    }
    let need: u64 = resized(old, new).map(|(before, after)| resident_mib(after).saturating_sub(resident_mib(before))).sum();
    (need > facts.free_memory_mib).then(|| Refusal {
        about: Subject::Memory,
        message: format!("the larger VMs need {need} MiB more, but the host has only {} MiB free", facts.free_memory_mib),
        hint: "free some memory, or choose a smaller size".to_owned(),
    })
}

impl Run {
    /// Resizes every node that the journal lists. Each works again before the next one stops.
    pub(super) async fn resize_nodes(
        &mut self,
        dir: &ClusterDir,
        plan: &Arc<Plan>,
        world: &Arc<World>,
        events: &Events,
    ) -> Result<(), OpError> {
        for name in unfinished::nodes_being_resized(&dir.history()?) {
            let host = self.host.clone();
            let seen = blocking(move || host.observe()).await?;
            if let Some(node) = plan.node(&name).filter(|node| !has_size(node, plan, &seen)) {
                events.note(format!(
                    "resizing {name} to {}, {} MiB of memory, a root disk of {} GiB and a volume disk of {} GiB",
                    counted(node.domain.cpus.into(), "CPU"),
                    node.domain.memory_mib,
                    plan.spec.vms.root_disk_gib,
                    plan.spec.vms.volume_disk_gib
                ));
                self.resize(dir, plan, node, world, events).await?;
            }
            if plan.node(&name).is_some_and(NodePlan::has_kubelet) {
                allow_pods(&name, world).await?;
            }
            self.journal.done(NodeStep::Resize.of(&name), Some(&name))?;
        }
        Ok(())
    }

    /// Drains a node, shuts its VM down, gives it the new size, and starts it again.
    async fn resize(
        &mut self,
        dir: &ClusterDir,
        plan: &Arc<Plan>,
        node: &NodePlan,
        world: &Arc<World>,
        events: &Events,
    ) -> Result<(), OpError> {
        let name = &node.name;
        if node.role == Role::Controller && plan.spec.etcd > 1 {
            check_quorum(plan, world, name).await?;
        }
        // Drain only if the pods have somewhere to go.
        if node.has_kubelet() && plan.kubelets().any(|other| plan.spec.can_take_over(&other.name, name)) {
            // Pods without a controller restart with the VM.
            let action = Action::Drain { awaited: true, force: false, pods: Pods::Managed };
            let drain = ApplyStep::for_node(NodeStep::Drain, name, Stage::Workers, action);
            if let Err(error) = self.run_steps(plan, vec![drain], world, events).await {
                allow_pods(name, world).await?;
                let hint = format!("to continue once its pods can move: ktcw-vm up -c {}", plan.cluster);
                let left = format!("{name} keeps its size, and runs new pods again.");
                return Err(OpError { left: Some(left), hint: Some(hint), ..error });
            }
        }
        let vms = Vms { plan: plan.clone(), host: self.host.clone(), owner: world.owner.clone() };
        let on_progress = |text: &str| events.note(text);
        power::stop(&vms, &*world.guest, (&self.journal, &dir.history()?), Some(name), &on_progress).await?;
        self.redefine_vm(plan, node.clone(), world).await?;
        let inventory = self.observe(plan, world).await?;
        self.run_steps(plan, apply::steps(plan, &inventory), world, events).await?;
        // The boot has installed the files for the new size.
        // With no files, this call only tells the user about edited files of which the boot has kept a copy.
        Ok(apply::replace_files(plan, &*world.guest, name, &[], &on_progress).await?)
    }

    /// Grows the disks of a VM that is off, and gives it its planned memory and CPUs.
    async fn redefine_vm(&self, plan: &Plan, node: NodePlan, world: &World) -> Result<Done, HostError> {
        let host = self.host.clone();
        let owner = world.owner.clone();
        let storage = plan.storage.clone();
        blocking(move || {
            for disk in &node.domain.disks {
                if let Some(bytes) = disk.kind.growable_size() {
                    host.grow_disk(&storage, &disk.volume, bytes, &owner)?;
                }
            }
            host.ensure_domain(&node.domain, &storage, &node.name, &owner)
        })
        .await
    }
}

/// Ends the drain of a worker.
pub(super) async fn allow_pods(worker: &NodeName, world: &World) -> Result<(), OpError> {
    Ok(world.api.uncordon(worker).await?)
}

/// Fails if etcd would lose its quorum while this member is off.
async fn check_quorum(plan: &Plan, world: &World, node: &NodeName) -> Result<(), OpError> {
    let state = etcd_state(plan, &world.keyring, &*world.guest).await;
    state.check_stop(node).map_err(|refusal| {
        OpError::failed(format!("cannot restart {node}: {}", state.explain(&refusal)))
            .reason(Reason::WouldLoseQuorum)
            .left(format!("{node} keeps its size."))
            .hint(format!("to see why: ktcw-vm verify -c {0}; then: ktcw-vm up -c {0}", plan.cluster))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::plan::{DiskKind, samples};

    #[test]
    fn only_the_size_of_a_vm_can_change_and_disks_only_grow() {
        let domain = samples::plan("lab", 1, 1, samples::kvm()).nodes[0].domain.clone();
        let with_root = |size| {
            let mut changed = domain.clone();
            changed.disks[0].kind = DiskKind::Root { size_gib: size };
            changed
        };
        assert!(is_resizable(&domain, &DomainPlan { memory_mib: 4096, cpus: 2, ..with_root(20) }));
        assert!(!is_resizable(&with_root(20), &domain), "a smaller disk");
        let mut more_volumes = domain.clone();
        more_volumes.disks[3].kind = DiskKind::Volumes { size_gib: 20 };
        assert!(is_resizable(&domain, &more_volumes) && !is_resizable(&more_volumes, &domain));
        assert!(!is_resizable(&domain, &DomainPlan { cmdline: "quiet".to_owned(), ..domain.clone() }));
    }

    #[test]
    fn larger_vms_need_free_memory() {
        let plan = samples::plan("lab", 1, 2, samples::kvm());
        let mut larger = plan.clone();
        larger.nodes.iter_mut().filter(|node| node.role == Role::Worker).for_each(|node| node.domain.memory_mib += 1000);
        let facts = |free_memory_mib| {
            let host = ktcw_adapters::libvirt::fake::FakeHost::new();
            HostFacts { free_memory_mib, ..ktcw_adapters::libvirt::Host::facts(&host).expect("facts") }
        };
        assert_eq!(memory_refusal(&plan, &larger, &facts(2000)), None);
        let refusal = memory_refusal(&plan, &larger, &facts(1999)).expect("too little");
        assert_eq!(refusal.about, Subject::Memory);
        insta::assert_snapshot!(refusal.to_string());
    }
}
