//! `rolling-restart`: etcd members restart one after the other, each after the one before is healthy.

use super::{NEEDS_MEMBERS, only_members};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::model::time_bounds::Timing;
use ktcw_model::spec::NodeName;

pub(super) struct RollingRestart;

impl FaultKind for RollingRestart {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_members(target, NEEDS_MEMBERS)
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let inject = scene.nodes.iter().flat_map(|node| restart(node, scene.timing)).collect();
        let repair = scene.each_node(|node| Act::Start { node, process: Process::Etcd });
        Script::new(inject, vec![Claim::Restarted { nodes: scene.nodes.to_vec() }], repair).in_sequence()
    }
}

/// The acts that restart one member, wait until the cluster is healthy, and then rest for an election timeout.
fn restart(node: &NodeName, timing: &Timing) -> [Act; 4] {
    let process = Process::Etcd;
    let rest = u32::try_from(timing.election_ms).unwrap_or(u32::MAX);
    [
        Act::Down { node: node.clone(), process, graceful: true },
        Act::Start { node: node.clone(), process },
        Act::AwaitHealthy,
        Act::Rest { ms: rest },
    ]
}
