//! What keeps an application from working in this cluster, or a drill from testing it as it is shipped.

use super::network_policies::{enforces_policies, policy_warning};
use super::pods::containers;
use super::scope::Scope;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use ktcw_adapters::kube::Api;
use ktcw_engine::observe::addon_warnings::Warning;
use ktcw_engine::observe::pending::{self, PendingPod};
use ktcw_fault::model::disk::Volume;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::view::PodView;
use ktcw_judge::file::drill::Drill;
use ktcw_model::plan::Plan;
use ktcw_model::plural::examples;
use ktcw_model::sanitize::one_line;
use std::collections::BTreeSet;

/// Warnings about what is installed now, and about the drill's target. They are advice, so one whose requests fail is left out.
pub async fn find(api: &Api, plan: &Plan, drill: &Drill) -> Vec<Warning> {
    let selector = drill.target.as_ref().and_then(|target| target.selector()).unwrap_or_default();
    let installed = Installed::read(api, plan, drill, selector).await;
    let hits_one_node_of_a_service =
        drill.rounds == 1 && matches!(&drill.target, Some(FaultTarget::NodeOf(pods)) if pods.starts_with("service/"));
    let others = [
        policy_warning(plan, &installed.policies),
        storage_warning(&installed.pods),
        target_warning(&installed.pods).filter(|_| hits_one_node_of_a_service),
    ];
    installed.pending.into_iter().map(|pod| pod.warning).chain(others.into_iter().flatten()).collect()
}

/// The warnings that may explain a failing probe. The others could be false while an operator has not yet created its pods.
pub(crate) async fn obstacles(api: &Api, plan: &Plan, drill: &Drill) -> Vec<Warning> {
    let installed = Installed::read(api, plan, drill, "").await;
    installed.pending.into_iter().map(|pod| pod.warning).chain(policy_warning(plan, &installed.policies)).collect()
}

/// The warnings that limit what any verdict says, for a report. The report itself says what its target has missed.
pub async fn limits_of_a_verdict(api: &Api, plan: &Plan, drill: &Drill) -> Vec<String> {
    let installed = Installed::read(api, plan, drill, "").await;
    // A policy that blocks the probes leaves no verdict to limit.
    let others =
        [policy_warning(plan, &installed.policies).filter(|_| !enforces_policies(plan)), storage_warning(&installed.pods)];
    let warnings = installed.pending.into_iter().map(|pod| pod.warning).chain(others.into_iter().flatten());
    warnings.map(|warning| warning.summary).collect()
}

/// The parts of the application that the warnings are about.
struct Installed {
    pending: Vec<PendingPod>,
    policies: Vec<NetworkPolicy>,
    /// The running pods. The list is empty if the drill has no client, because only a client shows what happens to data.
    pods: Vec<PodView>,
}

impl Installed {
    async fn read(api: &Api, plan: &Plan, drill: &Drill, selector: &str) -> Installed {
        let scope = Scope::of(drill);
        let (pending, policies, pods) =
            tokio::join!(pending_pods(api, plan, &scope), scope.list::<NetworkPolicy>(api), scope.views(api, selector));
        Installed {
            pending,
            policies: policies.unwrap_or_default(),
            pods: pods.ok().filter(|_| drill.client.is_some()).unwrap_or_default(),
        }
    }
}

/// Warns if the target's pods are on several nodes. Behind a Service, only a primary or one shard may have the client's data.
fn target_warning(pods: &[PodView]) -> Option<Warning> {
    let nodes: BTreeSet<_> = pods.iter().filter(|view| view.is_match).map(|view| &view.pod.node).collect();
    (nodes.len() > 1).then(|| Warning {
        summary: format!(
            "the Service has pods on {} nodes, and a run hits only one, which may have none of the client's data",
            nodes.len()
        ),
        hint: "to hit them in turn, set target = \"each-data-node\"; to hit all at once, set target = \"all-workers\"".to_owned(),
    })
}

/// Names all images that these pods cannot pull. The next attempt may succeed, so this is no reason to stop waiting.
pub(crate) fn image_warning(pods: &[Pod]) -> Option<Warning> {
    let failing = pods.iter().flat_map(containers).filter(|container| {
        let reason = container.state.as_ref().and_then(|state| state.waiting.as_ref()?.reason.as_deref());
        matches!(reason, Some("ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull"))
    });
    let images: BTreeSet<String> = failing.map(|container| one_line(&container.image)).collect();
    (!images.is_empty()).then(|| Warning {
        summary: format!("the nodes cannot pull {}", Vec::from_iter(images).join(", ")),
        hint: "add an archive of each image to setup.images, or turn off the parts of the chart that need it".to_owned(),
    })
}

