//! Plans the certificates and kubeconfigs of a cluster from the table in `certs/certificates.toml`. Contains no keys or dates.

use super::AddressPlan;
use crate::spec::{ClusterSpec, NodeName, Role};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::LazyLock;

const TABLE: &str = include_str!("../../../../certs/certificates.toml");

/// A certificate authority of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ca {
    /// Signs the certificates of etcd's members and clients. It is separate so that a Kubernetes certificate gives no access to etcd.
    Etcd,
    /// Signs the certificates of the Kubernetes components and their users.
    Kubernetes,
    /// Signs the client certificate with which the API server calls extension API servers, such as metrics-server.
    FrontProxy,
}

impl Ca {
    /// All authorities. Every cluster has each of them.
    pub const ALL: [Ca; 3] = [Ca::Etcd, Ca::Kubernetes, Ca::FrontProxy];
    /// The CA's common name, which is also its file name without extension in the key store. The table must have the same name.
    pub fn common_name(self) -> &'static str {
        match self {
            Ca::Etcd => "etcd-ca",
            Ca::Kubernetes => "kubernetes-ca",
            Ca::FrontProxy => "front-proxy-ca",
        }
    }
}

impl fmt::Display for Ca {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.common_name())
    }
}

/// Extended key usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Usage {
    /// `serverAuth`: the certificate may identify a TLS server.
    Server,
    /// `clientAuth`: the certificate may identify a TLS client.
    Client,
}

/// A planned leaf certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertPlan {
    /// The unique id: `<row>@<node>`, or `<row>` if it stays on the host. It is also the file's stem in the key store.
    pub id: String,
    /// The authority that signs it.
    pub ca: Ca,
    /// The subject's CN. Kubernetes takes it as a client's user name.
    pub common_name: String,
    /// The subject's O entries. Kubernetes takes them as a client's groups.
    pub organizations: Vec<String>,
    /// Whether it may identify a server, a client or both.
    pub usages: Vec<Usage>,
    /// The DNS names among its subject alternative names. Empty if only a client uses it.
    pub dns_names: Vec<String>,
    /// The addresses among its subject alternative names. Empty if only a client uses it.
    pub ips: Vec<Ipv4Addr>,
    /// The node that it is for. `None`: it stays on the host.
    pub node: Option<NodeName>,
    /// The path on the node without extension. `None`: it exists only inside a kubeconfig.
    pub at: Option<String>,
}

/// A planned kubeconfig with an embedded client certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KubeconfigPlan {
    /// The unique id: `<row>` or `<row>@<node>`.
    pub id: String,
    /// The API server's URL, `https://<address>:6443`.
    pub server: String,
    /// The name of the cluster and of the context in the file.
    pub cluster: String,
    /// The name of the user in the file: the certificate's common name.
    pub user: String,
    /// The id of the embedded `CertPlan`.
    pub cert: String,
    /// The node that it is for. `None`: it is for the host.
    pub node: Option<NodeName>,
    /// The path on the node. `None`: it stays on the host.
    pub at: Option<String>,
}

/// The content of `certs/certificates.toml`, which explains its keys.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    ca: Vec<CaRow>,
    cert: Vec<CertRow>,
    kubeconfig: Vec<KubeconfigRow>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CaRow {
    id: Ca,
    cn: String,
}

/// Who gets a certificate: each node that runs a component, or the host.
#[derive(Deserialize, Clone, Copy, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum Scope {
    Etcd,
    ControlPlane,
    Kubelet,
    KubeProxy,
    Host,
}

