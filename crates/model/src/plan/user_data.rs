//! The cloud-init documents of a node for the NoCloud data source: meta-data, user-data and network-config.

use super::{Content, DiskKind, DiskPlan, FilePlan, NetworkPlan, NodePlan, PkiItem};
use crate::secret::Secret;
use crate::spec::{BASE_DISK_GIB, NodeName};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flate2::{Compression, GzBuilder};
use ipnet::Ipv4Net;
use serde::{Serialize, Serializer};
use serde_saphyr::LitString;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::Ipv4Addr;

/// The SSH keys of a node: the client key allowed to log in, and the host key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeedKeys {
    /// Public key of the client, one line in OpenSSH format.
    pub authorized: String,
    /// The node's private host key, in OpenSSH format.
    pub host_private: Secret,
    /// The node's public host key, one line in OpenSSH format.
    pub host_public: String,
}

/// The three documents on a NoCloud disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seed {
    /// Digest of user-data and network-config, hex. cloud-init runs again only if it changes.
    pub instance_id: String,
    /// YAML with the instance id, the host name and the VM's UUID.
    pub meta_data: String,
    /// The cloud-config document, which contains the node's private keys.
    pub user_data: Secret,
    /// YAML in netplan's format, with the node's address, routes and DNS server.
    pub network_config: String,
}

/// Why the cloud-init documents of a node could not be created.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SeedError {
    /// A planned file needs an item that the key store does not have.
    #[error("{node}: {path} needs the {item}, which is missing from the key store")]
    Missing {
        /// The node that needs the file.
        node: NodeName,
        /// The file's path on the node.
        path: String,
        /// What was looked up in the key store.
        item: PkiItem,
    },
    /// A document could not be serialized.
    #[error("{node}: failed to write {document} as YAML: {reason}")]
    Yaml {
        /// The node that the document is for.
        node: NodeName,
        /// `user-data`, `network-config` or `meta-data`.
        document: &'static str,
        /// The serializer's message.
        reason: String,
    },
}

/// Creates the documents of a node. `routes` are pod networks with their next hops; the node's own network is skipped. `secrets`
/// looks up an item in the key store.
///
/// # Errors
/// [`SeedError::Missing`] for the first item that `secrets` does not find, or [`SeedError::Yaml`] if a document cannot be serialized.
pub fn seed(
    node: &NodePlan,
    network: &NetworkPlan,
    routes: &[(Ipv4Net, Ipv4Addr)],
    secrets: &dyn Fn(&PkiItem) -> Option<Secret>,
    ssh: &SeedKeys,
) -> Result<Seed, SeedError> {
    let mut files = Vec::new();
    for file in &node.files {
        files.push(match &file.content {
            Content::Text { text } => WriteFile::text(file, text),
            Content::Pki { item } => {
                let Some(text) = secrets(item) else {
                    return Err(SeedError::Missing { node: node.name.clone(), path: file.path.clone(), item: item.clone() });
                };
                WriteFile::compressed(file, &text)
            }
        });
    }
    documents(node, network, routes, files, ssh)
}

/// The same documents with placeholders such as `<private key …>` instead of keys and certificates.
///
/// # Errors
/// Only [`SeedError::Yaml`], if a document cannot be serialized. A preview needs no key store.
pub fn preview(node: &NodePlan, network: &NetworkPlan, routes: &[(Ipv4Net, Ipv4Addr)]) -> Result<Seed, SeedError> {
    let files = node.files.iter().map(|file| match &file.content {
        Content::Text { text } => WriteFile::text(file, text),
        Content::Pki { item } => WriteFile::text(file, &format!("<{item}>\n")),
    });
    let ssh = SeedKeys {
        authorized: "<public key of the client>".to_owned(),
        host_private: Secret::new("<private host key>"),
        host_public: "<public host key>".to_owned(),
    };
    documents(node, network, routes, files.collect(), &ssh)
}