/// The application's pods that cannot get a node. The list is empty if the API does not answer.
pub(crate) async fn pending_pods(api: &Api, plan: &Plan, scope: &Scope) -> Vec<PendingPod> {
    let mut pods = pending::find(api, &plan.spec).await.unwrap_or_default();
    pods.retain(|pod| scope.namespaces.contains(&pod.namespace));
    pods
}

/// Warns if none of the target pods has a lasting volume. An `emptyDir` beside a claim is fine, because most pods have one for
/// temporary files.
fn storage_warning(pods: &[PodView]) -> Option<Warning> {
    // The pods of Jobs have no `owner`, so they do not count as targets.
    let targets: Vec<&PodView> = pods.iter().filter(|pod| pod.is_match && pod.owner.is_some()).collect();
    let has_lasting_volume = targets.iter().flat_map(|view| &view.volumes).any(|volume| !matches!(volume, Volume::EmptyDir(_)));
    if targets.is_empty() || has_lasting_volume {
        return None;
    }
    let with_claims: Vec<&str> = pods.iter().filter(|pod| pod.keeps_data()).map(|view| view.pod.name.as_str()).collect();
    if !with_claims.is_empty() {
        return Some(Warning {
            summary: format!(
                "the target pods have no volume claim, so they may be a proxy; the claims belong to {}",
                examples(&with_claims)
            ),
            hint: "to hit the data, set target = \"each-data-node\"".to_owned(),
        });
    }
    let places: Vec<String> =
        targets.iter().flat_map(|view| view.volumes.iter().map(|volume| format!("{volume} of {}", view.pod.name))).collect();
    let place = if places.is_empty() { "their containers".to_owned() } else { examples(&places) };
    Some(Warning {
        summary: format!(
            "the target pods have no volume claim, so any data is in {place}; it ends with them, and a power cut can miss a loss there"
        ),
        hint: "if they store data, turn on persistence in the chart's values, or add a claim to the manifest".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::pods::view_of_match;
    use serde_json::{Value, json};

    #[test]
    fn only_images_that_cannot_be_pulled_are_named() {
        let says = |reason: &str| {
            let container = json!({ "image": "reloader:1", "state": { "waiting": { "reason": reason } } });
            let pod = serde_json::from_value(json!({ "status": { "initContainerStatuses": [container] } })).expect("a pod");
            image_warning(&[pod]).map(|warning| warning.summary)
        };
        assert!(says("ImagePullBackOff").is_some_and(|text| text.contains("reloader:1")) && says("ContainerCreating").is_none());
    }

    fn running(node: &str, volumes: &Value) -> PodView {
        let status = json!({ "containerStatuses": [{ "containerID": "containerd://1", "state": { "running": {} } }] });
        let metadata = json!({ "name": "db-0", "namespace": "default" });
        let spec = json!({ "nodeName": node, "volumes": volumes });
        view_of_match(&serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).expect("a pod"))
            .expect("it runs")
    }

    #[test]
    fn a_service_is_named_only_if_its_pods_are_on_several_nodes() {
        let warns = |nodes: [&str; 2]| target_warning(&nodes.map(|node| running(node, &Value::Null))).is_some();
        assert!(warns(["worker-0", "worker-1"]) && !warns(["worker-0", "worker-0"]));
    }

    #[test]
    fn an_empty_dir_is_named_unless_the_pod_has_a_claim_too() {
        let says = |volumes: Value| storage_warning(&[running("worker-0", &volumes)]).map(|warning| warning.summary);
        let scratch = json!({ "name": "data", "emptyDir": {} });
        assert!(says(json!([scratch])).is_some_and(|text| text.contains("emptyDir data of db-0")));
        assert_eq!(says(json!([scratch, { "name": "claim", "persistentVolumeClaim": { "claimName": "db" } }])), None);
    }

    #[test]
    fn a_proxy_in_front_of_a_claim_gets_another_target_instead_of_persistence() {
        let database = running("worker-0", &json!([{ "name": "claim", "persistentVolumeClaim": { "claimName": "db" } }]));
        let pods = [running("worker-1", &Value::Null), PodView { is_match: false, ..database }];
        let warning = storage_warning(&pods).expect("a warning").to_string();
        assert!(warning.contains("belong to db-0") && warning.contains("each-data-node") && !warning.contains("persistence"));
    }
}
