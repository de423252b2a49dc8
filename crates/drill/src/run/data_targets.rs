//! Finds the pods that the targets `each-data-node` and `pod-taking-writes` mean. No label selector can name them.

use crate::file::drill::Drill;
use crate::history::writer::{UnknownWritePod, WritePod};
use crate::run::phases::Phases;
use crate::workload::world::Application;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::view::PodView;
use ktcw_model::cluster_time::sleep;
use std::time::Duration;

/// How long a fault waits for writes that show where they go, as after a failover.
const WRITE_POD_TIMEOUT: Duration = Duration::from_secs(10);
const WRITE_POD_POLL: Duration = Duration::from_millis(250);

/// Lets only the pods behind the client's URL match. Without a URL, all pods of the application do.
pub(super) fn match_pods_behind_url(application: &dyn Application, drill: &Drill, pods: &mut [PodView]) {
    let endpoints = application.url_endpoints();
    for view in pods {
        view.is_match = drill.client_url().is_none() || endpoints.contains(&drill.name_of(&view.pod));
    }
}

impl Phases<'_> {
    /// The pod that takes the client's writes now. `None`: the drill has no client.
    pub(super) async fn write_pod(&self) -> Option<WritePod> {
        Some(self.application.as_ref().filter(|_| self.drill.client.is_some())?.write_pod().await)
    }

    /// Like `write_pod`, but waits a little if the next writes may tell more.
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

    /// Lets only the pods match that `target` means. Returns the pod that takes the writes, if that is the target.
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
                pods.iter_mut().for_each(|view| view.is_match = self.drill.name_of(&view.pod) == name);
                Ok(Some(name))
            }
            _ => Ok(None),
        }
    }
}
