//! The plan of a cluster: its VMs, addresses, disks, certificates, files and units.
//! `plan(spec, resolved)` is a pure function, and the plan contains no secrets.

pub mod addons;
mod addresses;
mod arguments;
pub mod certs;
mod content;
mod files;
pub mod identity;
pub mod overlay;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
mod storage;
mod units;
pub mod user_data;

pub use addons::{AddonPlan, Workload};
pub use addresses::AddressPlan;
pub use certs::{Ca, CertPlan, KubeconfigPlan, Usage};
pub use content::{Content, FilePlan, PkiItem};
pub use files::{ENCRYPTION_CONFIG, QUADLETS};
pub use overlay::OverlayPlan;
pub use storage::{IMAGE_POOL, POOL_PREFIX, StoragePlan, is_disk, is_image};
pub use units::{ELECTIONS, lease_holder};

use crate::dilation::Dilation;
use crate::spec::versions::VersionSpec;
use crate::spec::{ClusterName, ClusterSpec, Component, EMULATED_WORKER_CPUS, HostName, Leaving, NodeName, Role, VmSpec};
use crate::version::Releases;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;
use uuid::Uuid;

/// Decisions that depend on the host. Stored with the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resolved {
    /// The VM network. It overlaps neither the host's routes nor other libvirt networks.
    pub subnet: ipnet::Ipv4Net,
    /// Whether the VMs use KVM or are emulated.
    pub accel: Accel,
    /// How much slower the clocks of the VMs run. [`Dilation::NONE`] with KVM.
    #[serde(default, skip_serializing_if = "Dilation::is_none")]
    pub dilation: Dilation,
    /// The image on which the root disks of all nodes are based.
    pub image: ImageRef,
    /// The kernel that the user chose with `--kernel`, if any.
    pub kernel: Option<KernelRef>,
    /// The cluster that this one was forked from. Inside its VMs, names and addresses are still those of that cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork_of: Option<ClusterName>,
}

/// How guests run. A test guest has booted with this setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Accel {
    /// Hardware virtualization.
    Kvm {
        /// The model with which the test guest booted.
        cpu: CpuModel,
    },
    /// Emulation by QEMU's Tiny Code Generator. It needs no hardware support, but is much slower.
    Tcg,
}

/// The CPU models that the KVM probe tries, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CpuModel {
    /// The guest sees the host's own CPU model and features.
    HostPassthrough,
    /// host-passthrough without `arch-capabilities`, with which QEMU fails on some hosts.
    HostPassthroughNoArchCapabilities,
    /// A named model that every x86-64 host of the last decade supports.
    Nehalem,
}

impl CpuModel {
    /// The model's name, for messages.
    pub fn as_str(self) -> &'static str {
        match self {
            CpuModel::HostPassthrough => "host-passthrough",
            CpuModel::HostPassthroughNoArchCapabilities => "host-passthrough without arch-capabilities",
            CpuModel::Nehalem => "Nehalem",
        }
    }
}

/// The node image of a plan. Identified by digests instead of paths, so that plans of different hosts can be compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRef {
    /// Digest of the image's build inputs, hex.
    pub key: String,
    /// SHA-256 of the disk, hex.
    pub disk_sha256: String,
    /// SHA-256 of the image's own kernel, hex.
    pub kernel_sha256: String,
    /// SHA-256 of that kernel's initial ramdisk, hex.
    pub initrd_sha256: String,
    /// The software that the image contains.
    pub versions: Versions,
}

impl ImageRef {
    /// The versions of Kubernetes and etcd that every node has from the start.
    pub fn releases(&self) -> Releases {
        let Versions { kubernetes, etcd, .. } = &self.versions;
        // Both come from a go.mod; a test of the image crate parses them.
        Releases { kubernetes: kubernetes.parse().unwrap_or_default(), etcd: etcd.parse().unwrap_or_default() }
    }
}

/// Software versions in the image. Container tags are derived from them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The version of Kubernetes, for example `v1.36.3`.
    pub kubernetes: String,
    /// The version of etcd, for example `v3.6.16`.
    pub etcd: String,
    /// The version of containerd, for example `v2.4.2`.
    pub containerd: String,
    /// The version of CoreDNS, for example `v1.14.7`.
    pub coredns: String,
    /// Versions of the add-ons' programs, which are also the tags of their container images.
    pub addons: BTreeMap<String, String>,
    /// Tag of the container image that holds a pod's namespaces, for example `1.0`.
    pub pause: String,
    /// The point release, for example `13.8`.
    pub debian: String,
}