/// Serializes the three documents. The instance id is a digest of the other two, so cloud-init runs again whenever they change.
fn documents(
    node: &NodePlan,
    network: &NetworkPlan,
    routes: &[(Ipv4Net, Ipv4Addr)],
    files: Vec<WriteFile>,
    ssh: &SeedKeys,
) -> Result<Seed, SeedError> {
    let user_data = yaml(node, "user-data", &UserData::new(node, files, ssh))?;
    let user_data = Secret::new(format!("#cloud-config\n{user_data}"));
    let network_config = yaml(node, "network-config", &NetworkConfig::new(node, network, routes))?;
    let digest = Sha256::new().chain_update(user_data.expose()).chain_update([0]).chain_update(&network_config).finalize();
    let instance_id: String = digest.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    let meta = MetaData { instance_id: &instance_id, local_hostname: node.name.to_string(), system_uuid: node.uuid };
    let meta_data = yaml(node, "meta-data", &meta)?;
    Ok(Seed { meta_data, user_data, network_config, instance_id })
}

/// Serializes a document. Long lines are not folded, so that a public key stays on one line.
fn yaml(node: &NodePlan, document: &'static str, value: &impl Serialize) -> Result<String, SeedError> {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: 1 << 20 };
    serde_saphyr::to_string_with_options(value, options).map_err(|error| SeedError::Yaml {
        node: node.name.clone(),
        document,
        reason: error.to_string(),
    })
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct MetaData<'a> {
    instance_id: &'a str,
    local_hostname: String,
    /// `ktcw-memory-image` reads this in the guest; cloud-init ignores it.
    system_uuid: uuid::Uuid,
}

/// Grows the root file system. cloud-init's own modules for this are disabled, because the disk has no partition.
const GROW_ROOT: &[&str] = &["resize2fs", "/dev/vda"];

#[derive(Serialize)]
struct UserData<'a> {
    hostname: String,
    fqdn: String,
    preserve_hostname: bool,
    /// Off, because `write_files` includes `/etc/hosts`.
    manage_etc_hosts: bool,
    disable_root: bool,
    users: [User<'a>; 1],
    ssh_deletekeys: bool,
    ssh_keys: HostKeys<'a>,
    growpart: Growpart,
    resize_rootfs: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    bootcmd: Vec<&'static [&'static str]>,
    write_files: Vec<WriteFile>,
}

#[derive(Serialize)]
struct User<'a> {
    name: &'static str,
    ssh_authorized_keys: [&'a str; 1],
}

/// cloud-init generates no host keys if these are present.
#[derive(Serialize)]
struct HostKeys<'a> {
    #[serde(serialize_with = "expose")]
    ed25519_private: &'a Secret,
    ed25519_public: &'a str,
}

#[derive(Serialize)]
struct Growpart {
    mode: &'static str,
}

impl<'a> UserData<'a> {
    fn new(node: &NodePlan, write_files: Vec<WriteFile>, ssh: &'a SeedKeys) -> Self {
        Self {
            hostname: node.name.to_string(),
            fqdn: node.name.to_string(),
            preserve_hostname: false,
            manage_etc_hosts: false,
            disable_root: false,
            users: [User { name: "root", ssh_authorized_keys: [&ssh.authorized] }],
            ssh_deletekeys: true,
            ssh_keys: HostKeys { ed25519_private: &ssh.host_private, ed25519_public: &ssh.host_public },
            growpart: Growpart { mode: "off" },
            resize_rootfs: false,
            bootcmd: has_larger_root(node).then_some(GROW_ROOT).into_iter().collect(),
            write_files,
        }
    }
}

/// Whether the root disk is larger than the image.
fn has_larger_root(node: &NodePlan) -> bool {
    let larger = |disk: &DiskPlan| matches!(disk.kind, DiskKind::Root { size_gib } if u64::from(size_gib) > BASE_DISK_GIB);
    node.domain.disks.iter().any(larger)
}