/// The subject alternative names that a certificate needs.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum San {
    Node,
    Apiserver,
    None,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CertRow {
    id: String,
    ca: Ca,
    per: Scope,
    cn: String,
    #[serde(default)]
    o: Vec<String>,
    usage: Vec<Usage>,
    san: San,
    at: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KubeconfigRow {
    id: String,
    cert: String,
    at: Option<String>,
}

/// Expands the table for a cluster: each row yields one certificate or kubeconfig for each of its recipients.
pub(super) fn expand(spec: &ClusterSpec, addresses: &AddressPlan) -> (Vec<CertPlan>, Vec<KubeconfigPlan>) {
    let table = table();
    let mut certs = Vec::new();
    for row in &table.cert {
        for node in recipients(row.per, spec) {
            certs.push(cert(row, node, spec, addresses));
        }
    }
    let mut kubeconfigs = Vec::new();
    for row in &table.kubeconfig {
        let Some(cert_row) = table.cert.iter().find(|cert| cert.id == row.cert) else { continue };
        for node in recipients(cert_row.per, spec) {
            // A controller talks to its own API server.
            let server = match node.as_ref().map(NodeName::role) {
                Some(Role::Controller) => Ipv4Addr::LOCALHOST,
                Some(Role::Worker) | None => addresses.vip(),
            };
            kubeconfigs.push(KubeconfigPlan {
                id: id_for(&row.id, node.as_ref()),
                server: format!("https://{server}:6443"),
                cluster: spec.name.to_string(),
                user: common_name_for(&cert_row.cn, node.as_ref()),
                cert: id_for(&row.cert, node.as_ref()),
                node,
                at: row.at.clone(),
            });
        }
    }
    (certs, kubeconfigs)
}

#[expect(clippy::expect_used, reason = "the table is compiled in; a test parses it")]
fn table() -> &'static Table {
    static PARSED: LazyLock<Table> =
        LazyLock::new(|| toml::from_str(TABLE).expect("certs/certificates.toml is checked by a test"));
    assert!(PARSED.ca.iter().all(|row| row.cn == row.id.common_name()));
    &PARSED
}

/// The names of the certificates stored on nodes with this role, as a file or inside a kubeconfig.
pub fn certs_stored_on(role: Role) -> Vec<String> {
    let table = table();
    let stored = table.cert.iter().filter(|row| row.per.role() == Some(role) && table.is_stored_on_node(row));
    stored.map(|row| row.id.clone()).collect()
}

impl Table {
    /// Whether the certificate has a path on its node, or is embedded in a kubeconfig that has one.
    fn is_stored_on_node(&self, row: &CertRow) -> bool {
        row.at.is_some() || self.kubeconfig.iter().any(|config| config.cert == row.id && config.at.is_some())
    }
}

impl Scope {
    /// The role that these certificates are counted for. Those of kubelets and kube-proxy count for workers.
    fn role(self) -> Option<Role> {
        match self {
            Scope::Etcd | Scope::ControlPlane => Some(Role::Controller),
            Scope::Kubelet | Scope::KubeProxy => Some(Role::Worker),
            Scope::Host => None,
        }
    }
}

/// The nodes that get a certificate of this scope. `None` stands for the host.
fn recipients(per: Scope, spec: &ClusterSpec) -> Vec<Option<NodeName>> {
    let nodes = match per {
        Scope::Etcd => spec.controllers(),
        Scope::ControlPlane => spec.control_plane_nodes(),
        Scope::Kubelet => spec.kubelet_nodes(),
        Scope::KubeProxy => [spec.control_plane_nodes(), spec.nodes_of(Role::Worker)].concat(),
        Scope::Host => return vec![None],
    };
    nodes.into_iter().map(Some).collect()
}

