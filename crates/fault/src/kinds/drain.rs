//! `drain`: a node is cordoned, and its pods are evicted.

use super::only_nodes;
use crate::kinds::{Kind, Scene};
use crate::model::act::{Act, POD_TERMINATION};
use crate::model::claim::Claim;
use crate::model::fault::Fault;
use crate::model::injector::Proof;
use crate::model::profile::{Effect, Position, Preset, Profile};
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::vms::Vms;
use ktcw_clients::kube::objects::full_name;
use ktcw_clients::kube::{self, Api, ApiError, Pods};
use ktcw_model::spec::NodeName;
use ktcw_model::wait::retry;

pub(super) const PRESET: Preset = ("drain", Fault::Drain {});

pub(super) struct Drain;

impl Kind for Drain {
    fn accepts(&self, target: &FaultTarget) -> Result<(), String> {
        only_nodes(target)
    }

    fn needs_kubelet(&self) -> bool {
        true
    }

    /// It may wait for a disruption budget that another fault has used up.
    fn profile(&self) -> Option<Profile> {
        Some(Profile {
            effect: Effect::Eviction,
            tolerates: &[],
            position: Position::Alone,
            weight: 1,
            holds_s: &[1],
            min_hold_s: 0,
            needs_restore: true,
            cuts_power: false,
        })
    }

    fn script(&self, scene: &Scene) -> Script {
        Script::new(
            scene.each_node(|node| Act::Drain { node }),
            scene.each_node(|node| Claim::Drained { node }),
            scene.each_node(|node| Act::Uncordon { node }),
        )
    }
}

/// Why draining this node would destroy the user's work, if it would. `has_snapshot`: a snapshot can bring deleted pods back.
pub async fn obstacle(api: &Api, node: &NodeName, has_snapshot: bool) -> Result<Option<String>, ApiError> {
    // The repair would undo the user's own cordon.
    if api.node(node).await?.spec.is_some_and(|spec| spec.unschedulable == Some(true)) {
        return Ok(Some(format!("{node} is already cordoned")));
    }
    let evicted = api.evictable_pods(node).await?;
    Ok(evicted.iter().find(|pod| !has_snapshot && pod.metadata.owner_references.is_none()).map(|pod| {
        format!(
            "a drain would delete pod {} for good: it has no controller, and no setup can install it again",
            full_name(&pod.metadata)
        )
    }))
}

pub(crate) async fn prove(vms: &Vms, node: &NodeName) -> Result<Proof, String> {
    let left = vms.api()?.pods_older_than_cordon(node).await.map_err(|error| error.to_string())?.len();
    Ok(Proof { held: left == 0, evidence: format!("{left} of its pods are left, apart from DaemonSets") })
}

impl Vms {
    pub(crate) async fn cordon(&self, node: &NodeName, cordoned: bool) -> Result<(), String> {
        let api = self.api()?;
        retry("the API", self.deadline(), || api.cordon(node, cordoned)).await.map_err(|error| error.to_string())
    }

    pub(crate) async fn drain(&self, node: &NodeName) -> Result<(), String> {
        self.cordon(node, true).await?;
        let (api, drain) = (self.api()?, kube::Drain::new(node, Pods::All));
        drain.finish(POD_TERMINATION, |_| (), || api.evict(&drain)).await.map_err(|error| error.to_string())
    }
}
