//! Renders libvirt XML from the templates in `templates/` of this crate, with all values escaped, and parses the XML that libvirt returns.

mod parse;

pub use parse::{
    DomainXml, EmulatorXml, NetworkXml, PoolXml, VolumeXml, XmlError, domain, emulator, kvm_listed, network, pool, uses_selinux,
    volume,
};

use crate::faketime;
use askama::Template;
use ktcw_model::digest::hex;
use ktcw_model::host::HostError;
use ktcw_model::host::{Owner, VolumeFormat};
use ktcw_model::plan::{Accel, CpuModel, DiskKind, DomainPlan, NetworkPlan, StoragePlan};
use ktcw_model::spec::NodeName;
use sha2::{Digest, Sha256};
use std::fmt::Write as _;
use uuid::Uuid;

/// The namespace of our element in libvirt's `<metadata>`.
pub(crate) const NAMESPACE: &str = "https://ktcw-vm.invalid/ns/1";

/// The CPU model under TCG, a feature to remove from it, and one to add.
///
/// The model is the first with x86-64-v3, which MongoDB and images
/// based on RHEL 10 need. QEMU also calls it Haswell-v4, but older versions of libvirt do not. With `erms`, glibc would copy memory
/// with instructions that QEMU emulates byte by byte. With `sha-ni` (QEMU 8.2), containerd needs less CPU time to verify an image.
pub const TCG_CPU: (&str, &str, &str) = ("Haswell-noTSX-IBRS", "erms", "sha-ni");

/// This value selects version 3 of qcow2. The default of libvirt is version 2, which cannot grow while it has a snapshot.
pub const QCOW2_COMPAT: &str = "1.1";

/// Storage paths on libvirt's host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    /// The directory of the cluster's pool.
    pub pool_dir: String,
    /// The directory of the image pool.
    pub image_dir: String,
    /// Whether the pool's file system supports direct I/O.
    pub direct_io: bool,
    /// Whether SELinux confines libvirt. Its log daemon may then write only to its own directory.
    pub selinux: bool,
}

impl Layout {
    /// The path of the serial console log. If possible, it is in the cluster's pool, so that it can be read from a remote libvirt and is
    /// deleted with the pool.
    pub(crate) fn console_log(&self, domain: &str) -> String {
        format!("{}/{}", if self.selinux { LIBVIRT_LOGS } else { &self.pool_dir }, console_volume(domain))
    }
}

/// libvirt's own directory for the logs of VMs.
pub(crate) const LIBVIRT_LOGS: &str = "/var/log/libvirt/qemu";

/// The name of the serial console log, as a volume in the cluster's pool.
pub fn console_volume(domain: &str) -> String {
    format!("{domain}.console.log")
}

/// The CPU that a guest sees: the host's, perhaps without one feature, or a named model, perhaps with other features.
enum Cpu {
    Host,
    HostWithout(&'static str),
    Named(&'static str),
    Modified { model: &'static str, removed: &'static str, added: &'static str },
}

struct Disk<'a> {
    target: &'a str,
    path: String,
    format: &'static str,
    serial: &'static str,
    readonly: bool,
    /// The cache mode. QEMU's default is write-back with flushes.
    cache: Option<&'static str>,
    io: Option<&'static str>,
    slot: String,
}

/// The PCI slot of the first disk. All devices are on bus 0: hotplug is not needed, and root ports would slow down the boot.
const FIRST_DISK_SLOT: usize = 8;

#[derive(Template)]
#[template(path = "domain.xml")]
struct DomainTemplate<'a> {
    namespace: &'static str,
    domain_type: &'static str,
    plan: &'a DomainPlan,
    owner: &'a Owner,
    node: &'a NodeName,
    state_dir: String,
    digest: &'a str,
    kernel: String,
    initrd: Option<String>,
    cmdline: String,
    cpu: Cpu,
    disks: Vec<Disk<'a>>,
    console_log: String,
    /// Environment variables of QEMU.
    environment: Vec<(&'static str, String)>,
}

#[derive(Template)]
#[template(path = "network.xml")]
struct NetworkTemplate<'a> {
    namespace: &'static str,
    plan: &'a NetworkPlan,
    owner: &'a Owner,
    state_dir: String,
    digest: &'a str,
}

#[derive(Template)]
#[template(path = "pool.xml")]
struct PoolTemplate<'a> {
    name: &'a str,
    uuid: Uuid,
    path: &'a str,
}

