//! `freeze`: a VM is suspended, including its clock.

use super::only_nodes;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::TargetVms;
use ktcw_model::spec::NodeName;

pub(super) struct Freeze;

impl FaultKind for Freeze {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only_nodes(target)
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::Impatient)
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_node(|node| Act::Suspend { node }),
            [scene.each_node(|node| Claim::Suspended { node }), scene.silent_members()].concat(),
            [scene.each_node(|node| Act::Resume { node }), scene.each_node(|node| Act::SetClock { node })].concat(),
        )
    }
}

pub(crate) async fn suspend(vms: &TargetVms, node: &NodeName) -> Result<(), FaultError> {
    vms.with_domain(node, |host, domain, owner| host.suspend(domain, owner)).await
}

/// Lets a suspended VM run again, and corrects its clock, which has stood still.
pub(crate) async fn resume(vms: &TargetVms, node: &NodeName) -> Result<(), FaultError> {
    vms.with_domain(node, |host, domain, owner| host.resume(domain, owner)).await?;
    super::skew_clock::set_clock(vms, node, 0).await
}
