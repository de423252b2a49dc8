//! A fault on its targets, as data: the acts that prepare, inject and undo it, and the effects that must be observed.
//! The journal stores the acts that undo it, so that another process can repair the cluster if ktcw-vm dies.

use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::time_bounds::Timing;
use ktcw_model::spec::NodeName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// All acts of a drill, and how to confirm its fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Script {
    /// Prepares the cluster for the fault, before the baseline.
    pub prepare: Vec<Act>,
    /// Causes the fault, after the baseline.
    pub inject: Vec<Act>,
    /// Must be true after the injection and still before the repair.
    pub claims: Vec<Claim>,
    /// Undoes the fault, even if its injection was interrupted.
    pub repair: Vec<Act>,
    /// Undoes `prepare`, after the checks.
    pub tidy: Vec<Act>,
    /// Each act of `inject` must wait for the one before. Otherwise they all begin at once.
    pub is_sequence: bool,
}

impl Script {
    pub(crate) fn new(inject: Vec<Act>, claims: Vec<Claim>, repair: Vec<Act>) -> Script {
        Script { inject, claims, repair, ..Script::default() }
    }

    /// Makes each act of the injection wait for the one before.
    pub(crate) fn in_sequence(self) -> Script {
        Script { is_sequence: true, ..self }
    }

    /// The nodes that any of the acts affects.
    pub fn touches(&self) -> BTreeSet<NodeName> {
        let acts = self.prepare.iter().chain(&self.inject).chain(&self.repair).chain(&self.tidy);
        acts.flat_map(Act::nodes).cloned().collect()
    }

    /// The maximum duration of the injection.
    pub fn allowance(&self, timing: &Timing) -> Duration {
        self.inject.iter().map(|act| act.allowance(timing)).sum()
    }

    /// Whether timers on the nodes cannot undo everything.
    #[cfg(test)]
    pub(crate) fn needs_the_host(&self) -> bool {
        self.repair.iter().chain(&self.tidy).any(Act::needs_the_host)
    }
}