/// A volume to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewVolume<'a> {
    pub name: &'a str,
    /// The size that the guest sees, in bytes.
    pub capacity: u64,
    pub format: VolumeFormat,
    /// The path of the qcow2 backing file.
    pub backing: Option<&'a str>,
    /// Whether all users may read it. Images are public. Disks and seeds are not, because they contain keys.
    pub public: bool,
}

impl NewVolume<'_> {
    /// Describes a private volume in raw format.
    pub(crate) fn raw(name: &str, capacity: u64) -> NewVolume<'_> {
        NewVolume { name, capacity, format: VolumeFormat::Raw, backing: None, public: false }
    }
}

#[derive(Template)]
#[template(path = "volume.xml")]
struct VolumeTemplate<'a> {
    volume: &'a NewVolume<'a>,
    format: &'static str,
    mode: &'static str,
}

struct SnapshotDisk<'a> {
    target: &'a str,
    /// The value of the attribute `snapshot`: `internal` or `no`.
    how: &'static str,
}

#[derive(Template)]
#[template(path = "snapshot.xml")]
struct SnapshotTemplate<'a> {
    name: &'a str,
    description: String,
    disks: Vec<SnapshotDisk<'a>>,
    domain_xml: Option<&'a str>,
}

/// Renders a domain. The metadata contains a digest of the XML, which shows whether the definition has changed; the XML that
/// libvirt returns cannot be compared, because libvirt adds defaults.
///
/// `<genid/>` is the VM generation ID. libvirt changes it whenever it starts the VM from a snapshot, and the guest's kernel then
/// reseeds its random number generator before any program runs.
///
/// # Errors
/// [`HostError::Libvirt`] if a value cannot be formatted for the template. The plan is not validated here.
pub fn domain_xml(
    plan: &DomainPlan,
    storage: &StoragePlan,
    layout: &Layout,
    node: &NodeName,
    owner: &Owner,
) -> Result<String, HostError> {
    with_digest(&plan.name, |digest| {
        let (domain_type, cpu) = match &plan.accel {
            Accel::Tcg => ("qemu", Cpu::Modified { model: TCG_CPU.0, removed: TCG_CPU.1, added: TCG_CPU.2 }),
            Accel::Kvm { cpu: CpuModel::HostPassthrough } => ("kvm", Cpu::Host),
            Accel::Kvm { cpu: CpuModel::HostPassthroughNoArchCapabilities } => ("kvm", Cpu::HostWithout("arch-capabilities")),
            Accel::Kvm { cpu: CpuModel::Nehalem } => ("kvm", Cpu::Named("Nehalem")),
        };
        DomainTemplate {
            namespace: NAMESPACE,
            domain_type,
            plan,
            owner,
            node,
            state_dir: encode_attribute(&owner.state_dir),
            digest,
            kernel: format!("{}/{}", layout.image_dir, storage.kernel_volume),
            initrd: storage.initrd_volume.as_ref().map(|volume| format!("{}/{volume}", layout.image_dir)),
            cmdline: one_line(&plan.cmdline),
            cpu,
            disks: plan.disks.iter().enumerate().map(|(i, disk)| Disk::new(i, disk, layout)).collect(),
            console_log: layout.console_log(&plan.name),
            environment: faketime::environment(plan.dilation),
        }
        .render()
    })
}