impl Versions {
    /// The container image with a shell and a program that only waits. Every node has it.
    pub fn pause_image(&self) -> String {
        format!("localhost/ktcw/pause:{}", self.pause)
    }
}

/// A kernel chosen by the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KernelRef {
    /// SHA-256 of the kernel's file, hex.
    pub sha256: String,
    /// SHA-256 of the initial ramdisk, hex. `None`: the kernel boots without one.
    pub initrd_sha256: Option<String>,
    /// Arguments that are appended to the kernel command line.
    pub args: Option<String>,
}

/// The complete plan of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// The same as `spec.name`. The names of the cluster's libvirt resources are derived from it.
    pub cluster: ClusterName,
    /// What the user asked for: the first input of [`plan()`].
    pub spec: ClusterSpec,
    /// What was decided for this host: the second input of [`plan()`].
    pub resolved: Resolved,
    /// The values in effect, including those that the user's arguments change.
    pub timers: Timers,
    /// The libvirt network and the addresses that belong to no single node.
    pub network: NetworkPlan,
    /// The pools and the shared volumes. A node's own disks are in its [`DomainPlan`].
    pub storage: StoragePlan,
    /// Controllers, then workers, each sorted by index. Does not include `leaving`.
    pub nodes: Vec<NodePlan>,
    /// The node being removed. Its files and units are empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaving: Option<NodePlan>,
    /// Every leaf certificate, in the order of the table in `certs/certificates.toml`.
    pub certs: Vec<CertPlan>,
    /// Every kubeconfig for the nodes and the host, in the order of the same table.
    pub kubeconfigs: Vec<KubeconfigPlan>,
    /// The add-ons, which are installed once the API server is ready.
    pub addons: Vec<AddonPlan>,
}

/// Timeouts and intervals, in cluster time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timers {
    /// etcd's `--heartbeat-interval`: how often the leader contacts its followers.
    pub etcd_heartbeat_ms: u32,
    /// etcd's `--election-timeout`: the least time that a follower waits for the leader before it starts an election.
    pub etcd_election_ms: u32,
    /// `--leader-elect-lease-duration`: how long candidates wait before they take over a lease that is not renewed.
    /// This and the next two are the larger of the controller manager's and the scheduler's values.
    pub lease_duration_s: u32,
    /// `--leader-elect-renew-deadline`: how long a leader tries to renew its lease before it gives up.
    pub renew_deadline_s: u32,
    /// `--leader-elect-retry-period`: the time between attempts to acquire or renew a lease.
    pub retry_period_s: u32,
    /// API server: `/livez` and `/readyz` fail if etcd does not answer within this many seconds. Kubernetes' default is 2.
    pub(crate) etcd_check_s: u32,
    /// keepalived: seconds between VRRP advertisements. After three missing ones another node takes the VIP.
    pub vip_interval_s: u32,
    /// keepalived: seconds between checks of the node's own API server. After two failures the node gives up the VIP.
    pub(crate) vip_check_s: u32,
    /// keepalived: timeout of such a check, in seconds. A stopped server refuses the connection immediately.
    pub vip_timeout_s: u32,
    /// How long `up` waits from power-on until SSH answers.
    pub boot_deadline_s: u32,
    pub(crate) etcd_deadline_s: u32,
    pub(crate) apiserver_deadline_s: u32,
    pub(crate) node_ready_deadline_s: u32,
    /// Timeout of one probe by `verify`, in seconds.
    pub probe_deadline_s: u32,
}

impl Timers {
    /// etcd's election timeout.
    pub fn etcd_election(&self) -> Duration {
        Duration::from_millis(self.etcd_election_ms.into())
    }

