//! The shop's team, which deploys `web` again and again, and so notices a broken control plane.

use super::series::Stopwatch;
use super::{NAMESPACE, reference};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use ktcw_adapters::kube::Api;
use ktcw_judge::history::attempts::Attempt;
use ktcw_judge::history::failure::Failure;
use ktcw_model::cluster_time::sleep;
use ktcw_model::wait::until;
use serde_json::json;
use std::convert::Infallible;
use std::time::Duration;

/// The faults of a lab take effect first.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(90);
/// A deploy that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What tells one version of `web` from another. Each has a ReplicaSet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Release {
    made: Timestamp,
    build: u8,
}

impl Release {
    fn at(made: Timestamp) -> Release {
        Release { made, build: 0 }
    }

    /// Kubernetes deletes old ReplicaSets only after a rollout has finished. So retries take turns with two builds, and none pile up.
    fn retried(self) -> Release {
        Release { build: 1 - self.build, ..self }
    }
}

/// Deploys until it is dropped, and passes each result to `record`.
pub(crate) async fn deploy_forever(api: &Api, clock: Stopwatch, mut record: impl FnMut(Attempt)) -> Infallible {
    sleep(FIRST_PAUSE).await;
    let mut release = Release::at(Timestamp::now());
    loop {
        let sent = clock.now();
        // The last rollout may have finished after its timeout. A retry could then return to the running version, and prove nothing.
        release = if ensure_rolled_out(api).await.is_ok() { Release::at(Timestamp::now()) } else { release.retried() };
        let failure = deploy(api, release).await.err();
        record(Attempt { sent, ended: clock.now(), failure });
        sleep(PAUSE).await;
    }
}

/// The failures quote no error of the API, which could name the cause.
async fn deploy(api: &Api, release: Release) -> Result<(), Failure> {
    let annotations = json!({ "shop/released": release.made.to_string(), "shop/build": release.build.to_string() });
    let patch = json!({ "spec": { "template": { "metadata": { "annotations": annotations } } } });
    let web = reference("apps/v1", "Deployment", "web");
    api.merge_patch(&web, &patch).await.map_err(|_| Failure::application("the API did not accept it"))?;
    let rollout = until("the rollout", TIMEOUT, Duration::from_secs(1), |_| (), || ensure_rolled_out(api));
    rollout.await.map_err(|_| Failure::application("it did not finish"))
}

/// Fails unless all pods of `web` are of its newest version, and available.
pub(super) async fn ensure_rolled_out(api: &Api) -> Result<(), String> {
    let all = api.list_in::<Deployment>(NAMESPACE).await.map_err(|error| error.to_string())?;
    let is_done = all.iter().any(|web| web.metadata.name.as_deref() == Some("web") && is_rolled_out(web));
    if is_done { Ok(()) } else { Err("a pod of web is not ready".to_owned()) }
}

fn is_rolled_out(deployment: &Deployment) -> bool {
    let (Some(spec), Some(status)) = (&deployment.spec, &deployment.status) else { return false };
    let counts = [status.replicas, status.updated_replicas, status.available_replicas];
    status.observed_generation == deployment.metadata.generation && counts.iter().all(|count| *count == spec.replicas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_retry_is_a_new_rollout_but_needs_no_third_replica_set() {
        let first = Release::at(Timestamp::UNIX_EPOCH);
        assert!(first.retried() != first && first.retried().retried() == first);
    }

    #[test]
    fn a_rollout_is_done_only_when_the_controller_has_replaced_every_pod() {
        let is_done = |observed: i64, all: i32, updated: i32| {
            let status =
                json!({ "observedGeneration": observed, "replicas": all, "updatedReplicas": updated, "availableReplicas": 2 });
            let spec = json!({ "replicas": 2, "selector": {}, "template": {} });
            let web = json!({ "metadata": { "generation": 5 }, "spec": spec, "status": status });
            is_rolled_out(&serde_json::from_value(web).expect("a Deployment"))
        };
        assert!(is_done(5, 2, 2));
        assert!(!is_done(4, 2, 2), "the controller manager is down");
        assert!(!is_done(5, 3, 1), "the new pod is Pending");
    }
}
