//! `move-leader`: the etcd leader hands over to a follower.

use super::only;
use crate::etcd::{EtcdCluster, index, link};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use ktcw_model::spec::NodeName;

pub(super) struct MoveLeader;

impl FaultKind for MoveLeader {
    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only(target, "only the leader can hand over its leadership", &[FaultTarget::Leader])
    }

    fn min_members(&self) -> u8 {
        2
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let from = scene.nodes.first().cloned().unwrap_or(NodeName::controller(0));
        let to = scene.members.iter().find(|member| **member != from).cloned().unwrap_or(from.clone());
        Script::new(vec![Act::MoveLeader { from: from.clone(), to }], vec![Claim::LeaderMoved { from }], Vec::new())
    }
}

/// Asks the leader `from` to hand its role over to the follower `to`.
pub(crate) async fn move_leader(etcd_cluster: &EtcdCluster, from: &NodeName, to: &NodeName) -> Result<(), FaultError> {
    let leader = link(etcd_cluster, index(etcd_cluster, from)?)?;
    let follower = link(etcd_cluster, index(etcd_cluster, to)?)?;
    let follower_id = follower.status(etcd_cluster.ask_timeout()).await.map_err(FaultError::unhealthy)?.id;
    let request = leader.ask(etcd_cluster.ask_timeout(), |mut client| async move { client.move_leader(follower_id.0).await });
    request.await.map(drop).map_err(FaultError::unhealthy)
}
