//! The objects of the test workload in the API.

use super::rules::Made;
use futures::future::try_join_all;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Event;
use ktcw_adapters::kube::{Api, ApiError};
use serde_json::{Value, json};

/// Policies often spare the system's namespaces, so only an ordinary one shows what the user's workloads meet.
pub const NAMESPACE: &str = "default";
/// Every object of a test workload has this label, with the workload's name as its value.
pub const LABEL: &str = "ktcw-vm/verify";

/// No `verify` runs for so long, even without KVM. An older workload was left by one that was killed.
const ABANDONED_AFTER: SignedDuration = SignedDuration::from_mins(30);

pub(super) struct Workload<'a> {
    api: &'a Api,
    name: String,
}

impl<'a> Workload<'a> {
    /// A workload with a name of its own, because several `verify` may run at once.
    pub(super) fn new(api: &'a Api) -> Workload<'a> {
        Workload { api, name: format!("ktcw-verify-{:08x}", ktcw_state::random_id().as_fields().0) }
    }

    /// The workloads that earlier runs could not remove.
    pub(super) async fn abandoned(api: &'a Api) -> Result<Vec<Workload<'a>>, ApiError> {
        let all = api.labelled_in::<Deployment>(NAMESPACE, LABEL).await?.into_iter().map(|deployment| deployment.metadata);
        let old = all.filter(|it| {
            it.creation_timestamp.as_ref().is_some_and(|at| at.0.duration_until(Timestamp::now()) > ABANDONED_AFTER)
        });
        Ok(old.filter_map(|metadata| Some(Workload { api, name: metadata.labels?.remove(LABEL)? })).collect())
    }

    fn reference(&self) -> Value {
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "namespace": NAMESPACE, "name": self.name } })
    }

    /// The pod meets the strictest Pod Security Standard, and requests nothing, so that it fits beside any other.
    pub(super) async fn create(&self, image: &str) -> Result<(), ApiError> {
        let labels = json!({ LABEL: self.name });
        let container = json!({
            "name": "pause",
            "image": image,
            "imagePullPolicy": "Never",
            "resources": { "requests": { "cpu": "0", "memory": "0" }, "limits": { "cpu": "1", "memory": "64Mi" } },
            "securityContext": { "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
        });
        let pod = json!({
            "containers": [container],
            "terminationGracePeriodSeconds": 1,
            "securityContext": { "runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": { "type": "RuntimeDefault" } },
        });
        let mut deployment = self.reference();
        deployment["metadata"]["labels"] = labels.clone();
        deployment["spec"] =
            json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } });
        self.api.force_apply(&deployment).await
    }

    pub(super) async fn made(&self) -> Result<Made, ApiError> {
        let selector = format!("{LABEL}={}", self.name);
        let (sets, pods) = tokio::try_join!(self.api.labelled_in(NAMESPACE, &selector), self.api.pods_in(NAMESPACE, &selector))?;
        Ok(Made { sets, pods })
    }

    async fn events(&self) -> Result<Vec<Event>, ApiError> {
        let mut events = self.api.list_in::<Event>(NAMESPACE).await?;
        events.retain(|event| event.involved_object.name.as_ref().is_some_and(|name| name.starts_with(&self.name)));
        Ok(events)
    }

    /// The message of the last warning about one of the workload's objects.
    pub(super) async fn last_warning(&self) -> Option<String> {
        let warnings = self.events().await.ok()?.into_iter().filter(|event| event.type_.as_deref() == Some("Warning"));
        warnings.max_by_key(|event| event.last_timestamp.clone())?.message
    }

    /// Deletes only the Deployment, and leaves the rest to the cluster.
    pub(super) async fn delete(&self) -> Result<(), ApiError> {
        self.api.delete(&self.reference()).await
    }

    /// Removes all objects and their Events, without the help of any controller or kubelet.
    pub(super) async fn purge(&self) -> Result<(), ApiError> {
        // A controller may create one more object before it learns that the owner is gone.
        const ROUNDS: usize = 5;
        self.api.purge(&self.reference()).await?;
        for _ in 0..ROUNDS {
            let (Made { sets, pods }, events) = tokio::try_join!(self.made(), self.events())?;
            let objects: Vec<Value> = sets.iter().map(|set| json!(set)).chain(pods.iter().map(|pod| json!(pod))).collect();
            if objects.is_empty() && events.is_empty() {
                return Ok(());
            }
            for object in &objects {
                self.api.purge(object).await?;
            }
            try_join_all(events.iter().map(async |event| self.api.delete(&json!(event)).await)).await?;
        }
        Err(ApiError::NotYet { what: "its objects keep coming back".to_owned() })
    }
}
