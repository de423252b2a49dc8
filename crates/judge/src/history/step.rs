//! The record of one step of a schedule, which is a fault or a command: its targets, its times and its proofs.

use crate::history::marks::period;
use crate::history::write_pod::WritePod;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::claim::Claim;
use ktcw_fault::model::clock::{At, Gap};
use ktcw_fault::model::disk::{PodVolume, Stall};
use ktcw_fault::model::error::{Cause, FaultError};
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::injector::Proof;
use ktcw_fault::model::sample::DiskSample;
use ktcw_fault::model::script::Script;
use ktcw_fault::model::target::{Chosen, TargetPod};
use ktcw_fault::model::view::ClusterView;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A fault or a command of the schedule. Its times are `None` until it gets that far.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct StepRecord {
    pub title: String,
    /// `None`: it is a command.
    pub fault: Option<Fault>,
    /// The targets of the fault. Empty for a command.
    pub chosen: Chosen,
    /// The pod that took the client's writes just before the fault. `None`: there is no client, or it is a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_pod: Option<WritePod>,
    pub script: Script,
    pub proofs: Vec<ClaimCheck>,
    /// When the injection, or the command, started.
    pub inject: Option<At>,
    /// When the injection was complete.
    pub injected: Option<At>,
    pub proven: Option<At>,
    pub repair: Option<At>,
    pub repaired: Option<At>,
    /// When a later fault stopped one of its nodes.
    pub interrupted: Option<At>,
    /// The stall before a power cut or a crash. It ends at `inject`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stall: Option<StallRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash: Option<CrashRecord>,
    /// The acts of its repair that have cut a node's power, and when they were done.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub power_cycles: Vec<(At, Act)>,
    /// Why the step could not be done. No further fault begins then, but the application must still recover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FaultError>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct StallRecord {
    pub plan: Stall,
    pub began: Option<At>,
    /// The application's data on the targets that it did not reach, each like `emptyDir data of db-0`. It leaves out the
    /// volumes in which a sample has found no new data.
    pub missed: Vec<String>,
    /// One for each node on which a client's application had pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub samples: Vec<StallSample>,
}

/// What the application had not flushed on one node, late in a stall, and where it had written. It never affects the verdict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct StallSample {
    pub node: NodeName,
    /// The application's pods with a volume on the volume disk there.
    pub pods: Vec<TargetPod>,
    /// The volumes of its pods there to which only init containers can write, or none at all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmounted: Vec<PodVolume>,
    /// When the result arrived. `None`: not before the cut.
    pub at: Option<At>,
    pub seen: DiskSample,
}

/// What the fault `crash` or `lose-volume` has reached.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CrashRecord {
    /// The IDs of the containers that it has killed.
    pub containers: Vec<String>,
    /// After a crash, the application's data on the targets that is not on the volume disk, each like `emptyDir data of db-0`.
    /// It leaves out the volumes in which a sample has found no new data.
    pub missed: Vec<String>,
}

impl StepRecord {
    /// Stores the sample of a node, which has arrived `at` this time. A volume that has got no data no longer counts as missed.
    pub fn add_sample(&mut self, node: &NodeName, at: At, seen: DiskSample) {
        let Some(stall) = &mut self.stall else { return };
        let Some(sample) = stall.samples.iter_mut().find(|sample| sample.node == *node) else { return };
        let without_data: Vec<String> =
            seen.volumes_without_data().iter().chain(&sample.unmounted).map(ToString::to_string).collect();
        sample.at = Some(at);
        sample.seen = seen;
        stall.missed.retain(|volume| !without_data.contains(volume));
        if let Some(crash) = &mut self.crash {
            crash.missed.retain(|volume| !without_data.contains(volume));
        }
    }

    /// Whether the step is a power cut or a crash, which loses the data that was not flushed.
    pub fn is_cut(&self) -> bool {
        self.fault.as_ref().is_some_and(Fault::is_cut)
    }

