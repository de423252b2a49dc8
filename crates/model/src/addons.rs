//! The add-ons: workloads that `up` installs through the API. Their programs are listed in `crates/image/src/inputs/addon_programs.rs`.

use serde::{Deserialize, Serialize};

/// What an add-on consists of.
pub struct Addon {
    /// The add-on's name, for `--addons` and in the ids of its checks.
    pub name: &'static str,
    /// Whether the user can leave it out.
    pub(crate) optional: bool,
    /// Whether it is installed unless the user decides otherwise. It must need less than 40 MiB on each worker at rest.
    pub(crate) default: bool,
    /// The template of its manifest. `plan/addons.rs` fills in each `{{ … }}`.
    pub(crate) manifest: &'static str,
    /// The kind, namespace and name of each workload that must be ready.
    pub(crate) workloads: &'static [(WorkloadKind, &'static str, &'static str)],
}

macro_rules! manifest {
    ($file:literal) => {
        include_str!(concat!("../../../cloud-init/addons/", $file))
    };
}

/// All add-ons. They are installed at the same time, so one must not need the objects of another.
pub(crate) const ADDONS: &[Addon] = &[
    // DNS inside the cluster (CoreDNS)
    Addon {
        name: "dns",
        optional: false,
        default: true,
        manifest: manifest!("coredns.yaml"),
        workloads: &[(WorkloadKind::Deployment, "kube-system", "coredns")],
    },
    // Smoke-test pods for `verify`
    Addon {
        name: "witness",
        optional: false,
        default: true,
        manifest: manifest!("witness.yaml"),
        workloads: &[(WorkloadKind::DaemonSet, "ktcw-system", "witness")],
    },
    // Volumes for PersistentVolumeClaims (local-path-provisioner)
    Addon {
        name: "storage",
        optional: true,
        default: true,
        manifest: manifest!("storage.yaml"),
        workloads: &[(WorkloadKind::Deployment, "local-path-storage", "local-path-provisioner")],
    },
    // `kubectl top` and autoscaling (metrics-server)
    Addon {
        name: "metrics",
        optional: true,
        default: false,
        manifest: manifest!("metrics.yaml"),
        workloads: &[(WorkloadKind::Deployment, "kube-system", "metrics-server")],
    },
    // Enforcement of NetworkPolicies (kube-network-policies)
    Addon {
        name: "network-policies",
        optional: true,
        default: false,
        manifest: manifest!("network-policies.yaml"),
        workloads: &[(WorkloadKind::DaemonSet, "kube-system", "kube-network-policies")],
    },
    // Addresses for services of type LoadBalancer (MetalLB)
    Addon {
        name: "load-balancer",
        optional: true,
        default: false,
        manifest: manifest!("load-balancer.yaml"),
        workloads: &[
            (WorkloadKind::Deployment, "metallb-system", "controller"),
            (WorkloadKind::DaemonSet, "metallb-system", "speaker"),
        ],
    },
    // HTTP routing for Ingresses and the Gateway API (Traefik)
    Addon {
        name: "ingress",
        optional: true,
        default: false,
        manifest: manifest!("ingress.yaml"),
        workloads: &[(WorkloadKind::Deployment, "traefik", "traefik")],
    },
];

/// The add-ons that the user can leave out.
pub fn optional() -> impl Iterator<Item = &'static Addon> {
    ADDONS.iter().filter(|addon| addon.optional)
}

impl Addon {
    /// At most how many pods it adds to this many Nodes, compared with a cluster that has the default add-ons.
    pub fn extra_pods(&self, nodes: usize) -> usize {
        let pods = self.workloads.iter().map(|(kind, ..)| match kind {
            WorkloadKind::Deployment => nodes.min(1),
            WorkloadKind::DaemonSet => nodes,
        });
        if self.default { 0 } else { pods.sum() }
    }
}

/// The Kubernetes kind of an add-on's workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkloadKind {
    /// Runs a fixed number of pods.
    Deployment,
    /// Runs on every Node.
    DaemonSet,
}
