//! Tells a user's work in a Kubernetes object from what the cluster changes by itself.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ManagedFieldsEntry, ObjectMeta};
use ktcw_model::digest::sha256_hex;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The names under which Kubernetes itself writes.
const COMPONENTS: [&str; 4] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet"];
/// How the names of the programs begin that a user runs by hand, such as `kubectl-edit`.
const TOOLS: [&str; 2] = ["kubectl", "helm"];

/// An object of any kind.
#[derive(Deserialize)]
pub(super) struct Object {
    metadata: ObjectMeta,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

impl Object {
    /// `NAMESPACE/NAME`, or only the name of an object without a namespace.
    pub(super) fn name(&self) -> String {
        let name = self.metadata.name.clone().unwrap_or_default();
        self.metadata.namespace.as_ref().map_or_else(|| name.clone(), |namespace| format!("{namespace}/{name}"))
    }

    /// Who has written to the object, other than to its status.
    fn writers(&self) -> impl Iterator<Item = &ManagedFieldsEntry> {
        self.metadata.managed_fields.iter().flatten().filter(|writer| writer.subresource.as_deref() != Some("status"))
    }
}

fn is_component(writer: &ManagedFieldsEntry) -> bool {
    writer.manager.as_deref().is_some_and(|name| COMPONENTS.contains(&name))
}

fn is_tool(writer: &ManagedFieldsEntry) -> bool {
    writer.manager.as_ref().is_some_and(|name| TOOLS.iter().any(|tool| name.starts_with(tool)))
}

/// A digest that changes when a user changes the object. There is none for an object that is being deleted, or is no one's work.
pub(super) fn digest_of_work(object: &Object) -> Option<String> {
    if object.metadata.deletion_timestamp.is_some() || is_generated(object) {
        return None;
    }
    let work = json!([object.metadata.uid, object.metadata.labels, annotations_by_hand(object), wanted_state(object)]);
    Some(sha256_hex(work.to_string()).chars().take(16).collect())
}

/// Whether a controller has made the object, and nobody has edited it. Controllers replace such objects, for example a Deployment's pods.
fn is_generated(object: &Object) -> bool {
    let has_owner = object.metadata.owner_references.as_ref().is_some_and(|owners| !owners.is_empty());
    // An object without any field, such as a new ServiceAccount, lists no writer.
    let is_of_kubernetes = object.writers().next().is_some() && object.writers().all(is_component);
    (has_owner || is_of_kubernetes) && !object.writers().any(is_tool)
}

/// The annotations that a user has set. Controllers keep heartbeats and counters in others.
fn annotations_by_hand(object: &Object) -> BTreeMap<&String, &String> {
    let by_hand: Vec<&Value> = object
        .writers()
        .filter(|writer| is_tool(writer))
        .filter_map(|writer| writer.fields_v1.as_ref()?.0.pointer("/f:metadata/f:annotations"))
        .collect();
    let all = object.metadata.annotations.iter().flatten();
    all.filter(|(key, _)| by_hand.iter().any(|fields| fields.get(format!("f:{key}")).is_some())).collect()
}

/// The object's fields without what Kubernetes adjusts: the status, the replicas of an autoscaler, and the taints of a node's conditions.
fn wanted_state(object: &Object) -> Map<String, Value> {
    let mut fields = object.fields.clone();
    fields.remove("status");
    let Some(Value::Object(spec)) = fields.get_mut("spec") else { return fields };
    if object.writers().any(|writer| is_component(writer) && writer.subresource.as_deref() == Some("scale")) {
        spec.remove("replicas");
    }
    if let Some(Value::Array(mut taints)) = spec.remove("taints") {
        taints.retain(|taint| !taint["key"].as_str().is_some_and(|key| key.starts_with("node.kubernetes.io/")));
        spec.extend((!taints.is_empty()).then(|| ("taints".to_owned(), taints.into())));
    }
    fields
}
