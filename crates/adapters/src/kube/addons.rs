//! Installs, updates and resets add-ons. After the installation, their objects belong to the user.
//!
//! A ConfigMap records the manifest that each add-on was installed from. It tells an object that the user deleted from one that was never
//! created, and it is restored together with the objects.

use super::apply::documents;
use super::{Api, ApiError, objects};
use crate::kube::apply::Identity;
use crate::kube::user_edits;
use futures::future::try_join_all;
use ktcw_model::plan::{AddonPlan, Plan, Workload};
use serde_json::{Value, json};

/// Returns the ConfigMap that records the add-on's manifest.
fn record(addon: &AddonPlan) -> Value {
    let metadata = json!({ "name": format!("ktcw-addon-{}", addon.name), "namespace": "kube-system" });
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "manifest": addon.manifest } })
}

/// Returns the first error among the answers about an add-on's workloads. A deleted workload must not hide one that is not ready.
fn readiness(answers: Vec<Result<(), ApiError>>) -> Result<(), ApiError> {
    let errors = answers.into_iter().filter_map(Result::err);
    errors.min_by_key(|error| matches!(error, ApiError::Status { status: 404, .. })).map_or(Ok(()), Err)
}

impl Api {
    /// Succeeds if all workloads of an add-on are ready. `nodes` is the number of kubelets.
    ///
    /// # Errors
    /// [`ApiError::NotYet`] names the first workload that is not ready; status 404 means that one does not exist, and all others are
    /// ready. Also the [request errors](Api#errors).
    pub async fn addon_ready(&self, addon: &AddonPlan, nodes: u64) -> Result<(), ApiError> {
        let mut answers = Vec::new();
        for workload in &addon.workloads {
            let answer = self.workload_ready(addon, workload, nodes).await;
            let is_unreachable = matches!(answer, Err(ApiError::NoAnswer { .. }));
            answers.push(answer);
            if is_unreachable {
                break;
            }
        }
        readiness(answers)
    }

    async fn workload_ready(&self, addon: &AddonPlan, workload: &Workload, nodes: u64) -> Result<(), ApiError> {
        let object = self.get_json(&workload.path()).await?;
        if !objects::is_workload_ready(workload, &object, nodes) {
            return Err(ApiError::NotYet { what: format!("{} of the add-on {} is not ready", workload.name, addon.name) });
        }
        Ok(())
    }

    /// Succeeds if all add-ons are ready, apart from the workloads that the user has deleted.
    pub(crate) async fn workloads_ready(&self, plan: &Plan) -> Result<(), ApiError> {
        // One after the other: this is polled while the cluster is busy starting, and the status should not jump between add-ons.
        for addon in &plan.addons {
            match self.addon_ready(addon, plan.kubelets().count() as u64).await {
                Err(ApiError::Status { status: 404, .. }) => {}
                other => other?,
            }
        }
        Ok(())
    }

    /// Returns the manifest that the add-on was installed from. It is empty if the add-on is not installed.
    async fn installed_manifest(&self, addon: &AddonPlan) -> Result<String, ApiError> {
        let record = self.find(&record(addon)).await?.unwrap_or_default();
        Ok(record["data"]["manifest"].as_str().unwrap_or_default().to_owned())
    }

    /// Whether all add-ons were installed from their planned manifests.
    pub(crate) async fn addons_present(&self, plan: &Plan) -> bool {
        let installed = try_join_all(plan.addons.iter().map(|addon| self.installed_manifest(addon))).await;
        installed.is_ok_and(|installed| installed.iter().eq(plan.addons.iter().map(|addon| &addon.manifest)))
    }

