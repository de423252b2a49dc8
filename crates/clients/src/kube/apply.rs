//! Splits manifests into documents and finds the API path of each. Supports only the kinds that the add-ons use.

use super::ApiError;
use serde_json::Value;
use uuid::Uuid;

/// Annotation with a digest of the document from which an object was applied.
const SOURCE: &str = "ktcw-vm/source";

/// Whether an object was applied from this version of its document. Ignores what users have changed since.
pub(super) fn is_applied(document: &Value, object: &Value) -> bool {
    object["metadata"]["annotations"][SOURCE] == digest(document)
}

/// The document as it is sent to the API, so that [`is_applied`] recognizes it.
pub(super) fn annotated(mut document: Value) -> Value {
    document["metadata"]["annotations"][SOURCE] = digest(&document).into();
    document
}

fn digest(document: &Value) -> String {
    Uuid::new_v5(&Uuid::nil(), document.to_string().as_bytes()).to_string()
}

/// The documents of a YAML manifest as JSON.
pub(super) fn documents(manifest: &str) -> Result<Vec<Value>, ApiError> {
    let parts = manifest.split("\n---\n").filter(|part| part.lines().any(|l| !l.trim().is_empty() && !l.starts_with('#')));
    parts
        .map(|part| {
            serde_saphyr::from_str::<Value>(part)
                .map_err(|error| ApiError::Invalid { what: "manifest".to_owned(), reason: error.to_string() })
        })
        .collect()
}

/// The REST path of an object, from its apiVersion, kind, namespace and name.
pub fn resource_path(object: &Value) -> Result<String, ApiError> {
    let text = |pointer: &str| object.pointer(pointer).and_then(Value::as_str);
    let (Some(version), Some(kind), Some(name)) = (text("/apiVersion"), text("/kind"), text("/metadata/name")) else {
        let reason = "apiVersion, kind and metadata.name are required".to_owned();
        return Err(ApiError::Invalid { what: "manifest".to_owned(), reason });
    };
    let (plural, namespaced) = match kind {
        "Namespace" => ("namespaces", false),
        "ServiceAccount" => ("serviceaccounts", true),
        "ConfigMap" => ("configmaps", true),
        "Service" => ("services", true),
        "Deployment" => ("deployments", true),
        "DaemonSet" => ("daemonsets", true),
        "Role" => ("roles", true),
        "RoleBinding" => ("rolebindings", true),
        "StorageClass" => ("storageclasses", false),
        "ValidatingAdmissionPolicy" => ("validatingadmissionpolicies", false),
        "ValidatingAdmissionPolicyBinding" => ("validatingadmissionpolicybindings", false),
        "APIService" => ("apiservices", false),
        "CustomResourceDefinition" => ("customresourcedefinitions", false),
        "IPAddressPool" => ("ipaddresspools", true),
        "L2Advertisement" => ("l2advertisements", true),
        "ClusterRole" => ("clusterroles", false),
        "ClusterRoleBinding" => ("clusterrolebindings", false),
        other => {
            return Err(ApiError::Invalid { what: format!("kind {other}"), reason: "not supported".to_owned() });
        }
    };
    let root = if version.contains('/') { format!("/apis/{version}") } else { format!("/api/{version}") };
    let namespace = text("/metadata/namespace").unwrap_or("default");
    Ok(if namespaced { format!("{root}/namespaces/{namespace}/{plural}/{name}") } else { format!("{root}/{plural}/{name}") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn resource_paths_include_api_group_and_namespace() {
        let path = |v| resource_path(&v).expect("known kind");
        let role =
            json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "system:coredns"}});
        assert_eq!(path(role), "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:coredns");
        let service =
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "kube-dns", "namespace": "kube-system"}});
        assert_eq!(path(service), "/api/v1/namespaces/kube-system/services/kube-dns");
        assert!(resource_path(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}})).is_err());
        assert!(resource_path(&json!({"kind": "Service"})).is_err());
    }

    #[test]
    fn an_object_is_outdated_when_its_document_changes() {
        let document = |size| json!({"metadata": {"name": "a"}, "size": size});
        let object = annotated(document(10));
        assert!(is_applied(&document(10), &object) && !is_applied(&document(20), &object));
    }

    #[test]
    fn every_add_on_object_has_an_api_resource_path() {
        let plan = ktcw_model::plan::samples::plan("lab", 1, 1, ktcw_model::plan::Accel::Tcg);
        for addon in &plan.addons {
            for object in documents(&addon.manifest).unwrap_or_else(|error| panic!("{}: {error}", addon.name)) {
                resource_path(&object).unwrap_or_else(|error| panic!("{}: {error}", addon.name));
            }
        }
    }

    #[test]
    fn a_manifest_splits_into_its_documents() {
        let text = "# words\napiVersion: v1\nkind: Namespace\nmetadata:\n  name: a\n---\napiVersion: v1\nkind: Service\nmetadata: {name: b}\n";
        let all = documents(text).expect("parses");
        assert_eq!(all.iter().map(|d| d["kind"].as_str()).collect::<Vec<_>>(), [Some("Namespace"), Some("Service")]);
    }
}
