//! Who has set the size of a workload or a custom resource. The API records the "manager" of each field.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;

/// The field managers of the HorizontalPodAutoscaler and of KEDA.
const AUTOSCALERS: [&str; 2] = ["kube-controller-manager", "keda"];
/// The field managers of the user's own tools.
const USER_TOOLS: [&str; 2] = ["kubectl", "helm"];

/// Whether an operator has set the workload's replicas, and not the user or an autoscaler.
pub(super) fn is_managed(workload: &ObjectMeta) -> bool {
    let has_owner = workload.owner_references.as_ref().is_some_and(|owners| !owners.is_empty());
    let mut managers = managers_of(workload, "/f:spec/f:replicas");
    has_owner && !managers.any(|manager| is_one_of(manager, &USER_TOOLS) || is_one_of(manager, &AUTOSCALERS))
}

/// Whether an autoscaler has set the size of this workload or resource.
pub(super) fn is_autoscaled(object: &ObjectMeta) -> bool {
    managers_of(object, "/f:spec").any(|manager| is_one_of(manager, &AUTOSCALERS))
}

/// The managers that have set a field, which is given as a JSON pointer into `fieldsV1`.
fn managers_of<'a>(object: &'a ObjectMeta, field: &'a str) -> impl Iterator<Item = &'a str> {
    let entries = object.managed_fields.iter().flatten();
    entries
        .filter(|entry| entry.fields_v1.as_ref().and_then(|fields| fields.0.pointer(field)).is_some_and(Value::is_object))
        .map(|entry| entry.manager.as_deref().unwrap_or_default())
}

/// A manager's name may have a suffix, as in `kubectl-edit`.
fn is_one_of(manager: &str, programs: &[&str]) -> bool {
    programs.iter().any(|program| manager.starts_with(program))
}
