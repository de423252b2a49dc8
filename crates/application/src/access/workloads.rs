//! The built-in owners of pods that say how many replicas they want, and the rules for their rollouts. A setup and a recovery share them.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_adapters::kube::{Api, ApiError};

/// The update strategy with which the user replaces the pods by hand.
const ON_DELETE: &str = "OnDelete";

/// A workload as the API returns it. A run's history keeps only its [`Workload`](ktcw_judge::history::pods::Workload).
#[derive(Debug)]
#[expect(missing_docs, reason = "the variants have the names of their kinds")]
pub enum WorkloadObject {
    Deployment(Deployment),
    StatefulSet(StatefulSet),
    DaemonSet(DaemonSet),
}

impl WorkloadObject {
    /// Lists the workloads of all namespaces.
    pub(crate) async fn list_all(api: &Api) -> Result<Vec<WorkloadObject>, ApiError> {
        let (deployments, stateful_sets, daemon_sets) = tokio::try_join!(api.list_all(""), api.list_all(""), api.list_all(""))?;
        Ok(combine(deployments, stateful_sets, daemon_sets))
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            WorkloadObject::Deployment(_) => "Deployment",
            WorkloadObject::StatefulSet(_) => "StatefulSet",
            WorkloadObject::DaemonSet(_) => "DaemonSet",
        }
    }

    /// Its name, its namespace and its owners.
    pub fn metadata(&self) -> &ObjectMeta {
        match self {
            WorkloadObject::Deployment(deployment) => &deployment.metadata,
            WorkloadObject::StatefulSet(set) => &set.metadata,
            WorkloadObject::DaemonSet(set) => &set.metadata,
        }
    }

    /// How many pods the workload wants.
    pub(super) fn replicas(&self) -> usize {
        count(match self {
            WorkloadObject::Deployment(deployment) => deployment.spec.as_ref().and_then(|spec| spec.replicas),
            WorkloadObject::StatefulSet(set) => set.spec.as_ref().and_then(|spec| spec.replicas),
            WorkloadObject::DaemonSet(set) => set.status.as_ref().map(|status| status.desired_number_scheduled),
        })
    }

    /// How many pods the workload must still replace. This is 0 if the user has paused the rollout, or replaces the pods by hand.
    pub(super) fn outdated_pods(&self) -> usize {
        match self {
            WorkloadObject::Deployment(deployment) => outdated_in_deployment(deployment),
            WorkloadObject::StatefulSet(set) => outdated_in_stateful_set(set),
            WorkloadObject::DaemonSet(set) => outdated_in_daemon_set(set),
        }
    }
}

pub(super) fn combine(
    deployments: Vec<Deployment>,
    stateful_sets: Vec<StatefulSet>,
    daemon_sets: Vec<DaemonSet>,
) -> Vec<WorkloadObject> {
    let mut all: Vec<WorkloadObject> = deployments.into_iter().map(WorkloadObject::Deployment).collect();
    all.extend(stateful_sets.into_iter().map(WorkloadObject::StatefulSet));
    all.extend(daemon_sets.into_iter().map(WorkloadObject::DaemonSet));
    all
}

/// The API leaves out a number that is 0.
fn count(number: Option<i32>) -> usize {
    number.and_then(|number| number.try_into().ok()).unwrap_or(0)
}

fn outdated_in_deployment(deployment: &Deployment) -> usize {
    let Some(status) = &deployment.status else { return 0 };
    if deployment.spec.as_ref().is_some_and(|spec| spec.paused == Some(true)) {
        return 0;
    }
    count(status.replicas).saturating_sub(count(status.updated_replicas))
}

fn outdated_in_stateful_set(set: &StatefulSet) -> usize {
    let Some(status) = &set.status else { return 0 };
    let strategy = set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
    if strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some(ON_DELETE)) {
        return 0;
    }
    // While it is scaled in, a StatefulSet counts the terminating pod as a replica that is not updated.
    if status.current_revision == status.update_revision {
        return 0;
    }
    let held_back = count(strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.partition));
    count(Some(status.replicas)).saturating_sub(count(status.updated_replicas) + held_back)
}

fn outdated_in_daemon_set(set: &DaemonSet) -> usize {
    let Some(status) = &set.status else { return 0 };
    let strategy = set.spec.as_ref().and_then(|spec| spec.update_strategy.as_ref());
    if strategy.is_some_and(|strategy| strategy.type_.as_deref() == Some(ON_DELETE)) {
        return 0;
    }
    count(Some(status.current_number_scheduled)).saturating_sub(count(status.updated_number_scheduled))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::de::DeserializeOwned;
    use serde_json::{Value, from_value, json};

    /// One of its three pods is updated, and its current revision is `a`.
    fn rolling<K: DeserializeOwned>(spec: Value, update_revision: &str) -> K {
        let status = json!({ "replicas": 3, "updatedReplicas": 1, "currentRevision": "a", "updateRevision": update_revision });
        from_value(json!({ "spec": spec, "status": status })).expect("a workload")
    }

    #[test]
    fn a_deployment_must_replace_its_pods_unless_it_is_paused() {
        assert_eq!([false, true].map(|paused| outdated_in_deployment(&rolling(json!({ "paused": paused }), "a"))), [2, 0]);
    }

    #[test]
    fn a_stateful_set_must_replace_all_pods_that_the_user_does_not_hold_back() {
        let strategies = [json!({}), json!({ "rollingUpdate": { "partition": 2 } }), json!({ "type": "OnDelete" })];
        let sets = strategies.map(|strategy| rolling(json!({ "updateStrategy": strategy }), "b"));
        assert_eq!(sets.each_ref().map(outdated_in_stateful_set), [2, 0, 0]);
    }

    #[test]
    fn a_stateful_set_with_one_revision_has_no_rollout() {
        assert_eq!(outdated_in_stateful_set(&rolling(json!({}), "a")), 0);
    }

    #[test]
    fn a_daemon_set_must_replace_its_scheduled_pods() {
        let set = from_value(json!({ "status": { "currentNumberScheduled": 2 } })).expect("a DaemonSet");
        assert_eq!(outdated_in_daemon_set(&set), 2);
    }
}
