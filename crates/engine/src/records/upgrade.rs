//! What the journal knows about upgrades.

use crate::records::snapshot::Name;
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{ClusterStep, NodeStep, StepId};
use ktcw_model::version::Releases;
use ktcw_state::journal::{Entry, History, Journal, JournalError, Phase};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What the journal stores at the start of an upgrade, so that a later run can finish or undo it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The versions before the upgrade. A rollback does not swap `from` and `to`.
    pub from: Releases,
    /// The versions that the upgrade installs, or that a rollback removes.
    pub to: Releases,
    /// The nodes return to `from` and keep their data.
    pub rollback: bool,
    /// Workers that the user had cordoned. They stay cordoned.
    pub cordoned: BTreeSet<NodeName>,
}

impl Upgrade {
    /// All upgrades that have begun, finished or not.
    pub fn newest_first(history: &History) -> impl Iterator<Item = Upgrade> {
        history.records.iter().rev().filter_map(|record| match &record.entry {
            Entry::Step { step, phase: Phase::Begin, detail, .. } if *step == ClusterStep::Upgrade => {
                Upgrade::deserialize(detail).ok()
            }
            _ => None,
        })
    }

    /// The newest upgrade, unless the journal shows it as finished.
    pub fn unfinished(history: &History) -> Option<Upgrade> {
        Upgrade::newest_first(history).next().filter(|_| history.is_unfinished(&ClusterStep::Upgrade.into()))
    }

    /// Records the start in the journal. Until the step is done, commands such as `up` are refused.
    ///
    /// # Errors
    /// The journal cannot be written. The caller must then not change any node.
    pub fn begin(&self, journal: &Journal) -> Result<(), JournalError> {
        journal.begin_with(ClusterStep::Upgrade, None, serde_json::json!(self))
    }

    /// The versions that the nodes should reach: `to`, or `from` in a rollback.
    pub fn target(&self) -> Releases {
        if self.rollback { self.from } else { self.to }
    }

    /// The versions that the nodes leave.
    pub fn source(&self) -> Releases {
        if self.rollback { self.to } else { self.from }
    }

    /// Whether another node accepts the pods of `node`. If not, they keep running while its kubelet restarts.
    pub fn drains(&self, plan: &Plan, node: &NodeName) -> bool {
        plan.kubelets().any(|other| plan.spec.can_take_over(&other.name, node) && !self.cordoned.contains(&other.name))
    }

    /// Name of the snapshot that is taken first: `upgrade-from-KUBERNETES-ETCD`, with the two old versions.
    ///
    /// # Errors
    /// The message of [`Name::parse`] if the versions make the name longer than 40 characters.
    pub fn snapshot(&self) -> Result<Name, String> {
        Name::parse(&format!("upgrade-from-{}-{}", self.from.kubernetes, self.from.etcd))
    }
}

/// Ends an unfinished upgrade, because a snapshot replaces what it has done.
pub(crate) fn abandon(journal: &Journal, history: &History) -> Result<(), JournalError> {
    for record in history.pending() {
        if let Entry::Step { step, node, .. } = &record.entry
            && matches!(
                step,
                StepId::Cluster(ClusterStep::Upgrade) | StepId::Node(NodeStep::UpgradeEtcd | NodeStep::UpgradeKubernetes, _)
            )
        {
            journal.done(step, node.as_ref())?;
        }
    }
    Ok(())
}
