//! Puts the shop into a cluster, and takes it out again.

use super::{NAMESPACE, PORT, reference};
use futures::future::try_join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use ktcw_adapters::kube::{Api, ApiError};
use ktcw_engine::OpError;
use ktcw_model::plan::Plan;
use ktcw_model::wait::{Readiness, until};
use serde_json::{Value, json};
use std::time::Duration;

/// The namespace has this label, so that a user's namespace of the same name is never touched.
const LABEL: &str = "ktcw-vm/lab";
/// The add-on that provides the shop's volumes.
pub(crate) const ADDON: &str = "storage";
const POLL: Duration = Duration::from_millis(250);
const START_TIMEOUT: Duration = Duration::from_secs(180);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(90);

/// What a cluster lacks to run the shop, if anything.
pub(crate) fn lacking(plan: &Plan) -> Option<&'static str> {
    let takes_ordinary_pods = |node| plan.spec.taints_of(node).iter().all(|taint| taint.effect == "PreferNoSchedule");
    if !plan.workers().any(|worker| takes_ordinary_pods(&worker.name)) {
        return Some("a worker without a taint for its shop");
    }
    if !plan.spec.network.cni.is_built_in() {
        return Some("the built-in pod network for its shop");
    }
    (!plan.addons.iter().any(|addon| addon.name == ADDON)).then_some("the add-on storage for its shop")
}

/// The number of replicas of `orders`.
pub(crate) fn stores(plan: &Plan) -> usize {
    plan.workers().count().min(2)
}

/// The shop's objects, beginning with the namespace.
fn objects(plan: &Plan) -> Result<Vec<Value>, OpError> {
    let values = [
        ("web/order", json!(include_str!("web/order.sh"))),
        ("web/list", json!(include_str!("web/list.sh"))),
        ("orders/order", json!(include_str!("orders/order.sh"))),
        ("orders/list", json!(include_str!("orders/list.sh"))),
        ("image", json!(plan.resolved.image.versions.pause_image())),
        ("stores", json!(stores(plan))),
        ("port", json!(PORT)),
    ];
    let mut manifest = include_str!("manifest.yaml").to_owned();
    for (name, value) in values {
        manifest = manifest.replace(&format!("\"{{{{ {name} }}}}\""), &value.to_string());
    }
    serde_saphyr::from_str(&manifest).map_err(OpError::failed)
}

fn namespace() -> Value {
    json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": NAMESPACE } })
}

/// Who has made the shop's namespace.
#[derive(PartialEq, Eq)]
enum Owner {
    Nobody,
    Lab,
    User,
}

async fn owner(api: &Api) -> Result<Owner, ApiError> {
    Ok(match api.find(&namespace()).await? {
        None => Owner::Nobody,
        Some(live) if live["metadata"]["labels"].get(LABEL).is_some() => Owner::Lab,
        Some(_) => Owner::User,
    })
}

/// Refuses a cluster that cannot give the shop its volumes, or in which the user has a namespace with the shop's name.
pub(crate) async fn ensure_has_room(api: &Api, plan: &Plan) -> Result<(), OpError> {
    let class = json!({ "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": "standard" } });
    if api.find(&class).await.map_err(OpError::failed)?.is_none() {
        let cluster = &plan.cluster;
        return Err(OpError::failed("the lab's shop needs the StorageClass standard, which the cluster does not have").hint(
            format!(
                "if up was interrupted: ktcw-vm up -c {cluster}; if you have deleted it: ktcw-vm addon reset {ADDON} -c {cluster}"
            ),
        ));
    }
    if owner(api).await.map_err(OpError::failed)? != Owner::User {
        return Ok(());
    }
    Err(OpError::usage(format!("the lab's shop needs the namespace {NAMESPACE}, which ktcw-vm has not made"))
        .hint(format!("if you can do without it: ktcw-vm -c {} kubectl delete namespace {NAMESPACE}", plan.cluster)))
}

