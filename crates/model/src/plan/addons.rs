//! The add-ons: workloads that `up` installs through the API. One entry of `ADDONS` describes each of them. Their programs are listed in
//! `crates/image/src/addons.rs`.

use super::{AddressPlan, Versions};
use crate::spec::ClusterSpec;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What an add-on consists of.
pub struct Addon {
    /// For `--addons`, and in the ids of its checks.
    pub name: &'static str,
    pub about: &'static str,
    /// Whether the user can leave it out.
    pub optional: bool,
    /// Whether it is installed unless the user decides otherwise. It must need less than 40 MiB on each worker at rest.
    pub default: bool,
    /// A template. `{{ … }}` stands for a value of `fill`.
    manifest: &'static str,
    /// What must be ready: kind, namespace and name.
    workloads: &'static [(Kind, &'static str, &'static str)],
}

macro_rules! manifest {
    ($file:literal) => {
        include_str!(concat!("../../../../cloud-init/addons/", $file))
    };
}

/// They are installed at the same time, so one must not need the objects of another.
pub const ADDONS: &[Addon] = &[
    Addon {
        name: "dns",
        about: "DNS inside the cluster (CoreDNS)",
        optional: false,
        default: true,
        manifest: manifest!("coredns.yaml"),
        workloads: &[(Kind::Deployment, "kube-system", "coredns")],
    },
    Addon {
        name: "witness",
        about: "smoke-test pods for `verify`",
        optional: false,
        default: true,
        manifest: manifest!("witness.yaml"),
        workloads: &[(Kind::DaemonSet, "ktcw-system", "witness")],
    },
    Addon {
        name: "storage",
        about: "volumes for PersistentVolumeClaims (local-path-provisioner)",
        optional: true,
        default: true,
        manifest: manifest!("storage.yaml"),
        workloads: &[(Kind::Deployment, "local-path-storage", "local-path-provisioner")],
    },
    Addon {
        name: "metrics",
        about: "`kubectl top` and autoscaling (metrics-server)",
        optional: true,
        default: false,
        manifest: manifest!("metrics.yaml"),
        workloads: &[(Kind::Deployment, "kube-system", "metrics-server")],
    },
    Addon {
        name: "network-policies",
        about: "enforcement of NetworkPolicies (kube-network-policies)",
        optional: true,
        default: false,
        manifest: manifest!("network-policies.yaml"),
        workloads: &[(Kind::DaemonSet, "kube-system", "kube-network-policies")],
    },
    Addon {
        name: "load-balancer",
        about: "addresses for services of type LoadBalancer (MetalLB)",
        optional: true,
        default: false,
        manifest: manifest!("load-balancer.yaml"),
        workloads: &[(Kind::Deployment, "metallb-system", "controller"), (Kind::DaemonSet, "metallb-system", "speaker")],
    },
    Addon {
        name: "ingress",
        about: "HTTP routing for Ingresses and the Gateway API (Traefik)",
        optional: true,
        default: false,
        manifest: manifest!("ingress.yaml"),
        workloads: &[(Kind::Deployment, "traefik", "traefik")],
    },
];

/// The names of the optional add-ons.
pub fn optional() -> impl Iterator<Item = &'static Addon> {
    ADDONS.iter().filter(|addon| addon.optional)
}

/// An add-on of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddonPlan {
    pub name: String,
    /// YAML documents, in the order in which they are applied.
    pub manifest: String,
    pub workloads: Vec<Workload>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Deployment,
    /// Runs on every Node.
    DaemonSet,
}

/// A workload that must be ready for the add-on to work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    pub kind: Kind,
    pub namespace: String,
    pub name: String,
}

impl Workload {
    /// Its path in the API.
    pub fn path(&self) -> String {
        let kind = match self.kind {
            Kind::Deployment => "deployments",
            Kind::DaemonSet => "daemonsets",
        };
        format!("/apis/apps/v1/namespaces/{}/{kind}/{}", self.namespace, self.name)
    }
}

/// The add-ons of a cluster. Empty without a kubelet, which would run them.
pub(super) fn addons(spec: &ClusterSpec, addresses: &AddressPlan, versions: &Versions) -> Vec<AddonPlan> {
    let wanted = |addon: &&Addon| !addon.optional || spec.settings.has_addon(addon.name);
    let plan = |addon: &Addon| AddonPlan {
        name: addon.name.to_owned(),
        manifest: fill(addon.manifest, spec, addresses, versions),
        workloads: addon
            .workloads
            .iter()
            .map(|&(kind, namespace, name)| Workload { kind, namespace: namespace.to_owned(), name: name.to_owned() })
            .collect(),
    };
    if spec.kubelet_nodes().is_empty() {
        return Vec::new();
    }
    ADDONS.iter().filter(wanted).map(plan).collect()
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
        .replace("{{ root_disk_gib }}", &spec.machines.root_disk_gib.to_string())
        .replace("{{ image coredns }}", &format!("localhost/ktcw/coredns:{}", versions.coredns))
        .replace("{{ image pause }}", &format!("localhost/ktcw/pause:{}", versions.pause));
    for (program, version) in &versions.addons {
        text = text.replace(&format!("{{{{ image {program} }}}}"), &format!("localhost/ktcw/{program}:{version}"));
    }
    text
}

/// Add-ons respect the configured taints, unless that would leave them no Node.
fn tolerations(spec: &ClusterSpec) -> serde_json::Value {
    let taints: Vec<_> = spec.kubelet_nodes().iter().map(|node| spec.taints_of(node)).collect();
    let has_free_node = taints.iter().any(Vec::is_empty);
    let keys: BTreeSet<&String> = taints.iter().flatten().filter(|_| !has_free_node).map(|taint| &taint.key).collect();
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
