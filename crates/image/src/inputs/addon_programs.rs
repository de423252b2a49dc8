//! The programs of the add-ons, and the Go modules that they are built from.

use crate::inputs::{GoModule, IMAGE_PREFIX, Inputs, Target};
use std::path::{Path, PathBuf};

/// The add-ons that are not in the node image. Each is built when a cluster first asks for it, and workers load it.
pub const ON_DEMAND: [&str; 4] = ["metrics", "network-policies", "load-balancer", "ingress"];

/// A Go program of an add-on. Each becomes a container image of its own.
pub struct Program {
    /// Name of the add-on, and of its directory below `images/`.
    pub module: &'static str,
    /// The upstream module, whose version the container image gets as its tag.
    pub(crate) source: &'static str,
    pub(crate) package: &'static str,
    /// Name of the binary and of the container image.
    pub binary: &'static str,
}

/// The programs of all add-ons, whether they are in the node image or built on demand.
pub const PROGRAMS: [Program; 6] = [
    Program {
        module: "storage",
        source: "github.com/rancher/local-path-provisioner",
        package: "github.com/rancher/local-path-provisioner",
        binary: "local-path-provisioner",
    },
    Program {
        module: "metrics",
        source: "sigs.k8s.io/metrics-server",
        package: "sigs.k8s.io/metrics-server/cmd/metrics-server",
        binary: "metrics-server",
    },
    Program {
        module: "network-policies",
        source: "sigs.k8s.io/kube-network-policies",
        package: "sigs.k8s.io/kube-network-policies/cmd",
        binary: "kube-network-policies",
    },
    Program {
        module: "load-balancer",
        source: "go.universe.tf/metallb",
        package: "go.universe.tf/metallb/controller",
        binary: "metallb-controller",
    },
    Program {
        module: "load-balancer",
        source: "go.universe.tf/metallb",
        package: "go.universe.tf/metallb/speaker",
        binary: "metallb-speaker",
    },
    Program {
        module: "ingress",
        source: "github.com/traefik/traefik/v3",
        package: "github.com/traefik/traefik/v3/cmd/traefik",
        binary: "traefik",
    },
];

/// The source of `DEFINITIONS`: a Go module that the add-on pins, and text in the names of the wanted files in its `config/crd/standard`.
pub(crate) fn definitions(addon: &str) -> Option<(&'static str, &'static str)> {
    match addon {
        "ingress" => Some(("sigs.k8s.io/gateway-api", "gateway")),
        "network-policies" => Some(("sigs.k8s.io/network-policy-api", "baseline")),
        _ => None,
    }
}

impl Program {
    /// The pinned version, such as `v0.8.1`.
    pub fn version(&self) -> String {
        Inputs::embedded("").version_of(self.module, self.source)
    }

    /// Full name of its container image.
    pub fn image_name(&self) -> String {
        format!("{IMAGE_PREFIX}/{}:{}", self.binary, self.version())
    }

    /// Its container image in the directory of its add-on.
    pub fn archive(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{}.tar", self.binary))
    }
}

/// The programs of an add-on.
pub fn programs(addon: &str) -> impl Iterator<Item = &'static Program> {
    PROGRAMS.iter().filter(move |program| program.module == addon)
}

pub(crate) fn in_node_image() -> impl Iterator<Item = &'static Program> {
    PROGRAMS.iter().filter(|program| !ON_DEMAND.contains(&program.module))
}

/// The Go module in `images/<name>`, with all its programs.
pub(crate) fn go_module(name: &'static str) -> GoModule {
    let targets = programs(name).map(|program| Target { package: program.package, binary: program.binary, tags: "" }).collect();
    GoModule { name, targets, variables: vec![] }
}

/// Whether a Go module contains only programs for add-ons, which nobody runs on the host.
pub(crate) fn is_module(name: &str) -> bool {
    PROGRAMS.iter().any(|program| program.module == name)
}