    /// The period from the start of the stall to the power cut.
    /// Returns `None` if no disk has stalled, or the step did not get to its cut.
    pub fn stalled(&self) -> Option<Gap> {
        let stall = self.stall.as_ref().filter(|stall| !stall.plan.disks.is_empty())?;
        Some(Gap { from: stall.began?, to: self.inject? })
    }

    /// Whether its injection, or its command, has started. A stall alone does not count.
    pub fn has_begun(&self) -> bool {
        self.inject.is_some()
    }

    /// The time that the injection took. It is empty if the step has not begun.
    pub fn injection(&self) -> Gap {
        period(self.inject, self.injected)
    }

    /// The period from the start of the injection to the end of the repair. Returns `None` until the step is repaired.
    pub(crate) fn span(&self) -> Option<Gap> {
        Some(Gap { from: self.inject?, to: self.repaired? })
    }

    /// When the application could first notice the step. Returns `None` if it has not begun.
    pub fn began(&self) -> Option<At> {
        self.stalled().map(|stall| stall.from).or(self.inject)
    }

    /// Whether a correct program may exit, or refuse all work, until this step is repaired.
    pub(crate) fn may_stop_programs(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.kind().may_stop_programs())
    }

    /// When the fault was certainly in effect.
    pub fn active(&self) -> Gap {
        period(self.injected, self.active_until())
    }

    /// When the repair started, or when a later fault stopped one of its nodes.
    pub(super) fn active_until(&self) -> Option<At> {
        self.interrupted.or(self.repair)
    }

    /// The time from which the application can recover. A fault without a repair, such as a kill, ends at once despite its hold.
    pub(crate) fn ended(&self) -> Option<At> {
        match self.fault {
            // Its injection lasts until the pod is gone, but clients lose the pod at once.
            Some(Fault::DeletePod { .. }) => self.inject,
            _ if self.script.repair.is_empty() => self.injected,
            _ => self.repaired,
        }
    }

    /// Why the fault cannot be tried on this cluster, if that is why it has failed.
    pub fn not_applicable(&self) -> Option<&str> {
        self.failure.as_ref().filter(|failure| failure.cause == Cause::NotApplicable).map(|failure| failure.message.as_str())
    }

    /// Whether the claim must be confirmed again before the repair. That is impossible once a later fault has stopped a node.
    pub fn needs_second_proof(&self, claim: &Claim) -> bool {
        claim.must_last() && self.interrupted.is_none()
    }

    /// The nodes that should not carry our connections during the step.
    pub fn disturbed_nodes(&self, cluster: &ClusterView) -> BTreeSet<NodeName> {
        // No worker reaches both sides of a partition, and one without the API has outdated Services.
        let is_partition = self.script.inject.iter().any(|act| matches!(act, Act::Partition(_)));
        let disturbing = self.script.inject.iter().filter(|act| act.disturbs_connections());
        let mut nodes: BTreeSet<NodeName> = disturbing.flat_map(Act::nodes).cloned().collect();
        if is_partition {
            nodes.extend(cluster.workers.iter().map(|worker| worker.node.clone()));
        }
        nodes
    }
}

/// The acts of the steps that have begun, and the power cuts of their repairs, each with its time.
pub fn injected_acts(steps: &[StepRecord]) -> Vec<(At, &Act)> {
    let mut acts = Vec::new();
    for step in steps.iter().filter(|step| step.not_applicable().is_none()) {
        if let Some(inject) = step.inject {
            acts.extend(step.script.inject.iter().map(|act| (inject, act)));
        }
    }
    acts.extend(steps.iter().flat_map(|step| &step.power_cycles).map(|(at, act)| (*at, act)));
    acts
}

/// The IDs of the containers that the crashes among these steps have killed.
pub fn crashed_containers(steps: &[StepRecord]) -> impl Iterator<Item = &String> {
    steps.iter().flat_map(|step| &step.crash).flat_map(|crash| &crash.containers)
}

/// One check of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[expect(missing_docs, reason = "doc comments would change the published schema")]
pub struct ClaimCheck {
    pub at: At,
    pub claim: Claim,
    /// `false`: just after the injection. `true`: just before the repair.
    pub before_repair: bool,
    pub proof: Proof,
}
