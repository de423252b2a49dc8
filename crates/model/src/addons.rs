//! The add-ons: workloads that `up` installs through the API. Their programs are listed in `crates/image/src/inputs/addon_programs.rs`.

use serde::{Deserialize, Serialize};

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
    pub(crate) manifest: &'static str,
    /// What must be ready: kind, namespace and name.
    pub(crate) workloads: &'static [(Kind, &'static str, &'static str)],
}

macro_rules! manifest {
    ($file:literal) => {
        include_str!(concat!("../../../cloud-init/addons/", $file))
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Deployment,
    /// Runs on every Node.
    DaemonSet,
}
