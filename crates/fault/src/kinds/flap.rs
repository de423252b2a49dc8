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
    for i in 0..times {
        let members = views(etcd_cluster, &statuses(etcd_cluster).await);
        let no_leader = || defect(FaultError::unhealthy(format!("no leader before kill {}", i + 1)));
        let (leader, view) = leader_among(&members).ok_or_else(no_leader)?;
        let node = view.node.clone();
        injector.perform(&Act::Down { node: node.clone(), process: Process::Etcd, graceful: false }).await?;
        let probe = || async {
            let members = views(etcd_cluster, &statuses(etcd_cluster).await);
            match leader_among(&members) {
                Some((next, _)) if next != leader => Readiness::Ready(()),
                _ => Readiness::NotYet("no leader".to_owned()),
            }
        };
        until("another etcd member to become the leader", recovery_timeout(etcd_cluster), probe).await.map_err(defect)?;
        injector.perform(&Act::Start { node, process: Process::Etcd }).await?;
        await_healthy(etcd_cluster, recovery_timeout(etcd_cluster)).await.map_err(defect)?;
    }
    Ok(())
}
