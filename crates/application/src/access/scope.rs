//! Which pods belong to the application, and what they are called in a run's history.

use super::custom_resources::Resources;
use super::managers::{is_autoscaled, is_managed};
use super::pods;
use super::workloads::{WorkloadObject, combine};
use crate::network::names::pod_ip;
use futures::future::try_join_all;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use ktcw_adapters::kube::objects::{node_name, ready_condition};
use ktcw_adapters::kube::{Api, ApiError, Watchable, retry_read};
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::file::references::SecretData;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::pods::{Frame, PodState, Workload};
use ktcw_model::plural::counted;
use std::collections::BTreeSet;

/// The part of the cluster that counts as the application.
///
/// Its lists need one request for each namespace, and fail as a whole if one of them does: with [`ApiError::NoAnswer`] if the server
/// cannot be reached in time, or with [`ApiError::Status`] if it refuses the request.
#[derive(Debug, Clone)]
pub struct Scope {
    /// The namespaces, of which there is at least one. Objects in the first are known by their plain names, and all others as
    /// `NAME.NAMESPACE`.
    pub namespaces: Vec<String>,
    /// A label selector for pods that are not ready by design.
    pub unready: Option<String>,
}

/// A selector that the API does not understand is the user's mistake.
fn blame(selector: &str, error: ApiError) -> Failure {
    match error {
        ApiError::Status { status: 400, .. } => Failure::user(format!("selector {selector:?}: {error}")),
        _ => Failure::ours(error),
    }
}

/// The pods that get a Service's connections. If none is ready, as during a fault, all of its pods.
fn endpoint_pods(slices: &[EndpointSlice], mut pods: Vec<Pod>) -> Vec<Pod> {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    let (ready, others): (Vec<&Endpoint>, Vec<&Endpoint>) =
        endpoints.partition(|endpoint| endpoint.conditions.as_ref().is_none_or(|conditions| conditions.ready != Some(false)));
    let chosen = if ready.is_empty() { others } else { ready };
    pods.retain(|pod| pod_ip(pod).is_some_and(|ip| chosen.iter().any(|endpoint| endpoint.addresses.contains(&ip.to_string()))));
    pods
}

impl Scope {
    /// The scope that the drill's keys `namespace`, `other_namespaces` and `unready` describe.
    pub fn of(drill: &Drill) -> Scope {
        Scope { namespaces: drill.namespaces(), unready: drill.unready.clone() }
    }

    /// Whether the object is in one of the application's namespaces.
    pub(crate) fn contains(&self, object: &ObjectMeta) -> bool {
        object.namespace.as_ref().is_some_and(|namespace| self.namespaces.contains(namespace))
    }

    /// What an object is called in a run's history.
    pub(crate) fn name_of(&self, object: &ObjectMeta) -> String {
        self.qualify(object.name.as_deref().unwrap_or_default(), object.namespace.as_deref())
    }

    /// What an owner of pods is called in a run's history, such as `StatefulSet/db`.
    fn owner_name(&self, kind: &str, owner: &ObjectMeta) -> String {
        format!("{kind}/{}", self.name_of(owner))
    }

    /// Appends the namespace to a name, unless it is the application's first one.
    pub(crate) fn qualify(&self, name: &str, namespace: Option<&str>) -> String {
        namespace
            .filter(|namespace| *namespace != self.namespaces[0])
            .map_or_else(|| name.to_owned(), |other| format!("{name}.{other}"))
    }

