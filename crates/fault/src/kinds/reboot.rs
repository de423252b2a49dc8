//! `reboot`: a worker shuts down in order, without a drain, and starts again after the hold. Its kubelet delays the shutdown while it
//! ends the pods gracefully, and reports them as ended. Their controllers must then replace them.

use super::only_nodes;
use crate::kinds::{FaultKind, Removal, Scene};
use crate::model::act::Act;
use crate::model::act::allowance::POD_TERMINATION;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Fault;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::{Chosen, FaultTarget};
use crate::model::view::ClusterView;
use crate::vms::TargetVms;
use ktcw_adapters::kube::objects::grace_period;
use ktcw_model::host::DomainState;
use ktcw_model::spec::{NodeName, Role};
use ktcw_model::wait::retry;

pub(super) const PRESET: Preset = ("reboot", Fault::Reboot {});

/// While this file exists, the search for leftovers waits for the node to go off. Otherwise the repair of a killed drill would find
/// the VM running, and it would stay off afterwards.
pub(crate) const SHUTDOWN_MARKER: &str = "/run/ktcw-drill-shutdown";

pub(super) struct Reboot;

impl FaultKind for Reboot {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        let is_controller = matches!(target, FaultTarget::Node(node) if node.role() == Role::Controller);
        if is_controller || target.is_members() || *target == FaultTarget::Everything {
            return Err(FaultError::user("target: reboot is for workers; for controllers, use power-off or rolling-restart"));
        }
        only_nodes(target)
    }

    fn applies(&self, chosen: &Chosen, _: &ClusterView) -> Result<(), FaultError> {
        let controller = chosen.nodes.iter().find(|node| node.role() == Role::Controller);
        controller.map_or(Ok(()), |node| Err(FaultError::not_applicable(format!("{node} is not a worker"))))
    }

    fn removal(&self) -> Option<Removal> {
        Some(Removal::All)
    }

    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Eviction,
            tolerates: &[],
            position: Position::Anywhere,
            weight: 1,
            holds_s: &[1],
            min_hold_s: 0,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_node(|node| Act::ShutDown { node }),
            scene.each_node(|node| Claim::PoweredOff { node }),
            scene.each_node(|node| Act::PowerOn { node }),
        )
    }
}

/// Shuts a worker down in order, and returns when its VM is off. Refuses if its kubelet would not delay the shutdown to end the pods.
pub(crate) async fn shut_down(vms: &TargetVms, node: &NodeName) -> Result<(), FaultError> {
    let pods = vms.api()?.pods_on(node).await.map_err(FaultError::ours)?;
    if !vms.output(node, "systemd-inhibit --list --no-pager\n".to_owned()).await?.contains("kubelet") {
        return Err(FaultError::not_applicable(format!(
            "the kubelet of {node} does not run, or its graceful shutdown is turned off"
        )));
    }
    vms.change(node, format!("systemctl poweroff\n: >{SHUTDOWN_MARKER}\n")).await?;
    // Critical pods end after all others.
    let deadline = pods.iter().map(grace_period).max().unwrap_or_default() + POD_TERMINATION * 2;
    let off = retry(format!("{node} to power off"), deadline, || async {
        let proof = vms.prove_state(node, DomainState::ShutOff).await?;
        if proof.held { Ok(()) } else { Err(FaultError::ours(proof.evidence)) }
    });
    off.await.map_err(FaultError::ours)?;
    vms.guest.forget(node).await;
    Ok(())
}
