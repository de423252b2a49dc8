//! Installs, updates and resets add-ons. After the installation, their objects belong to the user.
//!
//! A ConfigMap records the manifest that each add-on was installed from. It tells an object that the user deleted from one that was never
//! created, and it is restored together with the objects.

use super::apply::documents;
use super::{Api, ApiError, merge, objects, resource_path};
use futures::future::try_join_all;
use ktcw_model::plan::{AddonPlan, Plan};
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::time::Duration;

fn record(addon: &AddonPlan) -> Value {
    let metadata = json!({ "name": format!("ktcw-addon-{}", addon.name), "namespace": "kube-system" });
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": { "manifest": addon.manifest } })
}

impl Api {
    /// Succeeds if all workloads of an add-on are ready. `nodes`: the number of kubelets.
    pub async fn addon_ready(
        &self,
        address: Ipv4Addr,
        addon: &AddonPlan,
        nodes: u64,
        deadline: Duration,
    ) -> Result<(), ApiError> {
        for workload in &addon.workloads {
            if !objects::is_workload_ready(workload, &self.get_json(address, &workload.path(), deadline).await?, nodes) {
                return Err(ApiError::NotYet { what: format!("{} of the add-on {} is not ready", workload.name, addon.name) });
            }
        }
        Ok(())
    }

    /// Succeeds if all add-ons are ready, except those whose workload the user has deleted.
    pub async fn workloads_ready(&self, address: Ipv4Addr, plan: &Plan, deadline: Duration) -> Result<(), ApiError> {
        // One after the other: this is polled while the cluster is busy starting, and the status should not jump between add-ons.
        for addon in &plan.addons {
            match self.addon_ready(address, addon, plan.kubelets().count() as u64, deadline).await {
                Err(ApiError::Status { status: 404, .. }) => {}
                other => other?,
            }
        }
        Ok(())
    }

    /// Empty if the add-on is not installed.
    async fn installed_manifest(&self, address: Ipv4Addr, addon: &AddonPlan, deadline: Duration) -> Result<String, ApiError> {
        let record = self.find(address, &resource_path(&record(addon))?, deadline).await?.unwrap_or_default();
        Ok(record["data"]["manifest"].as_str().unwrap_or_default().to_owned())
    }

    /// Whether all add-ons were installed from their planned manifests.
    pub async fn addons_present(&self, address: Ipv4Addr, plan: &Plan, deadline: Duration) -> bool {
        let installed = try_join_all(plan.addons.iter().map(|addon| self.installed_manifest(address, addon, deadline))).await;
        installed.is_ok_and(|installed| installed.iter().eq(plan.addons.iter().map(|addon| &addon.manifest)))
    }

    /// Installs an add-on, or makes the changes since its last manifest. `definitions`: a manifest of standard APIs that it needs.
    pub async fn install_addon(
        &self,
        address: Ipv4Addr,
        addon: &AddonPlan,
        definitions: &str,
        deadline: Duration,
    ) -> Result<(), ApiError> {
        let installed = self.installed_manifest(address, addon, deadline).await?;
        if installed == addon.manifest {
            return Ok(());
        }
        if installed.is_empty() {
            self.create_missing(address, definitions, deadline).await?;
        }
        let installed = documents(&installed)?;
        for new in documents(&addon.manifest)? {
            let path = resource_path(&new)?;
            match installed.iter().find(|old| resource_path(old).as_ref() == Ok(&path)) {
                Some(old) if *old == new => {}
                Some(old) => {
                    if let Some(mut live) = self.find(address, &path, deadline).await? {
                        merge::update(&mut live, old, &new);
                        self.replace(address, &path, &live, deadline).await?;
                    }
                }
                None => match self.apply_object(address, &new, false, deadline).await {
                    // The user's own version of the object stays.
                    Err(ApiError::Status { status: 409, .. }) => {}
                    other => other?,
                },
            }
        }
        self.apply_object(address, &record(addon), true, deadline).await
    }

    /// Other software may have installed the same standard APIs, perhaps in a newer version.
    async fn create_missing(&self, address: Ipv4Addr, definitions: &str, deadline: Duration) -> Result<(), ApiError> {
        for document in documents(definitions)? {
            if self.find(address, &resource_path(&document)?, deadline).await?.is_none() {
                self.apply_object(address, &document, false, deadline).await?;
            }
        }
        Ok(())
    }

    /// The user's changes to an add-on, such as `ConfigMap coredns was edited`.
    pub async fn addon_changes(&self, address: Ipv4Addr, addon: &AddonPlan, deadline: Duration) -> Result<Vec<String>, ApiError> {
        let mut changes = Vec::new();
        for document in documents(&addon.manifest)? {
            let change = match self.find(address, &resource_path(&document)?, deadline).await? {
                None => "is missing",
                Some(live) if merge::is_edited(&live, &document) => "was edited",
                Some(_) => continue,
            };
            let [kind, name] = [&document["kind"], &document["metadata"]["name"]].map(|text| text.as_str().unwrap_or_default());
            changes.push(format!("{kind} {name} {change}"));
        }
        Ok(changes)
    }

    /// Undoes the changes that [`Api::addon_changes`] lists.
    pub async fn reset_addon(
        &self,
        address: Ipv4Addr,
        addon: &AddonPlan,
        definitions: &str,
        deadline: Duration,
    ) -> Result<(), ApiError> {
        self.create_missing(address, definitions, deadline).await?;
        for document in documents(&addon.manifest)? {
            let path = resource_path(&document)?;
            if let Some(live) = self.find(address, &path, deadline).await? {
                if !merge::is_edited(&live, &document) {
                    continue;
                }
                let mut original = document.clone();
                original["metadata"]["resourceVersion"] = live["metadata"]["resourceVersion"].clone();
                // One empty entry makes the API forget who has set which field.
                original["metadata"]["managedFields"] = json!([{}]);
                // Deleting one of these would also delete the user's objects.
                let has_content = document["kind"] == "Namespace" || document["kind"] == "CustomResourceDefinition";
                match self.replace(address, &path, &original, deadline).await {
                    // An immutable field differs.
                    Err(ApiError::Status { status: 422, .. }) if !has_content => self.delete(address, &path, deadline).await?,
                    other => other?,
                }
            }
            self.apply_object(address, &document, true, deadline).await?;
        }
        self.apply_object(address, &record(addon), true, deadline).await
    }
}