    /// How long `up` waits from power-on until SSH answers.
    pub fn boot_deadline(&self) -> Duration {
        seconds(self.boot_deadline_s)
    }
    /// How long to wait for an etcd member to join or become healthy.
    pub fn etcd_deadline(&self) -> Duration {
        seconds(self.etcd_deadline_s)
    }
    /// How long to wait for an API server to become ready, or for the control plane to elect its leaders.
    pub fn apiserver_deadline(&self) -> Duration {
        seconds(self.apiserver_deadline_s)
    }
    /// How long to wait for a Node to register, become Ready or be drained.
    pub fn node_ready_deadline(&self) -> Duration {
        seconds(self.node_ready_deadline_s)
    }
    /// Time for one quick request to a node.
    pub fn probe_deadline(&self) -> Duration {
        seconds(self.probe_deadline_s)
    }
}

fn seconds(seconds: u32) -> Duration {
    Duration::from_secs(seconds.into())
}

/// The libvirt network of a cluster, and its address ranges.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkPlan {
    /// libvirt network name: `ktcw-<cluster>`.
    pub name: String,
    /// The network's UUID, derived from the cluster's name by [`identity::uuid`].
    pub uuid: Uuid,
    /// Linux bridge name, at most 15 characters.
    pub bridge: String,
    /// The VM network, a /24. [`AddressPlan`] describes how it is divided.
    pub subnet: ipnet::Ipv4Net,
    /// This computer's address in the network. It is the gateway of the VMs that this computer runs.
    pub gateway: Ipv4Addr,
    /// Virtual IP address (VIP) of the API, managed by keepalived.
    pub vip: Ipv4Addr,
    /// Whether the network has no NAT, so that the VMs cannot reach other networks.
    pub isolated: bool,
    /// For forks: the host reaches the VMs only through a network namespace with the same name as the network.
    pub namespace: bool,
    /// Pod addresses, a /16. Each node with a kubelet gets a /24 of it.
    pub pod_cidr: ipnet::Ipv4Net,
    /// Service (ClusterIP) addresses, /12 to /24.
    pub service_cidr: ipnet::Ipv4Net,
    /// ClusterIP of the `kubernetes` service.
    pub kubernetes_service: Ipv4Addr,
    /// ClusterIP of CoreDNS: the start of `service_cidr` plus 10.
    pub dns_service: Ipv4Addr,
    /// The network between the hosts, if other hosts run the VMs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlay: Option<OverlayPlan>,
}

/// One node: its addresses, its VM, and the files and units inside it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodePlan {
    /// The node's name. It is also its host name, and the name of its Node if it has a kubelet.
    pub name: NodeName,
    /// The same as `name.role()`.
    pub role: Role,
    /// Whether it runs the API server, controller manager and scheduler.
    pub control_plane: bool,
    /// The same as `domain.uuid`.
    pub uuid: Uuid,
    /// The address of its `eth0`, from [`identity::mac`].
    pub mac: String,
    /// Its static address in the VM network.
    pub ip: Ipv4Addr,
    /// Addresses of its pods, a /24. `None` without a kubelet.
    pub pod_subnet: Option<ipnet::Ipv4Net>,
    /// The VM that runs it.
    pub domain: DomainPlan,
    /// Files that cloud-init writes, in order.
    pub files: Vec<FilePlan>,
    /// systemd units in the order in which `up` starts them. After a reboot systemd starts them itself.
    pub units: Vec<String>,
}

impl NodePlan {
    /// Whether it is a Node in Kubernetes, and can run pods.
    pub fn has_kubelet(&self) -> bool {
        self.pod_subnet.is_some()
    }
}

/// A libvirt domain: everything in its XML except the ownership metadata.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainPlan {
    /// The domain's name, `<cluster>-<node>`.
    pub name: String,
    /// The domain's UUID, derived from the names of the cluster and the node by [`identity::uuid`].
    pub uuid: Uuid,
    /// The guest's memory, without what QEMU itself needs.
    pub memory_mib: u32,
    /// Number of virtual CPUs, 1–16.
    pub cpus: u8,
    /// The same for all VMs of a cluster: [`Resolved::accel`].
    pub accel: Accel,
    /// The same for all VMs of a cluster: [`Resolved::dilation`].
    #[serde(default, skip_serializing_if = "Dilation::is_none")]
    pub dilation: Dilation,
    /// Size of QEMU's cache of translated code (`tb-size`) under TCG, MiB. `None` under KVM.
    pub translations_mib: Option<u32>,
    /// The kernel command line.
    pub cmdline: String,
    /// The disks, in this order: root, seed, etcd (only on a controller), volumes.
    pub disks: Vec<DiskPlan>,
    /// The address of its network interface, from [`identity::mac`].
    pub mac: String,
    /// The name of the libvirt network that it is connected to.
    pub network: String,
    /// The host that runs the VM, or `None` for this computer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostName>,
}