fn expose<S: Serializer>(secret: &&Secret, serializer: S) -> Result<S::Ok, S::Error> {
    LitString(secret.expose().to_owned()).serialize(serializer)
}

/// An entry of `write_files`. The mode is always set, because cloud-init's default is 0644.
#[derive(Serialize)]
struct WriteFile {
    path: String,
    owner: &'static str,
    /// Octal digits as a string, because YAML parsers disagree on whether a number with a leading zero is octal.
    permissions: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    content: LitString,
}

impl WriteFile {
    fn new(plan: &FilePlan, encoding: Option<&'static str>, content: String) -> Self {
        let permissions = format!("{:04o}", plan.mode);
        Self { path: plan.path.clone(), owner: "root:root", permissions, encoding, content: LitString(content) }
    }

    /// Plain text if it is ASCII without control characters, otherwise base64.
    fn text(plan: &FilePlan, text: &str) -> Self {
        if text.bytes().all(|byte| matches!(byte, b'\n' | b'\t' | b' '..=b'~')) {
            Self::new(plan, None, text.to_owned())
        } else {
            Self::new(plan, Some("b64"), BASE64.encode(text))
        }
    }

    /// Compressed and base64-encoded. This also keeps keys from being readable at a glance.
    fn compressed(plan: &FilePlan, text: &Secret) -> Self {
        // The gzip header has no file name or time, so the same text always gives the same bytes.
        let mut gz = GzBuilder::new().write(Vec::new(), Compression::best());
        match gz.write_all(text.expose().as_bytes()).and_then(|()| gz.finish()) {
            Ok(compressed) => Self::new(plan, Some("gz+b64"), BASE64.encode(compressed)),
            // Writing to memory does not fail. Uncompressed base64 would work as well.
            Err(_) => Self::new(plan, Some("b64"), BASE64.encode(text.expose())),
        }
    }
}

/// cloud-init's network configuration, version 2 (netplan's format).
#[derive(Serialize)]
struct NetworkConfig {
    version: u8,
    ethernets: BTreeMap<&'static str, Ethernet>,
}

#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct Ethernet {
    #[serde(rename = "match")]
    matched: Match,
    set_name: &'static str,
    dhcp4: bool,
    dhcp6: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtu: Option<u16>,
    addresses: [String; 1],
    routes: Vec<Route>,
    nameservers: Nameservers,
}

#[derive(Serialize)]
struct Match {
    /// Must be quoted in YAML: YAML 1.1 parsers can read digits with colons as a number in base 60.
    macaddress: String,
}

#[derive(Serialize)]
struct Route {
    to: Ipv4Net,
    via: Ipv4Addr,
}

#[derive(Serialize)]
struct Nameservers {
    addresses: [Ipv4Addr; 1],
}

impl NetworkConfig {
    fn new(node: &NodePlan, network: &NetworkPlan, pods: &[(Ipv4Net, Ipv4Addr)]) -> Self {
        let gateway = network.gateway_of(&node.domain);
        // Written as 0.0.0.0/0, because cloud-init's own renderers do not support netplan's `default`.
        let default = Route { to: Ipv4Net::default(), via: gateway };
        let others = pods.iter().filter(|(_, via)| *via != node.ip).map(|&(to, via)| Route { to, via });
        let ethernet = Ethernet {
            matched: Match { macaddress: node.mac.clone() },
            set_name: "eth0",
            dhcp4: false,
            dhcp6: false,
            mtu: network.overlay.as_ref().map(|overlay| overlay.mtu),
            addresses: [format!("{}/{}", node.ip, network.subnet.prefix_len())],
            routes: std::iter::once(default).chain(others).collect(),
            nameservers: Nameservers { addresses: [gateway] },
        };
        Self { version: 2, ethernets: BTreeMap::from([("eth0", ethernet)]) }
    }
}