/// Plans the certificate of a row for one recipient. A server is valid for its node's name and address, and for localhost. An API
/// server is also valid for the `kubernetes` service, the virtual IP and the names that the user added.
fn cert(row: &CertRow, node: Option<NodeName>, spec: &ClusterSpec, addresses: &AddressPlan) -> CertPlan {
    let mut dns_names = Vec::new();
    let mut ips = Vec::new();
    if let (San::Node | San::Apiserver, Some(node)) = (&row.san, &node) {
        dns_names.extend([node.to_string(), "localhost".to_owned()]);
        ips.extend([addresses.node(node), Ipv4Addr::LOCALHOST]);
    }
    if matches!(row.san, San::Apiserver) {
        let names = ["kubernetes", "kubernetes.default", "kubernetes.default.svc", "kubernetes.default.svc.cluster.local"];
        dns_names.extend(names.map(str::to_owned));
        ips.extend([addresses.vip(), addresses.kubernetes_service()]);
        let (other_names, other_ips) = spec.settings.api_sans();
        dns_names.extend(other_names.into_iter().filter(|name| !dns_names.contains(name)).collect::<Vec<_>>());
        ips.extend(other_ips.into_iter().filter(|ip| !ips.contains(ip)).collect::<Vec<_>>());
    }
    CertPlan {
        id: id_for(&row.id, node.as_ref()),
        ca: row.ca,
        common_name: common_name_for(&row.cn, node.as_ref()),
        organizations: row.o.clone(),
        usages: row.usage.clone(),
        dns_names,
        ips,
        node,
        at: row.at.clone(),
    }
}

fn id_for(id: &str, node: Option<&NodeName>) -> String {
    node.map_or_else(|| id.to_owned(), |node| format!("{id}@{node}"))
}

fn common_name_for(cn: &str, node: Option<&NodeName>) -> String {
    node.map_or_else(|| cn.to_owned(), |node| cn.replace("{node}", &node.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{RawSpec, validate};

    fn ha3() -> (ClusterSpec, AddressPlan) {
        let spec = validate(&RawSpec::default()).expect("valid");
        let addresses = AddressPlan::new(ipnet::Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 77, 0), 24), &spec.network);
        (spec, addresses)
    }

    #[test]
    fn the_table_parses_and_all_references_in_it_exist() {
        let table = table();
        assert!(Ca::ALL.iter().all(|ca| table.ca.iter().any(|row| row.id == *ca && row.cn == ca.common_name())));
        for row in &table.kubeconfig {
            assert!(table.cert.iter().any(|cert| cert.id == row.cert), "{}", row.id);
        }
    }

    #[test]
    fn ids_are_unique_and_server_certificates_cover_all_their_addresses() {
        let (spec, addresses) = ha3();
        let (certs, kubeconfigs) = expand(&spec, &addresses);
        let mut ids: Vec<_> = certs.iter().map(|c| &c.id).collect();
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), certs.len());
        for cert in certs.iter().filter(|c| c.usages.contains(&Usage::Server)) {
            let node = cert.node.as_ref().expect("servers run on nodes");
            assert!(cert.ips.contains(&addresses.node(node)) && cert.ips.contains(&Ipv4Addr::LOCALHOST), "{}", cert.id);
        }
        let of_apiservers: Vec<_> = certs.iter().filter(|c| c.id.starts_with("kube-apiserver@")).collect();
        assert_eq!(of_apiservers.len(), 3);
        for cert in of_apiservers {
            assert!(cert.usages.contains(&Usage::Server), "{}", cert.id);
            assert!(cert.ips.contains(&addresses.vip()) && cert.ips.contains(&addresses.kubernetes_service()));
        }
        for kubeconfig in &kubeconfigs {
            let cert = certs.iter().find(|c| c.id == kubeconfig.cert).expect("its certificate is planned");
            assert_eq!((&cert.node, cert.ca, cert.usages.as_slice()), (&kubeconfig.node, Ca::Kubernetes, &[Usage::Client][..]));
        }
    }

    #[test]
    fn etcd_certificates_are_valid_for_servers_and_clients() {
        let (spec, addresses) = ha3();
        for cert in expand(&spec, &addresses).0 {
            if cert.id.starts_with("etcd-server@") || cert.id.starts_with("etcd-peer@") {
                assert_eq!(cert.usages, [Usage::Server, Usage::Client], "{}", cert.id);
            }
        }
    }
}
