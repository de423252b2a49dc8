//! Which pods belong to the application, and what they are called in a run's history.

use super::owners::{Resources, condition, is_autoscaled, is_managed, outdated_pods, sizes, text};
use super::pods::{self, WORKLOADS};
use crate::file::drill::Drill;
use crate::file::references::SecretData;
use crate::history::failure::Failure;
use crate::history::pods::{Frame, PodState, Workload};
use crate::network::names::pod_ip;
use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::objects::{node_name, ready_condition};
use ktcw_adapters::kube::{Api, ApiError, retry_read};
use ktcw_engine::observe::addon_warnings::elements;
use ktcw_fault::model::view::PodView;
use ktcw_model::plural::counted;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The part of the cluster that counts as the application.
///
/// Its lists need one request for each namespace, and fail as a whole if one of them does: with [`ApiError::NoAnswer`] if the server
/// cannot be reached in time, or with [`ApiError::Status`] if it refuses the request.
#[derive(Debug, Clone)]
pub struct Scope {
    /// Not empty. Objects of the first are known by their plain names, and all others as `NAME.NAMESPACE`.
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
fn endpoint_pods(slices: &[Value], mut pods: Vec<Pod>) -> Vec<Pod> {
    let endpoints = slices.iter().flat_map(|slice| elements(&slice["endpoints"]));
    let (ready, others): (Vec<&Value>, Vec<&Value>) = endpoints.partition(|endpoint| endpoint["conditions"]["ready"] != false);
    let addresses: Vec<&Value> =
        if ready.is_empty() { others } else { ready }.iter().flat_map(|it| elements(&it["addresses"])).collect();
    pods.retain(|pod| pod_ip(pod).is_some_and(|ip| addresses.iter().any(|address| **address == ip.to_string())));
    pods
}

impl Scope {
    /// From the drill's keys `namespace`, `other_namespaces` and `unready`.
    pub fn of(drill: &Drill) -> Scope {
        Scope { namespaces: drill.namespaces(), unready: drill.unready.clone() }
    }

    pub(crate) fn qualify(&self, name: &str, namespace: Option<&str>) -> String {
        namespace
            .filter(|namespace| *namespace != self.namespaces[0])
            .map_or_else(|| name.to_owned(), |other| format!("{name}.{other}"))
    }

    /// The reverse of `qualify`: the name and the namespace.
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

    /// The objects of a namespaced resource. `group`: such as `/api/v1` or `/apis/apps/v1`.
    ///
    /// # Errors
    /// See [`Scope`]. The API refuses a group or a resource that it does not know.
    pub async fn objects(&self, api: &Api, group: &str, resource: &str) -> Result<Vec<Value>, ApiError> {
        let list = async |namespace| api.list(&format!("{group}/namespaces/{namespace}/{resource}")).await;
        Ok(try_join_all(self.namespaces.iter().map(list)).await?.concat())
    }

    /// The Deployments, StatefulSets and DaemonSets, in the order of `WORKLOADS`.
    ///
    /// # Errors
    /// One of the three lists has failed; see [`Scope`].
    pub async fn workloads(&self, api: &Api) -> Result<Vec<Vec<Value>>, ApiError> {
        try_join_all(
            WORKLOADS.map(async |(kind, _)| self.objects(api, "/apis/apps/v1", &format!("{}s", kind.to_lowercase())).await),
        )
        .await
    }

    /// All Secrets with their values.
    ///
    /// # Errors
    /// See [`Scope`].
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
        let view = |pod: &Pod| {
            let view = pods::view_among(pod, &matching)?;
            Some(PodView { owner: self.state(pod, &BTreeSet::new()).owner, ..view })
        };
        Ok(retry_read(|| self.pods(api, "")).await.map_err(Failure::ours)?.iter().filter_map(view).collect())
    }

    /// Asks the Service's endpoints instead of its selector, because some operators write them by themselves.
    async fn pods_behind(&self, api: &Api, service: &str) -> Result<Vec<Pod>, ApiError> {
        let (name, namespace) = self.split(service);
        let query = format!("endpointslices?labelSelector=kubernetes.io%2Fservice-name%3D{name}");
        let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/{query}");
        let (slices, pods) = tokio::try_join!(api.list(&path), self.pods(api, ""))?;
        Ok(endpoint_pods(&slices, pods))
    }

    /// `unready`: see `unready_pods`.
    pub(crate) fn state(&self, pod: &Pod, unready: &BTreeSet<String>) -> PodState {
        let (state, namespace) = (pods::state(pod), pod.metadata.namespace.as_deref());
        PodState {
            name: self.qualify(&state.name, namespace),
            owner: state.owner.as_ref().map(|owner| self.qualify(owner, namespace)),
            claims: state.claims.iter().map(|claim| self.qualify(claim, namespace)).collect(),
            ready: state.ready || unready.contains(&state.uid) && pods::runs_completely(pod),
            ..state
        }
    }

    /// A frame without pods and nodes. `lists`: the workloads, in the order of `WORKLOADS`.
    pub(crate) fn describe_owners(&self, lists: &[Vec<Value>], resources: &Resources) -> Frame {
        let name_of = |kind: &str, object: &Value| {
            format!("{kind}/{}", self.qualify(text(object, "/metadata/name"), object["metadata"]["namespace"].as_str()))
        };
        let mut frame = Frame::default();
        let mut add = |name: &str, object: &Value, problem: Option<String>| {
            frame.roots.extend(resources.root_of(object).map(|root| (name.to_owned(), name_of(text(root, "/kind"), root))));
            frame.incomplete.extend(problem.map(|problem| (name.to_owned(), format!("{name} {problem}"))));
        };
        for ((kind, path), list) in WORKLOADS.into_iter().zip(lists) {
            for object in list {
                let replicas = object.pointer(path).and_then(Value::as_u64).and_then(|count| count.try_into().ok()).unwrap_or(0);
                let (name, outdated) = (name_of(kind, object), outdated_pods(kind, object) as usize);
                add(
                    &name,
                    object,
                    (outdated > 0).then(|| format!("has not finished its rollout ({} left)", counted(outdated, "old pod"))),
                );
                let is_autoscaled = is_autoscaled(object) || resources.root_of(object).is_some_and(is_autoscaled);
                frame.workloads.insert(name, Workload { replicas, is_managed: is_managed(object), is_autoscaled });
            }
        }
        for resource in resources.objects.values() {
            let name = name_of(text(resource, "/kind"), resource);
            add(
                &name,
                resource,
                condition(resource, &["Ready", "Available"], "False").map(|why| format!("is not ready ({why})")),
            );
            frame.resources.insert(name, sizes(&resource["spec"], ""));
        }
        frame
    }

    /// A frame without its pods. Brings `resources` up to date.
    pub(super) async fn owners_and_nodes(&self, api: &Api, pods: &[Pod], resources: &mut Resources) -> Result<Frame, ApiError> {
        let (lists, nodes) = tokio::try_join!(self.workloads(api), api.nodes())?;
        let replicas = pods.iter().filter(|pod| pods::owner(pod).is_some()).map(|pod| json!({ "metadata": pod.metadata }));
        let children = replicas.chain(lists.concat()).collect();
        resources.refresh(api, children).await?;
        let not_ready = nodes.iter().filter(|node| ready_condition(node).is_none_or(|ready| ready.status != "True"));
        Ok(Frame { not_ready_nodes: not_ready.filter_map(node_name).collect(), ..self.describe_owners(&lists, resources) })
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
            let found = endpoint_pods(&[json!({ "endpoints": [endpoint(0), endpoint(1)] })], pods);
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