impl DomainPlan {
    /// The disks that snapshots include: all but the seed.
    pub fn writable_disks(&self) -> impl Iterator<Item = &DiskPlan> {
        self.disks.iter().filter(|disk| disk.kind != DiskKind::Seed)
    }
}

/// A volume that is attached to a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskPlan {
    /// Device name in the guest: `vda`, `vdb`, ….
    pub target: String,
    /// Name of the volume in the cluster's pool.
    pub volume: String,
    /// Its purpose and size.
    pub kind: DiskKind,
}

/// What a disk is for, which determines its format and its initial content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum DiskKind {
    /// qcow2 overlay on the base volume.
    Root {
        /// The size that the guest sees, 10–512.
        size_gib: u16,
    },
    /// The cloud-init ISO, raw, read-only.
    Seed,
    /// An empty qcow2 image for etcd's data. It must never use `cache=unsafe`, because etcd relies on flushes.
    Etcd {
        /// The size that the guest sees, 1–64.
        size_gib: u16,
    },
    /// An empty qcow2 image for pods' volumes. A node formats it and mounts it at [`VOLUMES_DIR`] before it starts a kubelet.
    Volumes {
        /// The size that the guest sees, 1–512.
        size_gib: u16,
    },
}

/// The mount point of the volume disk. The add-on `storage` creates a directory there for each claim.
pub const VOLUMES_DIR: &str = "/var/lib/volumes";

impl DiskKind {
    /// The size in bytes of a disk that can grow. `None` for the others.
    pub fn growable_size(&self) -> Option<u64> {
        match *self {
            DiskKind::Root { size_gib } | DiskKind::Volumes { size_gib } => Some(u64::from(size_gib) << 30),
            DiskKind::Seed | DiskKind::Etcd { .. } => None,
        }
    }
}

impl Plan {
    /// The plan without the nodes of lost hosts, for work on all nodes that still exist. The result must not be stored.
    pub fn without_lost_nodes(&self) -> Plan {
        Plan { nodes: self.nodes.iter().filter(|node| !self.spec.is_lost(&node.name)).cloned().collect(), ..self.clone() }
    }

    /// The cluster's versions. During an upgrade, those from before it.
    pub fn releases(&self) -> Releases {
        self.spec.versions.cluster.unwrap_or_else(|| self.resolved.image.releases())
    }
    /// A node's versions. They differ from [`Plan::releases`] only during an upgrade.
    pub fn releases_of(&self, node: &NodeName) -> Releases {
        self.spec.versions.of(node, self.resolved.image.releases())
    }
    /// The plan of the same cluster with other versions.
    pub fn with_versions(&self, versions: VersionSpec) -> Plan {
        // Planning again would change a plan that another version of ktcw-vm has stored.
        if versions == self.spec.versions {
            return self.clone();
        }
        plan(&ClusterSpec { versions, ..self.spec.clone() }, &self.resolved)
    }
    /// The plan of a node. Returns `None` if the cluster has no such node, or if the node is being removed.
    pub fn node(&self, name: &NodeName) -> Option<&NodePlan> {
        self.nodes.iter().find(|node| &node.name == name)
    }
    /// The nodes that run etcd, sorted by index.
    pub fn controllers(&self) -> impl Iterator<Item = &NodePlan> {
        self.nodes.iter().filter(|node| node.role == Role::Controller)
    }
    /// The controllers that also run the API server, controller manager and scheduler.
    pub fn control_planes(&self) -> impl Iterator<Item = &NodePlan> {
        self.nodes.iter().filter(|node| node.control_plane)
    }
    /// The nodes with the role of worker, sorted by index. For all nodes that can run pods, use [`Plan::kubelets`].
    pub fn workers(&self) -> impl Iterator<Item = &NodePlan> {
        self.nodes.iter().filter(|node| node.role == Role::Worker)
    }
    /// The nodes that can run pods.
    pub fn kubelets(&self) -> impl Iterator<Item = &NodePlan> {
        self.nodes.iter().filter(|node| node.has_kubelet())
    }
    /// Storage quota of each etcd member, MiB.
    pub fn etcd_quota_mib(&self) -> u32 {
        let chosen = self.spec.settings.arg(Component::Etcd, "quota-backend-bytes").and_then(|bytes| bytes.parse().ok());
        let bytes = chosen.filter(|bytes| *bytes > 0).unwrap_or(files::etcd_quota_bytes(&self.spec.vms));
        u32::try_from(bytes >> 20).unwrap_or(u32::MAX)
    }
    /// Pod network and next hop for every possible node. None on a node where the user's network plugin sets the routes.
    pub fn pod_routes(&self, node: &NodePlan) -> Vec<(ipnet::Ipv4Net, Ipv4Addr)> {
        if node.has_kubelet() && !self.spec.network.cni.is_built_in() {
            return Vec::new();
        }
        AddressPlan::new(self.network.subnet, &self.spec.network).pod_routes()
    }
    /// `https://<ip>:2379` for each member, in order.
    pub fn etcd_endpoints(&self) -> Vec<String> {
        self.controllers().map(|node| format!("https://{}:2379", node.ip)).collect()
    }
}