    /// Installs an add-on, or makes the changes since its last manifest. The user's edits and deletions stay.
    /// `definitions` is a manifest of the standard APIs that the add-on needs; only the first installation creates missing ones.
    /// Objects that the new manifest no longer has are not deleted.
    ///
    /// # Errors
    /// [`ApiError::Invalid`] if a manifest is not YAML, status 409 if an object changes during its update. Also the
    /// [request errors](Api#errors). The manifest is recorded last, so another call continues the work.
    pub async fn install_addon(&self, addon: &AddonPlan, definitions: &str) -> Result<(), ApiError> {
        let installed = self.installed_manifest(addon).await?;
        if installed == addon.manifest {
            return Ok(());
        }
        if installed.is_empty() {
            self.create_missing(definitions).await?;
        }
        let installed = documents(&installed)?;
        for new in documents(&addon.manifest)? {
            match installed.iter().find(|old| Identity::of(old) == Identity::of(&new)) {
                Some(old) if *old == new => {}
                Some(old) => {
                    if let Some(mut live) = self.find(&new).await? {
                        user_edits::update(&mut live, old, &new);
                        self.replace(&live).await?;
                    }
                }
                None => match self.apply(&new).await {
                    // The user's own version of the object stays.
                    Err(ApiError::Status { status: 409, .. }) => {}
                    other => other?,
                },
            }
        }
        self.force_apply(&record(addon)).await
    }

    /// Creates the objects of a manifest that do not exist yet.
    /// Other software may have installed the same standard APIs, perhaps in a newer version.
    async fn create_missing(&self, definitions: &str) -> Result<(), ApiError> {
        for document in documents(definitions)? {
            if self.find(&document).await?.is_none() {
                self.apply(&document).await?;
            }
        }
        Ok(())
    }

    /// The user's changes to an add-on, such as `ConfigMap coredns was edited`.
    ///
    /// # Errors
    /// [`ApiError::Invalid`] if the manifest is not YAML. Also the [request errors](Api#errors).
    pub async fn addon_changes(&self, addon: &AddonPlan) -> Result<Vec<String>, ApiError> {
        let mut changes = Vec::new();
        for document in documents(&addon.manifest)? {
            let change = match self.find(&document).await? {
                None => "is missing",
                Some(live) if user_edits::is_edited(&live, &document) => "was edited",
                Some(_) => continue,
            };
            let Identity { kind, name, .. } = Identity::of(&document);
            changes.push(format!("{kind} {name} {change}"));
        }
        Ok(changes)
    }

    /// Undoes the changes that [`Api::addon_changes`] lists.
    ///
    /// # Errors
    /// [`ApiError::Invalid`] if a manifest is not YAML, status 409 if an object changes at the same time, and 422 if a Namespace or
    /// CustomResourceDefinition differs in an immutable field. Also the [request errors](Api#errors). Earlier objects stay reset.
    pub async fn reset_addon(&self, addon: &AddonPlan, definitions: &str) -> Result<(), ApiError> {
        self.create_missing(definitions).await?;
        for document in documents(&addon.manifest)? {
            if let Some(live) = self.find(&document).await? {
                if !user_edits::is_edited(&live, &document) {
                    continue;
                }
                self.discard_edits(&live, &document).await?;
            }
            self.force_apply(&document).await?;
        }
        self.force_apply(&record(addon)).await
    }

    /// Replaces an edited object with its document. If an immutable field differs, deletes it instead, and the caller recreates it.
    async fn discard_edits(&self, live: &Value, document: &Value) -> Result<(), ApiError> {
        let mut original = document.clone();
        original["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
        // One empty entry makes the API forget who has set which field.
        original["metadata"]["managedFields"] = json!([{}]);
        // Deleting one of these would also delete the user's objects.
        let has_content = matches!(Identity::of(document).kind, "Namespace" | "CustomResourceDefinition");
        match self.replace(&original).await {
            Err(ApiError::Status { status: 422, .. }) if !has_content => self.delete(document).await,
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_workload_does_not_hide_one_that_is_not_ready() {
        let deleted = Err(ApiError::Status { address: [10, 0, 0, 1].into(), status: 404, body: String::new() });
        let starting = Err(ApiError::NotYet { what: "speaker".to_owned() });
        assert_eq!(readiness(vec![deleted.clone(), starting.clone()]), starting);
        assert_eq!(readiness(vec![deleted.clone(), Ok(())]), deleted);
        assert_eq!(readiness(vec![Ok(()), Ok(())]), Ok(()));
    }
}
