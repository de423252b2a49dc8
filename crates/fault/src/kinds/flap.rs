//! `flap`: the current etcd leader is killed and restarted, again and again.

use super::only;
use crate::etcd::{EtcdCluster, await_healthy, recovery_timeout, statuses, until, views};
use crate::kinds::{FaultKind, Scene};
use crate::model::act::Act;
use crate::model::claim::Claim;
use crate::model::error::FaultError;
use crate::model::fault::Process;
use crate::model::injector::Injector;
use crate::model::profile::Profile;
use crate::model::script::Script;
use crate::model::target::FaultTarget;
use crate::model::view::leader_among;
use ktcw_model::wait::Readiness;

pub(super) struct Flap {
    pub times: u8,
}

impl FaultKind for Flap {
    fn problems(&self) -> Vec<String> {
        Vec::from_iter((self.times == 0).then(|| "fault.times: 0 does nothing; accepted: 1 to 255".to_owned()))
    }

    fn accepts(&self, target: &FaultTarget) -> Result<(), FaultError> {
        only(target, "this fault always kills the current leader", &[FaultTarget::Leader])
    }

    /// With two members, losing one costs the quorum, so there is no election.
    fn min_members(&self) -> u8 {
        3
    }

    fn needs_etcd(&self) -> bool {
        true
    }

    fn profile(&self) -> Option<Profile> {
        None
    }

    fn script(&self, scene: &Scene) -> Script {
        let repair = scene.members.iter().cloned().map(|node| Act::Start { node, process: Process::Etcd }).collect();
        Script::new(vec![Act::Flap { times: self.times }], vec![Claim::Elections { times: self.times }], repair)
    }
}

/// Kills the current leader `times` times. A cluster that does not recover in between has a defect.
pub(crate) async fn flap(etcd_cluster: &EtcdCluster, injector: &dyn Injector, times: u8) -> Result<(), FaultError> {
    let defect = |why: FaultError| FaultError::defect(format!("{}: {why}", Act::Flap { times }));
    for kill in 1..=times {
        let members = views(etcd_cluster, &statuses(etcd_cluster).await);
        let Some((leader, view)) = leader_among(&members) else {
            return Err(defect(FaultError::unhealthy(format!("no leader before kill {kill}"))));
        };
        let node = view.node.clone();
        injector.perform(&Act::Down { node: node.clone(), process: Process::Etcd, graceful: false }).await?;
        await_other_leader(etcd_cluster, leader).await.map_err(defect)?;
        injector.perform(&Act::Start { node, process: Process::Etcd }).await?;
        await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await.map_err(defect)?;
    }
    Ok(())
}

/// Waits until a member other than the one with the index `old_leader` leads.
async fn await_other_leader(etcd_cluster: &EtcdCluster, old_leader: usize) -> Result<(), FaultError> {
    until("another etcd member to become the leader", recovery_timeout(etcd_cluster), || async {
        let members = views(etcd_cluster, &statuses(etcd_cluster).await);
        match leader_among(&members) {
            Some((leader, _)) if leader != old_leader => Readiness::Ready(()),
            _ => Readiness::NotYet("no leader".to_owned()),
        }
    })
    .await
}
