//! Parses XML from libvirt: names, paths, sizes, and ownership marks in the metadata. Unknown elements are ignored.

use super::NAMESPACE;
use ipnet::Ipv4Net;
use ktcw_model::host::Owner;
use ktcw_model::spec::{ClusterName, NodeName};
use roxmltree::{Document, Node};
use std::net::Ipv4Addr;
use uuid::Uuid;

/// Why XML from libvirt could not be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum XmlError {
    /// The text is not well-formed.
    #[error("not XML: {0}")]
    Malformed(#[from] roxmltree::Error),
    /// The document describes another kind of resource.
    #[error("expected <{expected}>, got <{found}>")]
    WrongRoot {
        /// The name that the root element should have.
        expected: &'static str,
        /// The name that it has.
        found: String,
    },
    /// A required element is missing or empty.
    #[error("<{parent}> has no <{child}>")]
    MissingElement {
        /// The element in which it was looked for.
        parent: String,
        /// The name of the missing element.
        child: &'static str,
    },
    /// The element `<uuid>` does not contain a UUID.
    #[error("uuid {text:?}: {source}")]
    InvalidUuid {
        /// The content of the element.
        text: String,
        /// The parser's error.
        source: uuid::Error,
    },
    /// A volume's capacity is missing, or is not a number.
    #[error("volume has no capacity")]
    NoCapacity,
}

/// A domain's identity and its ktcw-vm metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DomainXml {
    /// The name as `virsh list` shows it, such as `lab-worker-0`.
    pub name: String,
    /// The UUID, which is unique among the domains of one libvirt, like the name.
    pub uuid: Uuid,
    pub(crate) owner: Option<Owner>,
    /// The node that the VM runs, or `None` if the domain has no ktcw-vm metadata with a valid node name.
    pub node: Option<NodeName>,
    /// The digest of the XML it was defined from.
    pub(crate) digest: Option<String>,
}

/// A network's identity, bridge, IPv4 ranges and ktcw-vm metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkXml {
    /// The name as `virsh net-list` shows it, such as `ktcw-lab`.
    pub name: String,
    pub(crate) uuid: Uuid,
    pub(crate) bridge: Option<String>,
    pub(crate) subnets: Vec<Ipv4Net>,
    pub(crate) owner: Option<Owner>,
    pub(crate) digest: Option<String>,
}

/// A storage pool's identity and directory. Pools have no metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolXml {
    /// The name as `virsh pool-list` shows it, such as `ktcw-lab`.
    pub name: String,
    pub(crate) uuid: Uuid,
    /// The directory of its volumes. Other types of pools may have none.
    pub path: Option<String>,
}

/// A volume's location, sizes, format and backing file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeXml {
    /// The name, which is unique within its pool, such as `worker-0-root.qcow2`.
    pub name: String,
    /// Its file on libvirt's host, if libvirt reports one.
    pub path: Option<String>,
    /// The size for the guest, in bytes.
    pub(crate) capacity: u64,
    /// The size of the file on the host, in bytes.
    pub(crate) physical: Option<u64>,
    pub(crate) format: Option<String>,
    /// The path of its backing file.
    pub(crate) backing: Option<String>,
}

/// The emulator in libvirt's domain capabilities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EmulatorXml {
    /// The program on libvirt's host, such as `/usr/bin/qemu-system-x86_64`.
    pub path: String,
    /// The type of its domains: `kvm` or `qemu`.
    pub(crate) domain_type: String,
}

/// Parses what `virsh dumpxml` prints. Invalid ktcw-vm metadata counts as missing.
pub fn domain(xml: &str) -> Result<DomainXml, XmlError> {
    let document = parse(xml, "domain")?;
    let root = document.root_element();
    let ours = our_element(root);
    Ok(DomainXml {
        name: required(root, "name")?,
        uuid: uuid_of(root)?,
        owner: ours.and_then(owner_of),
        node: ours.and_then(|element| element.attribute("node")).and_then(|name| NodeName::parse(name).ok()),
        digest: ours.and_then(|element| element.attribute("plan")).map(str::to_owned),
    })
}

/// Parses what `virsh net-dumpxml` prints. IPv6 ranges are ignored.
pub fn network(xml: &str) -> Result<NetworkXml, XmlError> {
    let document = parse(xml, "network")?;
    let root = document.root_element();
    let ours = our_element(root);
    Ok(NetworkXml {
        name: required(root, "name")?,
        uuid: uuid_of(root)?,
        bridge: child(root, "bridge").and_then(|bridge| bridge.attribute("name")).map(str::to_owned),
        subnets: root
            .children()
            .filter(|node| node.has_tag_name("ip") || node.has_tag_name("route"))
            .filter_map(subnet_of)
            .collect(),
        owner: ours.and_then(owner_of),
        digest: ours.and_then(|element| element.attribute("plan")).map(str::to_owned),
    })
}

/// Parses what `virsh pool-dumpxml` prints.
pub fn pool(xml: &str) -> Result<PoolXml, XmlError> {
    let document = parse(xml, "pool")?;
    let root = document.root_element();
    Ok(PoolXml {
        name: required(root, "name")?,
        uuid: uuid_of(root)?,
        path: child(root, "target").and_then(|target| text(target, "path")),
    })
}

