//! The power state of a cluster's VMs, for each VM and summarized: running, paused, off, or a mixture.

use ktcw_model::host::{DomainState, ObservedHost};
use ktcw_model::plan::Plan;
use ktcw_model::spec::NodeName;
use serde::{Serialize, Serializer};
use std::collections::BTreeMap;
use std::fmt;

/// The state of every planned VM, in the plan's order. It is `None` for a VM that is not defined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Power(pub Vec<(NodeName, Option<DomainState>)>);

/// The state of all VMs together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterPower {
    /// Every VM runs. This says nothing about the cluster's health.
    Running,
    /// Every VM is suspended. VMs that QEMU has paused after a disk error count as `Mixed`.
    Paused,
    /// Every VM is defined, but shut off.
    Off,
    /// No VM is defined.
    Absent,
    /// Different states: `2 running, 1 paused`.
    Mixed(String),
}

impl Power {
    /// Picks the plan's VMs from everything that libvirt has reported.
    pub fn of(plan: &Plan, seen: &ObservedHost) -> Power {
        Power(plan.nodes.iter().map(|node| (node.name.clone(), seen.state_of(&node.domain))).collect())
    }

    /// The state of the node's VM. `None` if the VM is not defined, or the node is not in the plan.
    pub fn get(&self, node: &NodeName) -> Option<DomainState> {
        self.0.iter().find(|(name, _)| name == node).and_then(|(_, state)| *state)
    }

    /// Whether any VM is running.
    pub fn runs(&self) -> bool {
        self.0.iter().any(|(_, state)| *state == Some(DomainState::Running))
    }

    /// Whether any VM is on an unreachable host.
    pub fn has_unknown(&self) -> bool {
        self.0.iter().any(|(_, state)| *state == Some(DomainState::Unknown))
    }

    /// The states by node, without undefined domains.
    pub fn states(&self) -> BTreeMap<NodeName, DomainState> {
        self.0.iter().filter_map(|(node, state)| Some((node.clone(), (*state)?))).collect()
    }

    /// Whether the node's VM is known to run. False if it is paused, or its host is unreachable.
    pub fn is_running(&self, node: &NodeName) -> bool {
        self.get(node) == Some(DomainState::Running)
    }

    /// Nodes whose VMs are not running, each with the state as text.
    pub fn not_running(&self) -> impl Iterator<Item = (&NodeName, &'static str)> {
        self.0.iter().filter(|(_, state)| *state != Some(DomainState::Running)).map(|(node, state)| (node, word(*state)))
    }

    /// The state that all VMs share. `Mixed` if they differ, or share a state without its own variant, such as `3 crashed`.
    pub fn summary(&self) -> ClusterPower {
        // The states are counted in the order of their first appearance.
        let mut counts: Vec<(Option<DomainState>, usize)> = Vec::new();
        for (_, state) in &self.0 {
            match counts.iter_mut().find(|(known, _)| known == state) {
                Some((_, count)) => *count += 1,
                None => counts.push((*state, 1)),
            }
        }
        match counts.as_slice() {
            [] | [(None, _)] => ClusterPower::Absent,
            [(Some(DomainState::Running), _)] => ClusterPower::Running,
            [(Some(DomainState::Paused), _)] => ClusterPower::Paused,
            [(Some(DomainState::ShutOff), _)] => ClusterPower::Off,
            several => {
                let parts: Vec<String> = several.iter().map(|(state, count)| format!("{count} {}", word(*state))).collect();
                ClusterPower::Mixed(parts.join(", "))
            }
        }
    }
}

/// Whether a VM is suspended, on request or after a disk error.
pub(crate) fn is_paused(state: Option<DomainState>) -> bool {
    matches!(state, Some(DomainState::Paused | DomainState::PausedIoError))
}

/// Whether a VM has no process: it is shut off, has crashed, or is not defined.
pub(crate) fn is_off(state: Option<DomainState>) -> bool {
    matches!(state, None | Some(DomainState::ShutOff | DomainState::Crashed))
}

/// The state of a VM as text.
pub fn word(state: Option<DomainState>) -> &'static str {
    match state {
        Some(DomainState::Running) => "running",
        Some(DomainState::Paused) => "paused",
        Some(DomainState::PausedIoError) => "paused (the host could not write its disk)",
        Some(DomainState::ShuttingDown) => "shutting down",
        Some(DomainState::ShutOff) => "off",
        Some(DomainState::Crashed) => "crashed",
        Some(DomainState::Unknown) => "unknown",
        None => "not there",
    }
}

impl fmt::Display for ClusterPower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterPower::Running => "running",
            ClusterPower::Paused => "paused",
            ClusterPower::Off => "off",
            ClusterPower::Absent => "not there",
            ClusterPower::Mixed(words) => words,
        })
    }
}

impl Serialize for ClusterPower {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl ClusterPower {
    /// The command that makes the cluster run again. `None` if it is running.
    pub fn command_to_run(&self) -> Option<&'static str> {
        match self {
            ClusterPower::Running => None,
            ClusterPower::Paused => Some("resume"),
            ClusterPower::Off | ClusterPower::Mixed(_) => Some("start"),
            ClusterPower::Absent => Some("up"),
        }
    }
}
