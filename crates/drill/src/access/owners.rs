//! When the owners of pods are complete: the rules for rollouts and for the resources of operators. A setup and a recovery share them.

use ktcw_adapters::kube::{Api, ApiError};
use ktcw_model::sanitize::one_line;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// How many resources above each other are followed. Owner references can form a cycle.
const MAX_DEPTH: usize = 4;
/// The field managers of the HorizontalPodAutoscaler and of KEDA.
const AUTOSCALERS: [&str; 2] = ["kube-controller-manager", "keda"];

/// The string at a JSON pointer, or an empty one.
pub(crate) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub(crate) fn references(object: &Value) -> impl Iterator<Item = &Value> {
    object["metadata"]["ownerReferences"].as_array().into_iter().flatten()
}

/// The reason and the message of the first of these conditions that has this status.
pub(crate) fn condition(object: &Value, types: &[&str], status: &str) -> Option<String> {
    let mut all = object["status"]["conditions"].as_array().into_iter().flatten();
    let found = all.find(|condition| types.contains(&text(condition, "/type")) && condition["status"] == status)?;
    Some(one_line(&format!("{}: {}", text(found, "/reason"), text(found, "/message"))))
}

/// How many pods a workload must still replace. 0 if the user has paused the rollout, or replaces the pods by hand.
pub(super) fn outdated_pods(kind: &str, workload: &Value) -> u64 {
    let number = |pointer| workload.pointer(pointer).and_then(Value::as_u64).unwrap_or(0);
    let (spec, status) = (&workload["spec"], &workload["status"]);
    match kind {
        _ if spec["paused"] == true || spec["updateStrategy"]["type"] == "OnDelete" => 0,
        "DaemonSet" => number("/status/currentNumberScheduled").saturating_sub(number("/status/updatedNumberScheduled")),
        // While it is scaled in, a StatefulSet counts the terminating pod as a replica that is not updated.
        "StatefulSet" if status["currentRevision"] == status["updateRevision"] => 0,
        _ => number("/status/replicas")
            .saturating_sub(number("/status/updatedReplicas") + number("/spec/updateStrategy/rollingUpdate/partition")),
    }
}

/// Whether an operator has set the workload's replicas, and not the user or an autoscaler. The API records who has set each field.
pub(super) fn is_managed(workload: &Value) -> bool {
    let entries = workload["metadata"]["managedFields"].as_array().into_iter().flatten();
    let mut managers =
        entries.filter(|entry| entry["fieldsV1"]["f:spec"]["f:replicas"].is_object()).map(|entry| text(entry, "/manager"));
    let is_outsider = |manager: &str| ["kubectl", "helm"].iter().chain(&AUTOSCALERS).any(|name| manager.starts_with(name));
    references(workload).next().is_some() && !managers.any(is_outsider)
}

/// Whether an autoscaler has set the size of this workload or resource.
pub(super) fn is_autoscaled(object: &Value) -> bool {
    object["metadata"]["managedFields"].as_array().into_iter().flatten().any(|entry| {
        entry["fieldsV1"]["f:spec"].is_object() && AUTOSCALERS.iter().any(|name| text(entry, "/manager").starts_with(name))
    })
}

/// The numbers of replicas in the part of a specification at `path`, by their lowercase paths. No standard names these fields.
pub(super) fn sizes(part: &Value, path: &str) -> BTreeMap<String, usize> {
    const USUAL_ENDINGS: [&str; 8] = ["/size", "clustersize", "count", "replicas", "instances", "members", "nodes", "shards"];
    match part {
        Value::Object(fields) => {
            fields.iter().flat_map(|(key, value)| sizes(value, &format!("{path}/{}", key.to_lowercase()))).collect()
        }
        Value::Array(items) => {
            items.iter().enumerate().flat_map(|(index, item)| sizes(item, &format!("{path}/{index}"))).collect()
        }
        _ if path.contains("counts/") || USUAL_ENDINGS.iter().any(|ending| path.ends_with(ending)) => part
            .as_u64()
            .and_then(|number| u16::try_from(number).ok())
            .map(|size| (path.to_owned(), size.into()))
            .into_iter()
            .collect(),
        _ => BTreeMap::new(),
    }
}

