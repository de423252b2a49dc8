//! Finds the pods that the targets `each-data-node` and `pod-taking-writes` mean. No label selector can name them.

use crate::run::state::RunState;
use ktcw_application::interface::Application;
use ktcw_fault::choose::data_turns;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault::Fault;
use ktcw_fault::model::target::{FaultTarget, TargetPod};
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::write_pod::{UnknownWritePod, WritePod};
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// How long a fault waits for writes that show where they go, as after a failover.
const WRITE_POD_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_POD_POLL: Duration = Duration::from_millis(250);

/// Marks only the pods behind the client's URL as matching. Without a URL, all pods of the application match.
pub(super) fn match_pods_behind_url(application: &dyn Application, drill: &Drill, pods: &mut [PodView]) {
    let endpoints = application.url_endpoints();
    for view in pods {
        view.is_match = drill.client_url().is_none() || endpoints.contains(&drill.name_of(&view.pod));
    }
}

/// The seed that chooses among the pods of `now` what `seed` would have chosen `before` the first fault.
/// Without this, a pod that is replaced or moves would shift the turns, and another one would never be hit.
pub(super) fn same_turn(fault: &Fault, before: &[PodView], now: &[PodView], seed: u64) -> u64 {
    let planned = data_turns(fault, before);
    let Some(turn) = seed.checked_rem(planned.len() as u64) else { return seed };
    let wanted = &planned[turn as usize][0];
    let is_wanted = |pod: &TargetPod| if fault.hits_nodes() { pod.node == wanted.node } else { pod.uid == wanted.uid };
    data_turns(fault, now).iter().position(|pods| pods.iter().any(is_wanted)).map_or(seed, |turn| turn as u64)
}

impl RunState<'_> {
    /// Returns the pod that takes the client's writes now, or `None` if the drill has no client.
    pub(super) async fn write_pod(&self) -> Option<WritePod> {
        match (&self.application, &self.drill.client) {
            (Some(load), Some(_)) => Some(load.write_pod().await),
            _ => None,
        }
    }

    /// Returns the same as `write_pod`, but waits a little if the next writes may tell more.
    pub(super) async fn await_write_pod(&self) -> Option<WritePod> {
        let end = self.clock.now().plus(WRITE_POD_TIMEOUT);
        loop {
            let found = self.write_pod().await?;
            if !found.as_ref().is_err_and(UnknownWritePod::is_temporary) || self.clock.now() >= end {
                return Some(found);
            }
            sleep(WRITE_POD_POLL).await;
        }
    }

    /// Marks only the pods that `target` means as matching. Returns the pod that takes the writes, if that is the target.
    pub(super) async fn match_data_target(
        &self,
        target: &FaultTarget,
        pods: &mut [PodView],
    ) -> Result<Option<String>, FaultError> {
        match (target, &self.options.application) {
            (FaultTarget::EachDataNode, Some(application)) => {
                match_pods_behind_url(application.as_ref(), self.drill, pods);
                Ok(None)
            }
            (FaultTarget::PodTakingWrites, _) => {
                let name = self.await_write_pod().await.unwrap_or(Err(UnknownWritePod::NoWrites)).map_err(|why| {
                    FaultError::user(format!(
                        "the pod that takes the writes is unknown: {why}; use the target each-data-node, or name a pod"
                    ))
                })?;
                for view in pods {
                    view.is_match = self.drill.name_of(&view.pod) == name;
                }
                Ok(Some(name))
            }
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_model::spec::NodeName;

    fn web(name: &str) -> PodView {
        let node = NodeName::worker(0);
        let pod = TargetPod { namespace: "default".into(), name: name.into(), uid: name.into(), node, containers: Vec::new() };
        PodView {
            pod,
            owner: Some("Deployment/web".into()),
            is_match: true,
            replica: None,
            volumes: Vec::new(),
            container_ids: Default::default(),
            is_static: false,
            containers: Vec::new(),
        }
    }

    #[test]
    fn a_pod_keeps_its_turn_when_another_returns_with_a_new_name() {
        let fault = Fault::DeletePod { force: false };
        let before = ["web-a", "web-b", "web-c"].map(web);
        let now = ["web-b", "web-c", "web-x"].map(web);
        assert_eq!([1, 2].map(|seed| same_turn(&fault, &before, &now, seed)), [0, 1]);
    }
}