    /// The reverse of `qualify`. Returns the name and the namespace.
    pub(super) fn split<'a>(&'a self, name: &'a str) -> (&'a str, &'a str) {
        name.rsplit_once('.')
            .filter(|(_, last)| self.namespaces[1..].iter().any(|other| other == last))
            .unwrap_or((name, &self.namespaces[0]))
    }

    /// The pods that match a label selector, which may be empty.
    ///
    /// # Errors
    /// See [`Scope`]. HTTP 400 means that the selector is malformed.
    pub async fn pods(&self, api: &Api, selector: &str) -> Result<Vec<Pod>, ApiError> {
        Ok(try_join_all(self.namespaces.iter().map(|namespace| api.pods_in(namespace, selector))).await?.concat())
    }

    async fn workloads(&self, api: &Api) -> Result<Vec<WorkloadObject>, ApiError> {
        let (deployments, stateful_sets, daemon_sets) = tokio::try_join!(self.list(api), self.list(api), self.list(api))?;
        Ok(combine(deployments, stateful_sets, daemon_sets))
    }

    /// The objects of a built-in kind.
    pub(super) async fn list<K: Watchable<Scope = NamespaceResourceScope>>(&self, api: &Api) -> Result<Vec<K>, ApiError> {
        Ok(try_join_all(self.namespaces.iter().map(|namespace| api.list_in::<K>(namespace))).await?.concat())
    }

    /// All Secrets with their values.
    pub async fn secrets(&self, api: &Api) -> Result<SecretData, ApiError> {
        let lists = try_join_all(self.namespaces.iter().map(|namespace| retry_read(|| api.secrets_in(namespace)))).await?;
        let mut all = SecretData::new();
        for (namespace, list) in self.namespaces.iter().zip(lists) {
            all.extend(list.into_iter().map(|(name, values)| (self.qualify(&name, Some(namespace)), values)));
        }
        Ok(all)
    }

    /// The UIDs of the pods that are not ready by design.
    pub(crate) async fn unready_pods(&self, api: &Api) -> Result<BTreeSet<String>, Failure> {
        let Some(selector) = &self.unready else { return Ok(BTreeSet::new()) };
        let pods = self.pods(api, selector).await.map_err(|error| blame(selector, error))?;
        Ok(pods.into_iter().filter_map(|pod| pod.metadata.uid).collect())
    }

    /// The running pods, and whether each matches: a label selector, or `service/NAME` for the pods behind that Service.
    ///
    /// # Errors
    /// `Blame::User` if the API rejects the selector. `Blame::KtcwVm` if the pods cannot be listed despite retries.
    pub async fn views(&self, api: &Api, selector: &str) -> Result<Vec<PodView>, Failure> {
        let matching = match selector.strip_prefix("service/") {
            Some(service) => retry_read(|| self.pods_behind(api, service)).await,
            None => retry_read(|| self.pods(api, selector)).await,
        };
        let matching = matching.map_err(|error| blame(selector, error))?;
        let matching: Vec<&Pod> = matching.iter().collect();
        let mut views = Vec::new();
        for pod in &retry_read(|| self.pods(api, "")).await.map_err(Failure::ours)? {
            if let Some(view) = pods::view_among(pod, &matching) {
                views.push(PodView { owner: self.state(pod, &BTreeSet::new()).owner, ..view });
            }
        }
        Ok(views)
    }

    /// Asks the Service's endpoints instead of its selector, because some operators write them by themselves.
    async fn pods_behind(&self, api: &Api, service: &str) -> Result<Vec<Pod>, ApiError> {
        let (name, namespace) = self.split(service);
        let query = format!("endpointslices?labelSelector=kubernetes.io%2Fservice-name%3D{name}");
        let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/{query}");
        let (slices, pods) = tokio::try_join!(api.list(&path), self.pods(api, ""))?;
        let slices: Vec<EndpointSlice> = serde_json::from_value(slices.into())
            .map_err(|error| ApiError::Invalid { what: format!("the response for {path}"), reason: error.to_string() })?;
        Ok(endpoint_pods(&slices, pods))
    }

    /// The state of a pod, with qualified names. A pod whose UID is in `unready` (see `unready_pods`) counts as ready while it
    /// runs.
    pub(crate) fn state(&self, pod: &Pod, unready: &BTreeSet<String>) -> PodState {
        let state = pods::state(pod);
        let namespace = pod.metadata.namespace.as_deref();
        PodState {
            name: self.qualify(&state.name, namespace),
            owner: state.owner.as_ref().map(|owner| self.qualify(owner, namespace)),
            claims: state.claims.iter().map(|claim| self.qualify(claim, namespace)).collect(),
            ready: state.ready || unready.contains(&state.uid) && pods::runs_completely(pod),
            ..state
        }
    }

    /// Describes the owners of pods: their sizes, what keeps each from being complete, and the custom resource at the top of each.
    /// The frame has neither pods nor nodes.
    pub fn describe_owners(&self, workloads: &[WorkloadObject], resources: &Resources) -> Frame {
        let mut frame = Frame::default();
        for workload in workloads {
            self.add_workload(&mut frame, workload, resources);
        }
        for resource in resources.objects.values() {
            let name = self.owner_name(&resource.kind, &resource.metadata);
            if let Some(root) = resources.root_of(&resource.metadata) {
                frame.roots.insert(name.clone(), self.owner_name(&root.kind, &root.metadata));
            }
            if let Some(why) = resource.why_not_ready() {
                frame.incomplete.insert(name.clone(), format!("{name} is not ready ({why})"));
            }
            frame.resources.insert(name, resource.sizes());
        }
        frame
    }

    fn add_workload(&self, frame: &mut Frame, workload: &WorkloadObject, resources: &Resources) {
        let metadata = workload.metadata();
        let name = self.owner_name(workload.kind(), metadata);
        let root = resources.root_of(metadata);
        if let Some(root) = root {
            frame.roots.insert(name.clone(), self.owner_name(&root.kind, &root.metadata));
        }
        let outdated = workload.outdated_pods();
        if outdated > 0 {
            let problem = format!("{name} has not finished its rollout ({} left)", counted(outdated, "old pod"));
            frame.incomplete.insert(name.clone(), problem);
        }
        let is_autoscaled = is_autoscaled(metadata) || root.is_some_and(|root| is_autoscaled(&root.metadata));
        frame.workloads.insert(name, Workload { replicas: workload.replicas(), is_managed: is_managed(metadata), is_autoscaled });
    }

    /// Reads everything for a frame except its pods, and brings `resources` up to date.
    pub(super) async fn owners_and_nodes(&self, api: &Api, pods: &[Pod], resources: &mut Resources) -> Result<Frame, ApiError> {
        let (workloads, nodes) = tokio::try_join!(self.workloads(api), api.nodes())?;
        let replicas = pods.iter().filter(|pod| pods::owner(pod).is_some()).map(|pod| &pod.metadata);
        let children = replicas.chain(workloads.iter().map(WorkloadObject::metadata)).cloned().collect();
        resources.refresh(api, children).await?;
        let not_ready = nodes.iter().filter(|node| ready_condition(node).is_none_or(|ready| ready.status != "True"));
        Ok(Frame { not_ready_nodes: not_ready.filter_map(node_name).collect(), ..self.describe_owners(&workloads, resources) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_service_means_its_ready_pods_or_else_all_of_them() {
        let behind = |ready: [bool; 2]| {
            let pod = |n| json!({ "metadata": { "name": format!("db-{n}") }, "status": { "podIP": format!("10.0.0.{n}") } });
            let endpoint = |n: usize| json!({ "addresses": [format!("10.0.0.{n}")], "conditions": { "ready": ready[n] } });
            let pods = serde_json::from_value(json!([pod(0), pod(1), pod(2)])).expect("pods");
            let slice = serde_json::from_value(json!({ "endpoints": [endpoint(0), endpoint(1)] })).expect("a slice");
            let found = endpoint_pods(&[slice], pods);
            found.into_iter().filter_map(|pod| pod.metadata.name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!([behind([false, true]), behind([false, false])], ["db-1", "db-0 db-1"]);
    }

    #[test]
    fn a_pod_that_is_unready_by_design_must_still_run() {
        let scope = Scope { namespaces: vec!["shop".to_owned(), "operators".to_owned()], unready: None };
        let state = |container: &str, unready: &[&str]| {
            let metadata = json!({ "name": "db", "namespace": "operators", "uid": "1" });
            let pod = json!({ "metadata": metadata, "status": { "containerStatuses": [{ "state": { container: {} } }] } });
            scope.state(&serde_json::from_value(pod).expect("a pod"), &unready.iter().map(ToString::to_string).collect())
        };
        assert_eq!(
            [state("running", &["1"]), state("running", &[]), state("waiting", &["1"])].map(|pod| pod.ready),
            [true, false, false]
        );
        assert_eq!(state("running", &[]).owner.as_deref(), Some("Pod/db.operators"));
    }
}