impl<'a> Disk<'a> {
    fn new(index: usize, plan: &'a ktcw_model::plan::DiskPlan, layout: &Layout) -> Disk<'a> {
        let (serial, format) = match plan.kind {
            DiskKind::Root { .. } => ("root", "qcow2"),
            DiskKind::Volumes { .. } => ("volumes", "qcow2"),
            DiskKind::Etcd { .. } => ("etcd", "qcow2"),
            DiskKind::Seed => ("seed", "raw"),
        };
        // The host caches root disks, because all VMs share the base image. etcd's disk bypasses the cache for faster flushes.
        // Never use `unsafe`, which ignores flushes.
        let bypasses_cache = layout.direct_io && matches!(plan.kind, DiskKind::Etcd { .. });
        Disk {
            target: &plan.target,
            path: format!("{}/{}", layout.pool_dir, plan.volume),
            format,
            serial,
            readonly: plan.kind == DiskKind::Seed,
            cache: bypasses_cache.then_some("none"),
            io: bypasses_cache.then_some("native"),
            slot: format!("{:#04x}", FIRST_DISK_SLOT + index),
        }
    }
}

/// Renders a network, with NAT or isolated. Addresses are static, so there is no DHCP. With NAT, libvirt's dnsmasq is the VMs'
/// DNS server.
pub(crate) fn network_xml(plan: &NetworkPlan, owner: &Owner) -> Result<String, HostError> {
    with_digest(&plan.name, |digest| {
        NetworkTemplate { namespace: NAMESPACE, plan, owner, state_dir: encode_attribute(&owner.state_dir), digest }.render()
    })
}

/// Renders a directory pool. Pools have no metadata; see `client::pool_access` for how their owner is determined.
pub(crate) fn pool_xml(name: &str, uuid: Uuid, path: &str) -> Result<String, HostError> {
    PoolTemplate { name, uuid, path }.render().map_err(|error| render_error(name, &error))
}

/// Renders an internal snapshot of memory and disks. The seed is excluded because it is read-only. With `domain_xml`, it describes a
/// snapshot that already exists.
pub(crate) fn snapshot_xml(plan: &DomainPlan, name: &str, owner: &Owner, domain_xml: Option<&str>) -> Result<String, HostError> {
    let disks = plan.disks.iter().map(|disk| SnapshotDisk {
        target: &disk.target,
        how: if matches!(disk.kind, DiskKind::Seed) { "no" } else { "internal" },
    });
    let description = format!("Created by ktcw-vm for cluster {}, together with snapshots of its other VMs", owner.cluster);
    SnapshotTemplate { name, description, disks: disks.collect(), domain_xml }
        .render()
        .map_err(|error| render_error(name, &error))
}

pub(crate) fn volume_xml(volume: &NewVolume<'_>) -> Result<String, HostError> {
    let format = match volume.format {
        VolumeFormat::Qcow2 => "qcow2",
        VolumeFormat::Raw => "raw",
    };
    let mode = if volume.public { "0644" } else { "0600" };
    VolumeTemplate { volume, format, mode }.render().map_err(|error| render_error(volume.name, &error))
}

/// Renders twice: once without the digest to compute it, and once with it.
fn with_digest(name: &str, render: impl Fn(&str) -> askama::Result<String>) -> Result<String, HostError> {
    let bare = render("").map_err(|error| render_error(name, &error))?;
    let digest = hex(&Sha256::digest(bare.as_bytes())[..8]);
    render(&digest).map_err(|error| render_error(name, &error))
}

fn render_error(name: &str, error: &askama::Error) -> HostError {
    HostError::Libvirt { action: "render", kind: "XML of", name: name.to_owned(), reason: error.to_string() }
}

/// Percent-encodes characters that XML cannot represent, or that parsers normalise to spaces.
fn encode_attribute(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for c in text.chars() {
        if c == '%' || is_unsafe_in_xml(c) {
            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                let _ = write!(encoded, "%{byte:02X}");
            }
        } else {
            encoded.push(c);
        }
    }
    encoded
}

fn is_unsafe_in_xml(c: char) -> bool {
    c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}')
}

/// Replaces control characters by spaces, for the kernel command line.
fn one_line(text: &str) -> String {
    text.chars().map(|c| if is_unsafe_in_xml(c) { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests;
