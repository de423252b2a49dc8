//! A Kubernetes object of any kind, with a typed view of the kinds that have rules here.

use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Endpoints, Event, Namespace, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::IPAddress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use ktcw_model::sanitize::REDACTED;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

/// An object. The values of a Secret never get in here.
#[derive(Debug, Clone)]
pub struct Object {
    /// All of its fields.
    pub json: Value,
    pub(crate) metadata: ObjectMeta,
    pub(crate) typed: Typed,
}

#[derive(Debug, Clone)]
pub(crate) enum Typed {
    Pod(Box<Pod>),
    ReplicaSet(Box<ReplicaSet>),
    Deployment(Box<Deployment>),
    StatefulSet(Box<StatefulSet>),
    DaemonSet(Box<DaemonSet>),
    Job(Box<Job>),
    Service(Box<Service>),
    Endpoints(Box<Endpoints>),
    EndpointSlice(Box<EndpointSlice>),
    Address(Box<IPAddress>),
    Claim(Box<PersistentVolumeClaim>),
    Volume(Box<PersistentVolume>),
    Namespace(Box<Namespace>),
    Event(Box<Event>),
    Other,
}

impl Typed {
    /// Fails for a custom resource that has the name of a built-in kind, because its `apiVersion` differs.
    fn parse(json: &Value) -> Result<Typed, serde_json::Error> {
        Ok(match json["kind"].as_str().unwrap_or_default() {
            "Pod" => Typed::Pod(Box::deserialize(json)?),
            "ReplicaSet" => Typed::ReplicaSet(Box::deserialize(json)?),
            "Deployment" => Typed::Deployment(Box::deserialize(json)?),
            "StatefulSet" => Typed::StatefulSet(Box::deserialize(json)?),
            "DaemonSet" => Typed::DaemonSet(Box::deserialize(json)?),
            "Job" => Typed::Job(Box::deserialize(json)?),
            "Service" => Typed::Service(Box::deserialize(json)?),
            "Endpoints" => Typed::Endpoints(Box::deserialize(json)?),
            "EndpointSlice" => Typed::EndpointSlice(Box::deserialize(json)?),
            "IPAddress" => Typed::Address(Box::deserialize(json)?),
            "PersistentVolumeClaim" => Typed::Claim(Box::deserialize(json)?),
            "PersistentVolume" => Typed::Volume(Box::deserialize(json)?),
            "Namespace" => Typed::Namespace(Box::deserialize(json)?),
            "Event" => Typed::Event(Box::deserialize(json)?),
            _ => Typed::Other,
        })
    }
}

impl Object {
    pub(crate) fn new(mut json: Value) -> Object {
        if json["kind"] == "Secret" {
            mask_secret(&mut json);
        }
        let metadata = ObjectMeta::deserialize(&json["metadata"]).unwrap_or_default();
        Object { typed: Typed::parse(&json).unwrap_or(Typed::Other), metadata, json }
    }

    pub(crate) fn kind(&self) -> &str {
        self.json["kind"].as_str().unwrap_or_default()
    }

    pub(crate) fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = &OwnerReference> {
        self.metadata.owner_references.iter().flatten()
    }

    /// The owner whose controller manages this object.
    pub(crate) fn controller(&self) -> Option<&OwnerReference> {
        self.owners().find(|owner| owner.controller == Some(true))
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    pub(crate) fn finalizers(&self) -> &[String] {
        self.metadata.finalizers.as_deref().unwrap_or_default()
    }

    /// The node to which a pod is bound.
    pub(crate) fn node(&self) -> Option<&str> {
        let Typed::Pod(pod) = &self.typed else { return None };
        pod.spec.as_ref()?.node_name.as_deref()
    }
}

impl Serialize for Object {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.json.serialize(serializer)
    }
}

/// Annotations are masked too, because `kubectl apply` and other tools keep a copy of the whole Secret in one.
fn mask_secret(secret: &mut Value) {
    for path in ["/data", "/stringData", "/metadata/annotations"] {
        let values = secret.pointer_mut(path).and_then(Value::as_object_mut).into_iter().flat_map(|map| map.values_mut());
        values.for_each(|value| *value = REDACTED.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_secret_that_is_not_encrypted_keeps_its_keys_and_loses_its_values() {
        let shown = |kind| {
            let metadata = json!({ "annotations": { "last-applied": "sesame" } });
            Object::new(json!({ "kind": kind, "metadata": metadata, "data": { "password": "sesame" } })).json.to_string()
        };
        assert!(shown("Secret").contains("password") && !shown("Secret").contains("sesame"));
        assert!(shown("ConfigMap").contains("sesame"));
    }

    #[test]
    fn a_custom_resource_with_a_built_in_name_gets_no_built_in_rules() {
        let typed = |version| Object::new(json!({ "apiVersion": version, "kind": "Service" })).typed;
        assert!(matches!(typed("v1"), Typed::Service(_)) && matches!(typed("serving.example.org/v1"), Typed::Other));
    }
}
