//! Creates, reads and deletes objects of any kind. Objects of a namespaced kind must name their namespace.

use super::{Api, ApiError, if_exists, invalid};
use kube::api::{ApiResource, DeleteParams, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use serde::Deserialize as _;
use serde_json::{Value, json};

/// Our name in the `managedFields` of objects.
pub(super) const FIELD_MANAGER: &str = "ktcw-vm";

/// Returns the documents of a YAML manifest as JSON, without those that have only comments.
pub(super) fn documents(manifest: &str) -> Result<Vec<Value>, ApiError> {
    let parts = manifest.split("\n---\n").filter(|part| part.lines().any(|l| !l.trim().is_empty() && !l.starts_with('#')));
    parts.map(|part| serde_saphyr::from_str(part).map_err(|error| invalid("manifest", error))).collect()
}

/// What tells an object from all others. A part that the object lacks is empty.
#[derive(PartialEq, Eq)]
pub(super) struct Identity<'a> {
    pub kind: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
}

impl Identity<'_> {
    pub(super) fn of(object: &Value) -> Identity<'_> {
        let metadata = &object["metadata"];
        Identity {
            kind: object["kind"].as_str().unwrap_or_default(),
            namespace: metadata["namespace"].as_str().unwrap_or_default(),
            name: metadata["name"].as_str().unwrap_or_default(),
        }
    }
}

/// Returns the API resource that serves objects of this kind and version.
fn resource(object: &Value) -> ApiResource {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, Identity::of(object).kind))
}

impl Api {
    /// Returns a client for the object's collection, and the object's name.
    fn locate<'a>(&self, object: &'a Value) -> (kube::Api<DynamicObject>, &'a str) {
        let Identity { namespace, name, .. } = Identity::of(object);
        let collection = if namespace.is_empty() {
            kube::Api::all_with(self.client(), &resource(object))
        } else {
            kube::Api::namespaced_with(self.client(), namespace, &resource(object))
        };
        (collection, name)
    }

    /// Returns the live version of an object, or `None` if it does not exist.
    pub async fn find(&self, object: &Value) -> Result<Option<Value>, ApiError> {
        let (collection, name) = self.locate(object);
        Ok(if_exists(self.send(collection.get(name)).await)?.map(|live| json!(live)))
    }

    /// Replaces the whole object. Fails with status 409 unless `object` has the current resource version.
    pub(super) async fn replace(&self, object: &Value) -> Result<(), ApiError> {
        let (collection, name) = self.locate(object);
        let object = DynamicObject::deserialize(object).map_err(|error| invalid("manifest", error))?;
        let options = PostParams { field_manager: Some(FIELD_MANAGER.to_owned()), ..PostParams::default() };
        self.send(collection.replace(name, &options, &object)).await.map(drop)
    }

    /// Requests the deletion, and does not wait until the object is gone.
    ///
    /// # Errors
    /// The [request errors](Api#errors). A missing object is not an error.
    pub async fn delete(&self, object: &Value) -> Result<(), ApiError> {
        let (collection, name) = self.locate(object);
        if_exists(self.send(collection.delete(name, &DeleteParams::default())).await).map(drop)
    }

    /// Removes an object at once, without its grace period and its finalizers. Use it only for objects of our own.
    ///
    /// # Errors
    /// The [request errors](Api#errors). A missing object is not an error.
    pub async fn purge(&self, object: &Value) -> Result<(), ApiError> {
        let (collection, name) = self.locate(object);
        let answer = if_exists(self.send(collection.delete(name, &DeleteParams::default().grace_period(0))).await)?;
        if answer.and_then(|answer| answer.left()).is_some_and(|left| left.metadata.finalizers.is_some()) {
            if_exists(self.merge_patch(object, &json!({ "metadata": { "finalizers": null } })).await)?;
        }
        Ok(())
    }

    /// Changes some fields of an object with a JSON merge patch.
    pub async fn merge_patch(&self, object: &Value, patch: &Value) -> Result<(), ApiError> {
        let (collection, name) = self.locate(object);
        self.send(collection.patch(name, &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }

    /// Creates or updates an object with server-side apply. This overwrites the values that other managers have given to its fields.
    pub async fn force_apply(&self, object: &Value) -> Result<(), ApiError> {
        self.apply_with(object, PatchParams::apply(FIELD_MANAGER).force()).await
    }

    /// Like [`Api::force_apply`], but fails with status 409 and changes nothing if another manager has set a field to another value.
    pub(super) async fn apply(&self, object: &Value) -> Result<(), ApiError> {
        self.apply_with(object, PatchParams::apply(FIELD_MANAGER)).await
    }

    async fn apply_with(&self, object: &Value, options: PatchParams) -> Result<(), ApiError> {
        let (collection, name) = self.locate(object);
        self.send(collection.patch(name, &options, &Patch::Apply(object))).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// `kube` guesses the plural, and the scope follows from the manifest. Review new lines of the snapshot.
    #[test]
    fn every_add_on_object_has_a_resource_and_a_scope() {
        let plan = ktcw_model::plan::samples::plan("lab", 1, 2, ktcw_model::plan::Accel::Tcg);
        let objects = plan.addons.iter().flat_map(|addon| documents(&addon.manifest).expect("YAML"));
        let line = |object| format!("{} namespaced={}\n", resource(&object).plural, !Identity::of(&object).namespace.is_empty());
        insta::assert_snapshot!(objects.map(line).collect::<BTreeSet<_>>().into_iter().collect::<String>());
    }

    #[test]
    fn a_manifest_splits_into_its_documents() {
        let text = "# words\napiVersion: v1\nkind: Namespace\nmetadata:\n  name: a\n---\napiVersion: v1\nkind: Service\nmetadata: {name: b}\n";
        let all = documents(text).expect("parses");
        assert_eq!(all.iter().map(|d| d["kind"].as_str()).collect::<Vec<_>>(), [Some("Namespace"), Some("Service")]);
    }
}
