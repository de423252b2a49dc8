//! What keeps an application from working in this cluster, or a drill from testing it as it is shipped.

use super::pods::containers;
use super::scope::Scope;
use crate::file::drill::Drill;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::Api;
use ktcw_engine::observe::addon_warnings::{Warning, elements};
use ktcw_engine::observe::pending::{self, PendingPod};
use ktcw_fault::model::disk::Volume;
use ktcw_fault::model::target::FaultTarget;
use ktcw_fault::model::view::PodView;
use ktcw_model::plan::Plan;
use ktcw_model::plural::examples;
use ktcw_model::sanitize::one_line;
use serde_json::Value;
use std::collections::BTreeSet;

/// Warnings about what is installed now, and about the drill's target. They are advice, so one whose requests fail is left out.
pub async fn find(api: &Api, plan: &Plan, drill: &Drill) -> Vec<Warning> {
    let selector = drill.target.as_ref().and_then(|target| target.selector()).unwrap_or_default();
    let installed = Installed::read(api, plan, drill, selector).await;
    let is_any_node = drill.rounds == 1 && matches!(&drill.target, Some(FaultTarget::NodeOf(of)) if of.starts_with("service/"));
    let others = [
        policy_warning(plan, &installed.policies),
        storage_warning(&installed.pods),
        target_warning(&installed.pods).filter(|_| is_any_node),
    ];
    installed.pending.into_iter().map(|pod| pod.warning).chain(others.into_iter().flatten()).collect()
}

/// Those warnings that limit what any verdict says, for a report. The report itself says what its target has missed.
pub async fn limits_of_a_verdict(api: &Api, plan: &Plan, drill: &Drill) -> Vec<String> {
    let installed = Installed::read(api, plan, drill, "").await;
    // A policy that blocks the probes leaves no verdict to limit.
    let others =
        [policy_warning(plan, &installed.policies).filter(|_| !enforces_policies(plan)), storage_warning(&installed.pods)];
    let warnings = installed.pending.into_iter().map(|pod| pod.warning).chain(others.into_iter().flatten());
    warnings.map(|warning| warning.summary).collect()
}

struct Installed {
    pending: Vec<PendingPod>,
    policies: Vec<Value>,
    /// Empty without a client, because only a client shows what happens to data.
    pods: Vec<PodView>,
}

impl Installed {
    async fn read(api: &Api, plan: &Plan, drill: &Drill, selector: &str) -> Installed {
        let scope = Scope::of(drill);
        let (pending, policies, pods) = tokio::join!(
            pending_pods(api, plan, &scope),
            scope.objects(api, "/apis/networking.k8s.io/v1", "networkpolicies"),
            scope.views(api, selector)
        );
        Installed {
            pending,
            policies: policies.unwrap_or_default(),
            pods: pods.ok().filter(|_| drill.client.is_some()).unwrap_or_default(),
        }
    }
}

