//! Fills in the manifests of a cluster's add-ons.

use super::{AddressPlan, Versions};
use crate::addons::{ADDONS, Addon, WorkloadKind};
use crate::spec::ClusterSpec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An add-on of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddonPlan {
    /// The name of its [`Addon`], such as `storage`.
    pub name: String,
    /// YAML documents, in the order in which they are applied.
    pub manifest: String,
    /// The add-on works once all of these workloads are ready.
    pub workloads: Vec<Workload>,
}

/// A workload that must be ready for the add-on to work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// The workload's kind, which determines the resource type in [`Workload::path`].
    pub kind: WorkloadKind,
    /// Its `metadata.namespace` in the manifest.
    pub namespace: String,
    /// Its `metadata.name` in the manifest.
    pub name: String,
}

impl Workload {
    /// Its path in the API.
    pub fn path(&self) -> String {
        let kind = match self.kind {
            WorkloadKind::Deployment => "deployments",
            WorkloadKind::DaemonSet => "daemonsets",
        };
        format!("/apis/apps/v1/namespaces/{}/{kind}/{}", self.namespace, self.name)
    }
}

/// The add-ons of a cluster. Empty without a kubelet, which would run them.
pub(super) fn addons(spec: &ClusterSpec, addresses: &AddressPlan, versions: &Versions) -> Vec<AddonPlan> {
    if spec.kubelet_nodes().is_empty() {
        return Vec::new();
    }
    let wanted = ADDONS.iter().filter(|addon| !addon.optional || spec.settings.has_addon(addon.name));
    wanted
        .map(|addon| AddonPlan {
            name: addon.name.to_owned(),
            manifest: fill(addon.manifest, spec, addresses, versions),
            workloads: workloads(addon),
        })
        .collect()
}

fn workloads(addon: &Addon) -> Vec<Workload> {
    let listed = addon.workloads.iter();
    listed.map(|&(kind, namespace, name)| Workload { kind, namespace: namespace.to_owned(), name: name.to_owned() }).collect()
}

/// Replaces the variables of a manifest. `{{ image NAME }}` is a container image that the node image contains.
fn fill(manifest: &str, spec: &ClusterSpec, addresses: &AddressPlan, versions: &Versions) -> String {
    let (first, last) = addresses.load_balancer();
    let failure_domain = if spec.placement.is_some() { "topology.kubernetes.io/zone" } else { "kubernetes.io/hostname" };
    let mut text = manifest
        .replace("{{ failure_domain }}", failure_domain)
        .replace("{{ tolerations }}", &tolerations(spec).to_string())
        .replace("{{ public_service_type }}", if spec.settings.has_addon("load-balancer") { "LoadBalancer" } else { "NodePort" })
        .replace("{{ dns_service }}", &addresses.dns_service().to_string())
        .replace("{{ load_balancer_addresses }}", &format!("{first}-{last}"))
        .replace("{{ volume_disk_gib }}", &spec.vms.volume_disk_gib.to_string())
        .replace("{{ image coredns }}", &format!("localhost/ktcw/coredns:{}", versions.coredns))
        .replace("{{ image pause }}", &versions.pause_image());
    for (program, version) in &versions.addons {
        text = text.replace(&format!("{{{{ image {program} }}}}"), &format!("localhost/ktcw/{program}:{version}"));
    }
    text
}

/// The tolerations of the add-ons' pods. They respect the configured taints, unless that would leave them no Node.
fn tolerations(spec: &ClusterSpec) -> serde_json::Value {
    let taints: Vec<_> = spec.kubelet_nodes().iter().map(|node| spec.taints_of(node)).collect();
    if taints.iter().any(Vec::is_empty) {
        return serde_json::json!([]);
    }
    let keys: BTreeSet<&String> = taints.iter().flatten().map(|taint| &taint.key).collect();
    keys.into_iter().map(|key| serde_json::json!({ "key": key, "operator": "Exists" })).collect()
}

#[cfg(test)]
mod tests {
    use crate::plan::samples;

    #[test]
    fn every_variable_of_the_manifests_has_a_value() {
        for addon in samples::plan_with_all_addons().addons {
            let left: Vec<&str> = addon.manifest.lines().filter(|line| line.contains("{{ ")).collect();
            assert!(left.is_empty(), "{}: {left:?}", addon.name);
            assert!(!addon.workloads.is_empty(), "{}", addon.name);
        }
    }
}
