//! Recognizes an application that the user has installed by hand, so that a series can tell whether its earlier results still apply.
//!
//! Digests of fingerprints are saved. So the objects stay the JSON that the API has sent, whatever fields our types know.

use crate::access::pods::owner;
use crate::access::scope::Scope;
use futures::future::try_join_all;
use ktcw_adapters::kube::{Api, ApiError};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Reads what defines the installation, without what changes by itself.
pub(super) async fn fingerprint(api: &Api, scope: &Scope) -> Result<Value, ApiError> {
    let workloads = ["deployments", "statefulsets", "daemonsets"].map(|resource| list(api, scope, "/apis/apps/v1", resource));
    let mut objects = try_join_all(workloads).await?.concat();
    for resource in ["configmaps", "secrets", "services"] {
        objects.extend(list(api, scope, "/api/v1", resource).await?);
    }
    let mut parts = BTreeSet::new();
    for object in &objects {
        parts.insert(json!([object["metadata"]["uid"], object["spec"], object["data"]]).to_string());
    }
    for pod in scope.pods(api, "").await? {
        let Some(owner) = owner(&pod) else { continue };
        for container in pod.spec.iter().flat_map(|spec| &spec.containers) {
            parts.insert(json!([owner, container.image, container.command, container.args, container.env]).to_string());
        }
        // A tag may have been loaded again.
        let statuses = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        parts.extend(statuses.map(|container| container.image_id.clone()));
    }
    Ok(json!(parts))
}

/// Lists a resource in the application's namespaces. `group` is the path of its API group, such as `/api/v1`.
async fn list(api: &Api, scope: &Scope, group: &str, resource: &str) -> Result<Vec<Value>, ApiError> {
    let lists =
        scope.namespaces.iter().map(async |namespace| api.list(&format!("{group}/namespaces/{namespace}/{resource}")).await);
    Ok(try_join_all(lists).await?.concat())
}