/// Behind a Service with several pods, only a primary or one shard may have the client's data.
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
pub fn image_warning(pods: &[Pod]) -> Option<Warning> {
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

/// The application's pods that cannot get a node. Empty if the API does not answer.
pub async fn pending_pods(api: &Api, plan: &Plan, scope: &Scope) -> Vec<PendingPod> {
    let mut pods = pending::find(api, &plan.spec).await.unwrap_or_default();
    pods.retain(|pod| scope.namespaces.contains(&pod.namespace));
    pods
}

/// Most network plugins enforce policies themselves.
fn enforces_policies(plan: &Plan) -> bool {
    !plan.spec.network.cni.is_built_in() || plan.spec.settings.has_addon("network-policies")
}

fn policy_warning(plan: &Plan, policies: &[Value]) -> Option<Warning> {
    let name = |policy: &Value| one_line(policy["metadata"]["name"].as_str().unwrap_or_default());
    if !enforces_policies(plan) {
        return Some(Warning {
            summary: format!(
                "NetworkPolicy {} has no effect in this cluster, so the drill does not test it",
                name(policies.first()?)
            ),
            hint: format!("to enforce it: ktcw-vm up -c {} --addons network-policies", plan.cluster),
        });
    }
    let subnet = plan.network.subnet;
    let admits_nodes = |rule: &Value| {
        let has_the_subnet = |peer: &Value| {
            peer["ipBlock"]["cidr"]
                .as_str()
                .and_then(|cidr| cidr.parse::<ipnet::Ipv4Net>().ok())
                .is_some_and(|cidr| cidr.contains(&subnet))
        };
        elements(&rule["from"]).next().is_none() || elements(&rule["from"]).any(has_the_subnet)
    };
    let isolating = policies.iter().filter(|policy| elements(&policy["spec"]["policyTypes"]).any(|kind| kind == "Ingress"));
    // Policies add up, so another one for the same pods, or for all, may admit the nodes.
    let is_open = |policy: &Value| {
        let covers = |other: &&Value| {
            let selector = &other["spec"]["podSelector"];
            *selector == policy["spec"]["podSelector"] || selector.as_object().is_none_or(serde_json::Map::is_empty)
        };
        let rules = isolating.clone().filter(covers).flat_map(|other| elements(&other["spec"]["ingress"]));
        let (open, restricted): (Vec<&Value>, Vec<&Value>) = rules.partition(|rule| admits_nodes(rule));
        // Charts often open only the port of their metrics to everyone.
        let is_open_port = |port: &Value| open.iter().any(|rule| elements(&rule["ports"]).any(|own| own == port));
        let has_all_ports = |rule: &&Value| elements(&rule["ports"]).next().is_none();
        open.iter().any(has_all_ports)
            || !open.is_empty()
                && restricted.iter().all(|rule| !has_all_ports(rule) && elements(&rule["ports"]).all(is_open_port))
    };
    let closed = isolating.clone().find(|policy| !is_open(policy))?;
    Some(Warning {
        summary: format!("NetworkPolicy {} can block the probes and the client, because they connect from a node", name(closed)),
        hint: format!("if they fail, add a policy for its pods with: ingress: [{{from: [{{ipBlock: {{cidr: {subnet}}}}}]}}]"),
    })
}

/// Only if none of the targets has a lasting volume, because most pods also have an `emptyDir` for temporary files.
fn storage_warning(pods: &[PodView]) -> Option<Warning> {
    let targets: Vec<&PodView> = pods.iter().filter(|pod| pod.is_match && pod.owner.is_some()).collect();
    let volumes = || targets.iter().flat_map(|view| view.volumes.iter().map(|volume| (volume, &view.pod.name)));
    if targets.is_empty() || volumes().any(|(volume, _)| !matches!(volume, Volume::EmptyDir(_))) {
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
    let places: Vec<String> = volumes().map(|(volume, pod): (&Volume, _)| format!("{volume} of {pod}")).collect();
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
    use crate::access::pods::view;
    use ktcw_model::plan::samples;
    use serde_json::json;

    #[test]
    fn a_policy_is_named_if_it_has_no_effect_or_blocks_the_nodes() {
        let mut plan = samples::plan("lab", 1, 1, samples::kvm());
        plan.spec.settings.addons.clear();
        let policy =
            |from: Value| json!({ "spec": { "podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{ "from": from }] } });
        let (for_pods, for_nodes) =
            (policy(json!([{ "podSelector": {} }])), policy(json!([{ "ipBlock": { "cidr": "0.0.0.0/0" } }])));
        let says = |plan: &Plan, policies: &[&Value]| {
            policy_warning(plan, &Vec::from_iter(policies.iter().copied().cloned())).map(|it| it.summary)
        };
        assert!(says(&plan, &[]).is_none() && says(&plan, &[&for_nodes]).is_some_and(|text| text.contains("no effect")));
        plan.spec.settings.addons.extend(["network-policies".to_owned()]);
        assert!(says(&plan, &[&for_pods]).is_some_and(|text| text.contains("block")));
        let mut for_metrics = policy(Value::Null);
        for_metrics["spec"]["ingress"][0]["ports"] = json!([{ "port": 9121 }]);
        assert!(says(&plan, &[&for_metrics]).is_none() && says(&plan, &[&for_metrics, &for_pods]).is_some());
        assert_eq!([says(&plan, &[&for_pods, &for_nodes]), says(&plan, &[&policy(Value::Null)])], [None, None]);
    }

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
        let (metadata, spec) =
            (json!({ "name": "db-0", "namespace": "default" }), json!({ "nodeName": node, "volumes": volumes }));
        view(&serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).expect("a pod"), true)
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
