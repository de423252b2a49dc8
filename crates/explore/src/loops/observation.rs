//! Looks at the installed application, so that a series can plan its faults, and tell whether its earlier results still apply.
//!
//! Digests of fingerprints are saved. So the objects stay the JSON that the API has sent, whatever fields our types know.

use futures::future::try_join_all;
use k8s_openapi::api::core::v1::Pod;
use ktcw_adapters::kube::{Api, ApiError, retry_read};
use ktcw_application::access::pods::owner;
use ktcw_application::access::scope::Scope;
use ktcw_application::setup::inputs::{digest, script_digests};
use ktcw_drill::runner::Runner;
use ktcw_engine::error::OpError;
use ktcw_engine::records::snapshot::Name;
use ktcw_engine::snapshot::lookup;
use ktcw_fault::kube::Kube as _;
use ktcw_fault::model::view::{ClusterView, MemberView};
use ktcw_judge::file::drill::Drill;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Returns a digest that changes with the drill, its scripts and its application. If the drill has no setup, it must restore
/// `start` to look at the application.
pub(super) async fn digest_of(runner: &mut Runner<'_>, drill: &Drill, start: &Name) -> Result<String, OpError> {
    let application = match &drill.setup {
        // A setup that has run again may have installed something else under the same name.
        Some(_) => json!((start, lookup::named(&runner.testbed.cluster.session.dir, start)?.taken)),
        None => {
            runner.restore(start).await?;
            let context = runner.testbed.context()?;
            let scope = Scope::of(drill);
            retry_read(|| fingerprint(&context.kube.fresh, &scope)).await.map_err(OpError::failed)?
        }
    };
    digest(&(drill, script_digests(drill)?, application))
}

/// Reads the pods of the drill's namespaces, and the nodes.
pub(super) async fn observe(runner: &Runner<'_>, drill: &Drill) -> Result<(Vec<Pod>, ClusterView), OpError> {
    let context = runner.testbed.context()?;
    let scope = Scope::of(drill);
    let members = context.etcd_cluster.nodes().into_iter().map(MemberView::unknown).collect();
    let cluster = context.kube.view().await.map_err(OpError::failed)?.complete(ClusterView { members, ..ClusterView::default() });
    Ok((retry_read(|| scope.pods(&context.kube.fresh, "")).await.map_err(OpError::failed)?, cluster))
}

/// Reads what defines the installation, without what changes by itself.
async fn fingerprint(api: &Api, scope: &Scope) -> Result<Value, ApiError> {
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