/// Installs a new shop, in place of one that an earlier lab has left, and waits until all its pods are ready.
pub(crate) async fn install(api: &Api, plan: &Plan) -> Result<(), OpError> {
    remove(api).await?;
    let not_installed = |error: OpError| error.context("the shop could not be installed");
    for object in objects(plan)? {
        api.force_apply(&object).await.map_err(OpError::failed).map_err(not_installed)?;
    }
    let is_ready = || async {
        let stores = api.list_in::<StatefulSet>(NAMESPACE).await.map_err(|error| error.to_string())?;
        let is_complete = |set: &StatefulSet| {
            set.status.as_ref().and_then(|status| status.ready_replicas) == set.spec.as_ref().and_then(|spec| spec.replicas)
        };
        if !stores.iter().all(is_complete) {
            return Err("a pod of orders is not ready".to_owned());
        }
        super::team::ensure_rolled_out(api).await
    };
    until("its pods", START_TIMEOUT, POLL, |_| (), is_ready).await.map_err(OpError::failed).map_err(not_installed)
}

/// Deletes the shop with everything else in its namespace, and waits until its volumes are gone too.
pub(crate) async fn remove(api: &Api) -> Result<(), OpError> {
    let not_removed = |error: OpError| error.context("the shop could not be removed");
    if owner(api).await.map_err(OpError::failed).map_err(not_removed)? != Owner::Lab {
        return Ok(());
    }
    request_removal(api).await.map_err(OpError::failed).map_err(not_removed)?;
    let is_gone = || async {
        match tokio::try_join!(owner(api), api.list_all::<PersistentVolume>("")) {
            Ok((Owner::Lab, _)) => Readiness::NotYet("the namespace is still there".to_owned()),
            Ok((_, volumes)) if volumes.iter().any(is_of_the_shop) => Readiness::NotYet("a volume is still there".to_owned()),
            Ok(_) => Readiness::Ready(()),
            Err(error) => Readiness::NotYet(error.to_string()),
        }
    };
    until("its deletion", REMOVAL_TIMEOUT, POLL, |_| (), is_gone).await.map_err(OpError::failed).map_err(not_removed)
}

/// The deletion of the namespace would be enough. But its controller begins only after five seconds, and pods take as long again.
async fn request_removal(api: &Api) -> Result<(), ApiError> {
    api.delete(&namespace()).await?;
    let (pods, claims) = tokio::try_join!(api.pods_in(NAMESPACE, ""), api.list_in::<PersistentVolumeClaim>(NAMESPACE))?;
    let pods = pods.into_iter().filter_map(|pod| Some(reference("v1", "Pod", &pod.metadata.name?)));
    try_join_all(pods.map(async |pod| api.purge(&pod).await)).await?;
    let claims = claims.into_iter().filter_map(|claim| Some(reference("v1", "PersistentVolumeClaim", &claim.metadata.name?)));
    try_join_all(claims.map(async |claim| api.delete(&claim).await)).await.map(drop)
}

/// Whether a volume was made for the shop and goes with its claim. The learner may have chosen to retain one.
fn is_of_the_shop(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| {
        spec.claim_ref.as_ref().is_some_and(|claim| claim.namespace.as_deref() == Some(NAMESPACE))
            && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::Deployment;
    use ktcw_model::plan::{Accel, samples};

    #[test]
    fn the_manifest_is_complete_and_stays_in_its_namespace() {
        let objects = objects(&samples::plan("ktcw", 1, 3, Accel::Tcg)).expect("valid");
        assert!(!json!(objects).to_string().contains("{{ "));
        assert_eq!(objects[0]["metadata"], json!({ "name": NAMESPACE, "labels": { LABEL: "shop" } }));
        assert!(objects[1..].iter().all(|object| object["metadata"]["namespace"] == NAMESPACE));
        let of_kind = |kind| objects.iter().find(|object| object["kind"] == kind).expect(kind).clone();
        let stores: StatefulSet = serde_json::from_value(of_kind("StatefulSet")).expect("a StatefulSet");
        assert_eq!(stores.spec.and_then(|spec| spec.replicas), Some(2));
        serde_json::from_value::<Deployment>(of_kind("Deployment")).expect("a Deployment");
    }

    #[test]
    fn the_shop_needs_a_worker() {
        assert!(lacking(&samples::plan("ktcw", 3, 0, Accel::Tcg)).is_some());
        assert_eq!(lacking(&samples::plan("ktcw", 1, 1, Accel::Tcg)), None);
    }
}