/// The custom resources above some objects. One that has lost its last pod stays known.
#[derive(Debug, Default)]
pub(crate) struct Resources {
    /// By UID. `None`: the API has no such kind.
    paths: BTreeMap<String, Option<String>>,
    /// By UID.
    pub objects: BTreeMap<String, Value>,
}

impl Resources {
    /// Reads the known resources again, and those that own these objects, directly or through others.
    pub(crate) async fn refresh(&mut self, api: &Api, mut children: Vec<Value>) -> Result<(), ApiError> {
        let mut read = BTreeSet::new();
        for _ in 0..MAX_DEPTH {
            for child in std::mem::take(&mut children) {
                for owner in references(&child) {
                    // Only the groups of custom resources have a dot.
                    if text(owner, "/apiVersion").contains('.') && !self.paths.contains_key(text(owner, "/uid")) {
                        let path = locate(api, owner, text(&child, "/metadata/namespace")).await?;
                        self.paths.insert(text(owner, "/uid").to_owned(), path);
                    }
                }
            }
            for (uid, path) in &self.paths {
                let Some(path) = path.as_ref().filter(|_| read.insert(uid.clone())) else { continue };
                match api.get_json(path).await {
                    Ok(resource) => {
                        children.push(resource.clone());
                        self.objects.insert(uid.clone(), resource);
                    }
                    Err(ApiError::Status { status: 404, .. }) => drop(self.objects.remove(uid)),
                    // Its conversion webhook may be down with its operator, and the pods must still show that.
                    Err(ApiError::Status { body, .. }) if body.contains("conversion webhook") => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// The topmost resource above an object.
    pub(crate) fn root_of(&self, object: &Value) -> Option<&Value> {
        let parent = |child: &Value| references(child).find_map(|owner| self.objects.get(text(owner, "/uid")));
        std::iter::successors(parent(object), |child| parent(child)).take(MAX_DEPTH).last()
    }
}

/// The path of an owner. Only the API knows the plural of its kind, and whether it has a namespace.
async fn locate(api: &Api, owner: &Value, namespace: &str) -> Result<Option<String>, ApiError> {
    let group = format!("/apis/{}", text(owner, "/apiVersion"));
    let kinds = match api.get_json(&group).await {
        Err(ApiError::Status { status: 404, .. }) => return Ok(None),
        answer => answer?,
    };
    let mut kinds = kinds["resources"].as_array().into_iter().flatten();
    Ok(kinds.find(|kind| kind["kind"] == owner["kind"] && !text(kind, "/name").contains('/')).map(|kind| {
        let scope = if kind["namespaced"] == true { format!("/namespaces/{namespace}") } else { String::new() };
        format!("{group}{scope}/{}/{}", text(kind, "/name"), text(owner, "/name"))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_rollout_must_replace_all_pods_that_the_user_does_not_hold_back() {
        let outdated = |kind, spec: Value, revision| {
            let status = json!({ "replicas": 3, "updatedReplicas": 1, "currentRevision": "a", "updateRevision": revision });
            outdated_pods(kind, &json!({ "spec": spec, "status": status }))
        };
        assert_eq!([false, true].map(|paused| outdated("Deployment", json!({ "paused": paused }), "a")), [2, 0]);
        let strategies = [json!({}), json!({ "rollingUpdate": { "partition": 2 } }), json!({ "type": "OnDelete" })];
        assert_eq!(strategies.map(|strategy| outdated("StatefulSet", json!({ "updateStrategy": strategy }), "b")), [2, 0, 0]);
        assert_eq!(outdated("StatefulSet", json!({}), "a"), 0);
        assert_eq!(outdated_pods("DaemonSet", &json!({ "status": { "currentNumberScheduled": 2 } })), 2);
    }

    #[test]
    fn the_size_of_a_resource_has_only_its_numbers_of_replicas() {
        let spec =
            json!({ "instances": 3, "nodeSets": [{ "count": 2 }], "storage": { "size": "1Gi" }, "poolSize": 50, "port": 80 });
        assert_eq!(sizes(&spec, ""), [("/instances".to_owned(), 3), ("/nodesets/0/count".to_owned(), 2)].into());
    }
}
