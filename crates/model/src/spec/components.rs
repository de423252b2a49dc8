//! The components whose arguments users can set, and the values that would break a cluster.

use crate::version::Product;
use serde::{Deserialize, Serialize};

/// A component with a table in the config file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Component {
    /// Serves the Kubernetes API on each control plane node.
    Apiserver,
    /// Runs the built-in controllers. One elected instance is active.
    ControllerManager,
    /// Assigns pods to Nodes. One elected instance is active.
    Scheduler,
    /// Runs the pods of a worker, and with `--controller-kubelet` those of a control plane node.
    Kubelet,
    /// Forwards the addresses of Services on workers and control plane nodes.
    KubeProxy,
    /// Stores the cluster's data on each controller.
    Etcd,
}

impl Component {
    /// Every component, in the order in which their tables are validated.
    pub const ALL: [Component; 6] = [
        Component::Apiserver,
        Component::ControllerManager,
        Component::Scheduler,
        Component::Kubelet,
        Component::KubeProxy,
        Component::Etcd,
    ];

    /// The name of its table.
    pub fn table(self) -> &'static str {
        match self {
            Component::Apiserver => "apiserver",
            Component::ControllerManager => "controller-manager",
            Component::Scheduler => "scheduler",
            Component::Kubelet => "kubelet",
            Component::KubeProxy => "kube-proxy",
            Component::Etcd => "etcd",
        }
    }

    /// The name of its program.
    pub fn program(self) -> &'static str {
        match self {
            Component::Apiserver => "kube-apiserver",
            Component::ControllerManager => "kube-controller-manager",
            Component::Scheduler => "kube-scheduler",
            Component::Kubelet => "kubelet",
            Component::KubeProxy => "kube-proxy",
            Component::Etcd => "etcd",
        }
    }

    /// The product that it is released with, which determines its version.
    pub fn product(self) -> Product {
        if self == Component::Etcd { Product::Etcd } else { Product::Kubernetes }
    }

    /// The directory on the nodes for its files.
    pub fn directory(self) -> String {
        if self == Component::Etcd { "/etc/etcd/files".to_owned() } else { format!("/etc/kubernetes/{}", self.table()) }
    }

    /// How this argument would break the cluster, and what is accepted instead. `None` if it is harmless, as far as its text shows.
    pub(super) fn harm(self, name: &str, value: &str) -> Option<String> {
        let (accepted, consequence) = self.rule(name)?;
        let has = |wanted: &str| value.split(',').any(|item| item == wanted);
        let (is_harmless, alternative) = match accepted {
            Accepted::Nothing => return Some(consequence.to_owned()),
            Accepted::OneOf(values) => (values.contains(&value), values.join(" or ")),
            Accepted::ListWith(items) => (items.iter().all(|item| has(item)), format!("a list with {}", items.join(" and "))),
            Accepted::OwnFile => {
                (value.starts_with(&format!("{}/", self.directory())), format!("one of `files`, in {}", self.directory()))
            }
        };
        let allows_all = name == "authorization-mode" && has("AlwaysAllow");
        (!is_harmless && !allows_all).then(|| format!("{consequence}; accepted: {alternative}"))
    }

    /// The arguments that only a new cluster can get, each with the reason.
    pub(super) fn fixed_arguments(self) -> &'static [(&'static str, &'static str)] {
        const SAVED: &str = "a kubelet saves its first policy, and does not start with another";
        match self {
            Component::Kubelet => &[
                ("cpu-manager-policy", SAVED),
                ("memory-manager-policy", SAVED),
                ("cloud-provider", "a kubelet asks for its cloud provider only when it registers"),
                ("root-dir", "the volumes of running pods would stay in the old directory"),
            ],
            Component::Etcd => &[("initial-cluster-token", "etcd reads it only when the cluster is created")],
            _ => &[],
        }
    }

    /// Why the component would ignore this argument, if it would.
    pub(super) fn why_ignored(self, name: &str) -> Option<&'static str> {
        match (self, name) {
            (Component::Kubelet, "pod-cidr")
            | (Component::ControllerManager, "node-cidr-mask-size" | "node-cidr-mask-size-ipv4" | "node-cidr-mask-size-ipv6") => {
                Some("ktcw-vm gives each Node a /24 of --pod-cidr")
            }
            (Component::Kubelet, "cgroup-driver") => Some("the kubelet asks containerd for its driver"),
            _ => None,
        }
    }

    /// The values of an argument with which the cluster still works, and what would happen with any other value. Returns `None`
    /// if the argument is not restricted.
    fn rule(self, name: &str) -> Option<(Accepted, &'static str)> {
        use Accepted::{ListWith, Nothing, OneOf, OwnFile};
        use Component::{Apiserver, ControllerManager, Etcd, KubeProxy, Kubelet, Scheduler};
        const UNREACHABLE: &str = "other components could not connect to it";
        const UNHEALTHY: &str = "its health checks would fail";
        const UNTRUSTED: &str = "it would not trust the other components, or they would not trust it";
        const LOCAL: Accepted = OneOf(&["127.0.0.1", "0.0.0.0", "::"]);
        Some(match (self, name) {
            (_, "help" | "version" | "write-config-to" | "cleanup" | "init-only") => {
                (OneOf(&["false"]), "it would exit instead of running")
            }
            (Apiserver, "advertise-address")
            | (Kubelet, "node-ip" | "provider-id")
            | (Kubelet | KubeProxy, "hostname-override")
            | (Etcd, "name" | "advertise-client-urls" | "initial-advertise-peer-urls") => {
                (Nothing, "all nodes would claim the same name or address")
            }
            (Apiserver, "bind-address") | (Kubelet, "address") => (OneOf(&["0.0.0.0", "::"]), UNREACHABLE),
            (Apiserver, "secure-port") => (OneOf(&["6443"]), UNREACHABLE),
            (Etcd, "listen-client-urls") => (ListWith(&["https://0.0.0.0:2379"]), UNREACHABLE),
            (Etcd, "listen-peer-urls") => (ListWith(&["https://0.0.0.0:2380"]), UNREACHABLE),
            (ControllerManager | Scheduler, "bind-address") | (Kubelet, "healthz-bind-address") => (LOCAL, UNHEALTHY),
            (ControllerManager, "secure-port") => (OneOf(&["10257"]), UNHEALTHY),
            (Scheduler, "secure-port") => (OneOf(&["10259"]), UNHEALTHY),
            (Kubelet, "healthz-port") => (OneOf(&["10248"]), UNHEALTHY),
            (KubeProxy, "healthz-bind-address") => {
                (OneOf(&["127.0.0.1:10256", "0.0.0.0:10256", "127.0.0.1", "0.0.0.0"]), UNHEALTHY)
            }
            (KubeProxy, "metrics-bind-address") => (
                OneOf(&["127.0.0.1:10249", "0.0.0.0:10249", "127.0.0.1", "0.0.0.0"]),
                "drills could not tell when it has written its rules",
            ),
            (Etcd, "enable-grpc-gateway") => (OneOf(&["true"]), UNHEALTHY),
            (Apiserver, "anonymous-auth") => {
                (OneOf(&["true"]), "the virtual IP follows a health check without credentials, which would fail")
            }
            (Apiserver, "authorization-mode") => {
                (ListWith(&["Node", "RBAC"]), "kubelets or controllers would lose their permissions")
            }
            (Apiserver, "etcd-servers" | "etcd-prefix") | (Etcd, "data-dir" | "wal-dir") => {
                (Nothing, "the cluster's data would no longer be where restarts, snapshots and drills look for it")
            }
            (Apiserver, "encryption-provider-config") => {
                (Nothing, "it could not decrypt the Secrets; add your keys to the nodes' file, as docs/encryption.md describes")
            }
            (Apiserver | ControllerManager, "service-cluster-ip-range") => {
                (Nothing, "the Services for DNS and the API would be outside of the range; use --service-cidr")
            }
            (ControllerManager, "allocate-node-cidrs") => {
                (OneOf(&["false"]), "Nodes already get a podCIDR, and no route would lead to another one")
            }
            (ControllerManager | Scheduler, "leader-elect") => {
                (OneOf(&["true"]), "all instances would act at once, and `up` would wait for a leader")
            }
            (ControllerManager | Scheduler, "leader-elect-resource-name" | "leader-elect-resource-namespace") => {
                (Nothing, "`up` and the drills would not find its lease")
            }
            (KubeProxy, "proxy-mode") => (OneOf(&["nftables", "iptables", "ipvs"]), "it would not start"),
            (Kubelet, "register-node") => (OneOf(&["true"]), "new nodes would not join the cluster"),
            (Etcd, "force-new-cluster") => (OneOf(&["false"]), "each member would form a cluster of its own"),
            (Etcd, "initial-cluster" | "initial-cluster-state" | "config-file") => {
                (Nothing, "members could not find each other when one is added or replaced")
            }
            (_, "kubeconfig") | (Kubelet | KubeProxy, "config") => (OwnFile, "it could not work with the API server"),
            (Apiserver, "tls-cert-file" | "tls-private-key-file") => {
                (Nothing, "clients would not accept its certificate; use --api-name or tls-sni-cert-key")
            }
            (
                Apiserver,
                "client-ca-file" | "etcd-cafile" | "etcd-certfile" | "etcd-keyfile" | "service-account-signing-key-file",
            )
            | (
                Apiserver,
                "kubelet-client-certificate" | "kubelet-client-key" | "proxy-client-cert-file" | "proxy-client-key-file",
            )
            | (ControllerManager, "root-ca-file" | "service-account-private-key-file")
            | (
                Etcd,
                "cert-file" | "key-file" | "trusted-ca-file" | "peer-cert-file" | "peer-key-file" | "peer-trusted-ca-file",
            ) => (OwnFile, UNTRUSTED),
            _ => return None,
        })
    }
}

/// The values of an argument with which the cluster still works.
enum Accepted {
    Nothing,
    OneOf(&'static [&'static str]),
    /// A comma-separated list with all of these.
    ListWith(&'static [&'static str]),
    /// A file that the user provides. If its content is wrong, the change stops at the first node.
    OwnFile,
}