/// Creates the plan. The same input always gives the same plan, byte for byte.
pub fn plan(spec: &ClusterSpec, resolved: &Resolved) -> Plan {
    let addresses = AddressPlan::new(resolved.subnet, &spec.network);
    // The templates get the default timers. `Plan::timers` also reflects the user's arguments.
    let timers = units::timers();
    // A fork's VMs keep the names and certificates of the original cluster.
    let guest_spec = ClusterSpec { name: resolved.fork_of.as_ref().unwrap_or(&spec.name).clone(), ..spec.clone() };
    let (certs, kubeconfigs) = certs::expand(&guest_spec, &addresses);
    let facts = files::Facts {
        spec: &guest_spec,
        addresses: &addresses,
        timers: &timers,
        image: resolved.image.releases(),
        certs: &certs,
        kubeconfigs: &kubeconfigs,
    };
    let names = spec.controllers().into_iter().chain(spec.nodes_of(Role::Worker));
    let nodes = names.map(|name| node(&facts, resolved, &spec.name, name)).collect();
    let leaving = spec.membership.leaving.as_ref().map(|leaving| leaving_node(&facts, resolved, &spec.name, leaving));
    let addons = addons::addons(&guest_spec, &addresses, &resolved.image.versions);
    Plan {
        cluster: spec.name.clone(),
        spec: spec.clone(),
        resolved: resolved.clone(),
        network: network(spec, resolved, &addresses),
        storage: storage::of_cluster(spec, resolved),
        nodes,
        leaving,
        addons,
        timers: units::effective_timers(&spec.settings),
        certs,
        kubeconfigs,
    }
}

fn network(spec: &ClusterSpec, resolved: &Resolved, addresses: &AddressPlan) -> NetworkPlan {
    NetworkPlan {
        name: identity::network(&spec.name),
        uuid: identity::uuid(&spec.name, "network"),
        bridge: identity::bridge(&spec.name),
        subnet: addresses.subnet(),
        gateway: addresses.gateway(),
        vip: addresses.vip(),
        isolated: spec.network.isolated,
        namespace: resolved.fork_of.is_some(),
        pod_cidr: spec.network.pod_cidr,
        service_cidr: spec.network.service_cidr,
        kubernetes_service: addresses.kubernetes_service(),
        dns_service: addresses.dns_service(),
        overlay: spec.placement.as_ref().map(|placement| OverlayPlan::new(placement, addresses)),
    }
}