/// Parses what `virsh vol-dumpxml` prints.
pub fn volume(xml: &str) -> Result<VolumeXml, XmlError> {
    let document = parse(xml, "volume")?;
    let root = document.root_element();
    let target = child(root, "target");
    let bytes = |name: &str| text(root, name).and_then(|number| number.parse().ok());
    Ok(VolumeXml {
        name: required(root, "name")?,
        path: target.and_then(|target| text(target, "path")),
        capacity: bytes("capacity").ok_or(XmlError::NoCapacity)?,
        physical: bytes("physical"),
        format: target.and_then(|target| child(target, "format")).and_then(|format| format.attribute("type")).map(str::to_owned),
        backing: child(root, "backingStore").and_then(|backing| text(backing, "path")),
    })
}

/// Parses the result of `virConnectGetDomainCapabilities`.
pub fn emulator(xml: &str) -> Result<EmulatorXml, XmlError> {
    let document = parse(xml, "domainCapabilities")?;
    let root = document.root_element();
    Ok(EmulatorXml { path: required(root, "path")?, domain_type: required(root, "domain")? })
}

/// Whether the result of `virConnectGetCapabilities` lists KVM for x86_64 guests.
pub fn kvm_listed(xml: &str) -> Result<bool, XmlError> {
    let document = parse(xml, "capabilities")?;
    let elements = document.root_element().descendants();
    let x86_64 = elements.filter(|node| node.has_tag_name("arch") && node.attribute("name") == Some("x86_64"));
    Ok(x86_64.flat_map(|arch| arch.children()).any(|node| node.has_tag_name("domain") && node.attribute("type") == Some("kvm")))
}

/// Whether the result of `virConnectGetCapabilities` names SELinux as a security driver.
pub fn uses_selinux(xml: &str) -> Result<bool, XmlError> {
    let document = parse(xml, "capabilities")?;
    let drivers = document.root_element().descendants().filter(|node| node.has_tag_name("secmodel"));
    Ok(drivers.flat_map(|driver| driver.children()).any(|node| node.has_tag_name("model") && node.text() == Some("selinux")))
}

/// Parses a document whose root element must have the name `root`.
fn parse<'a>(xml: &'a str, root: &'static str) -> Result<Document<'a>, XmlError> {
    let document = Document::parse(xml)?;
    if !document.root_element().has_tag_name(root) {
        return Err(XmlError::WrongRoot { expected: root, found: document.root_element().tag_name().name().to_owned() });
    }
    Ok(document)
}

fn child<'a, 'i>(node: Node<'a, 'i>, name: &str) -> Option<Node<'a, 'i>> {
    node.children().find(|child| child.has_tag_name(name))
}

fn text(node: Node<'_, '_>, name: &str) -> Option<String> {
    child(node, name).and_then(|child| child.text()).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn required(node: Node<'_, '_>, name: &'static str) -> Result<String, XmlError> {
    text(node, name).ok_or_else(|| XmlError::MissingElement { parent: node.tag_name().name().to_owned(), child: name })
}

fn uuid_of(node: Node<'_, '_>) -> Result<Uuid, XmlError> {
    let text = required(node, "uuid")?;
    Uuid::parse_str(&text).map_err(|source| XmlError::InvalidUuid { text, source })
}

/// Returns the element that ktcw-vm keeps in a resource's metadata.
fn our_element<'a, 'i>(root: Node<'a, 'i>) -> Option<Node<'a, 'i>> {
    child(root, "metadata")?.children().find(|node| node.has_tag_name((NAMESPACE, "cluster")))
}

/// The ownership mark. An invalid one is treated as missing, so that the resource is not changed.
fn owner_of(element: Node<'_, '_>) -> Option<Owner> {
    Some(Owner {
        cluster: ClusterName::parse(element.attribute("name")?).ok()?,
        instance: Uuid::parse_str(element.attribute("instance")?).ok()?,
        state_dir: decode_attribute(element.attribute("state-dir")?),
    })
}

/// The IPv4 network of an `<ip>` or `<route>` element, or `None` for IPv6.
fn subnet_of(element: Node<'_, '_>) -> Option<Ipv4Net> {
    let address: Ipv4Addr = element.attribute("address")?.parse().ok()?;
    let net = match (element.attribute("prefix"), element.attribute("netmask")) {
        (Some(prefix), _) => Ipv4Net::new(address, prefix.parse().ok()?).ok()?,
        (None, Some(mask)) => Ipv4Net::with_netmask(address, mask.parse().ok()?).ok()?,
        // libvirt's default without a prefix and netmask.
        (None, None) => Ipv4Net::new(address, classful_prefix(address)).ok()?,
    };
    Some(net.trunc())
}

fn classful_prefix(address: Ipv4Addr) -> u8 {
    match address.octets()[0] {
        0..=127 => 8,
        128..=191 => 16,
        _ => 24,
    }
}

/// Reverses `encode_attribute`. Invalid `%` sequences are kept as they are.
fn decode_attribute(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, tail @ ..] = rest {
        let hex = tail.get(..2).and_then(|two| std::str::from_utf8(two).ok()).and_then(|two| u8::from_str_radix(two, 16).ok());
        match (first, hex) {
            (b'%', Some(byte)) => {
                bytes.push(byte);
                rest = tail.get(2..).unwrap_or_default();
            }
            _ => {
                bytes.push(*first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