/// Plans one node: its VM, and the files and units inside it. `cluster` is the name used in libvirt. A fork's VMs use the name in
/// `facts.spec` internally.
fn node(facts: &files::Facts, resolved: &Resolved, cluster: &ClusterName, name: NodeName) -> NodePlan {
    let spec = facts.spec;
    let role = name.role();
    let control_plane = facts.is_control_plane(&name);
    let default_cpus = if role == Role::Worker && resolved.accel == Accel::Tcg { EMULATED_WORKER_CPUS } else { 1 };
    let uuid = identity::uuid(cluster, &name.to_string());
    let mac = identity::mac(&spec.name, &name);
    NodePlan {
        role,
        control_plane,
        uuid,
        ip: facts.addresses.node(&name),
        pod_subnet: spec.runs(&name, Component::Kubelet).then(|| facts.addresses.pods(&name)),
        domain: DomainPlan {
            name: format!("{cluster}-{name}"),
            uuid,
            memory_mib: spec.vms.memory_mib(role),
            cpus: spec.vms.cpus.unwrap_or(default_cpus),
            accel: resolved.accel.clone(),
            dilation: resolved.dilation,
            translations_mib: translations_mib(&resolved.accel, control_plane),
            cmdline: cmdline(resolved),
            disks: disks(&spec.vms, &name),
            mac: mac.clone(),
            network: format!("ktcw-{cluster}"),
            host: spec.placement.as_ref().and_then(|placement| placement.nodes.get(&name)).cloned(),
        },
        files: files::of_node(facts, &name),
        units: units::of_node(spec, &name),
        mac,
        name,
    }
}

/// The disks of a node, in the order of their device names.
fn disks(vms: &VmSpec, node: &NodeName) -> Vec<DiskPlan> {
    let mut volumes = vec![("root.qcow2", DiskKind::Root { size_gib: vms.root_disk_gib }), ("seed.iso", DiskKind::Seed)];
    if node.role() == Role::Controller {
        volumes.push(("etcd.qcow2", DiskKind::Etcd { size_gib: vms.etcd_disk_gib }));
    }
    // Controllers get one too, because `--controller-kubelet` does not restart their VMs. Until then it stays blank.
    volumes.push(("volumes.qcow2", DiskKind::Volumes { size_gib: vms.volume_disk_gib }));
    let attached = ["vda", "vdb", "vdc", "vdd"].into_iter().zip(volumes);
    attached
        .map(|(target, (suffix, kind))| DiskPlan { target: target.to_owned(), volume: format!("{node}-{suffix}"), kind })
        .collect()
}

/// The VM and disks of a node being removed.
fn leaving_node(facts: &files::Facts, resolved: &Resolved, cluster: &ClusterName, leaving: &Leaving) -> NodePlan {
    let planned = node(facts, resolved, cluster, leaving.node.clone());
    NodePlan { files: Vec::new(), units: Vec::new(), control_plane: leaving.control_plane, ..planned }
}

/// Size of QEMU's cache of translated code. QEMU discards the entire cache when it is full and translates everything again: with
/// 320 MiB that happened every four minutes on a controller and kept its CPU busy. Within half an hour a controller with an API
/// server used 790 MiB, one with only etcd 450 MiB.
fn translations_mib(accel: &Accel, control_plane: bool) -> Option<u32> {
    (*accel == Accel::Tcg).then_some(if control_plane { 1024 } else { 512 })
}

/// The kernel command line. `rw`: the image has no fstab, so nothing would remount the root file system as writable.
///
/// For TCG:
/// - `tsc=reliable`: timer interrupts are late while the host is busy, so Linux would distrust the TSC and read the time from a
///   slow emulated device, and Go programs read the time constantly.
/// - `highres=off`: Go's scheduler often sleeps for microseconds. Timers with a resolution of 4 ms combine these into fewer
///   interrupts.
/// - `init_on_alloc=0`: do not clear memory twice.
///
/// Under dilation:
/// - `no_timer_check`: Linux would wait too briefly for the first timer interrupts, and conclude that the timer is not connected.
/// - `ktcw.time_dilation`: for `ktcw-clock`, which keeps the wall clock at real time.
fn cmdline(resolved: &Resolved) -> String {
    let mut line = "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off quiet".to_owned();
    line.push_str(match resolved.accel {
        // This clock stops with the VM. The TSC may keep running under nested virtualization. Every timeout in the guest would then
        // expire after a pause or restore: leaders exit, and nodes become NotReady.
        Accel::Kvm { .. } => " clocksource=kvm-clock",
        Accel::Tcg => " tsc=reliable highres=off init_on_alloc=0",
    });
    if !resolved.dilation.is_none() {
        line.push_str(&format!(" no_timer_check ktcw.time_dilation={}", resolved.dilation));
    }
    if let Some(args) = resolved.kernel.as_ref().and_then(|kernel| kernel.args.as_ref()) {
        line.push(' ');
        line.push_str(args);
    }
    line
}
