//! The files of each node: container units, configuration, keys and certificates. The templates are in `cloud-init/`.
//! Secrets appear only by name.

use super::{AddressPlan, Ca, CertPlan, Content, FilePlan, KubeconfigPlan, PkiItem, Timers, arguments};
use crate::spec::{ClusterSpec, Component, HostName, NetworkSpec, NodeName, PlacedHost, Role, VmSpec};
use crate::version::Releases;
use askama::Template;
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;

/// Input for the templates.
pub(super) struct Facts<'a> {
    pub spec: &'a ClusterSpec,
    pub addresses: &'a AddressPlan,
    pub timers: &'a Timers,
    /// The versions in the node image.
    pub image: Releases,
    pub certs: &'a [CertPlan],
    pub kubeconfigs: &'a [KubeconfigPlan],
}

impl Facts<'_> {
    fn versions(&self, node: &NodeName) -> Releases {
        self.spec.versions.of(node, self.image)
    }

    fn host(&self, node: &NodeName) -> Option<(&HostName, &PlacedHost)> {
        self.spec.placement.as_ref()?.host_of(node)
    }

    fn gateway(&self, node: &NodeName) -> Ipv4Addr {
        self.host(node).map_or(self.addresses.gateway(), |(_, host)| self.addresses.host_gateway(host.slot))
    }

    /// A component's unit, with the user's arguments.
    fn unit(&self, component: Component, template: impl Template) -> FilePlan {
        plain(
            &format!("{QUADLETS}/{}.container", component.program()),
            arguments::merge(&render(template), component, &self.spec.settings),
        )
    }

    /// The kubelet's argument with the topology labels, as a further line of its command.
    fn topology(&self, node: &NodeName) -> String {
        let Some((name, host)) = self.host(node) else { return String::new() };
        format!(" \\\n  --node-labels=topology.kubernetes.io/zone={},topology.ktcw-vm/host={name}", host.zone)
    }

    /// The address and the name of each controller.
    fn controllers(&self) -> Vec<(Ipv4Addr, NodeName)> {
        self.spec.controllers().into_iter().map(|name| (self.addresses.node(&name), name)).collect()
    }

    /// Whether the node runs the control plane. A node that is being removed does not count.
    pub(super) fn is_control_plane(&self, node: &NodeName) -> bool {
        self.spec.control_plane_nodes().contains(node)
    }
}

#[derive(Template)]
#[template(path = "etcd.container", escape = "none")]
struct Etcd<'a> {
    name: &'a NodeName,
    ip: Ipv4Addr,
    cluster: &'a str,
    initial_cluster: String,
    state: &'a str,
    quota_bytes: u64,
    timers: &'a Timers,
    versions: Releases,
}

#[derive(Template)]
#[template(path = "kube-apiserver.container", escape = "none")]
struct Apiserver<'a> {
    ip: Ipv4Addr,
    service_cidr: Ipv4Net,
    timers: &'a Timers,
    versions: Releases,
}

#[derive(Template)]
#[template(path = "kube-controller-manager.container", escape = "none")]
struct ControllerManager<'a> {
    pod_cidr: Ipv4Net,
    service_cidr: Ipv4Net,
    timers: &'a Timers,
    versions: Releases,
}

#[derive(Template)]
#[template(path = "kube-scheduler.container", escape = "none")]
struct Scheduler<'a> {
    timers: &'a Timers,
    versions: Releases,
}

#[derive(Template)]
#[template(path = "keepalived.conf", escape = "none")]
struct Keepalived<'a> {
    name: &'a NodeName,
    ip: Ipv4Addr,
    vip: Ipv4Addr,
    peers: Vec<Ipv4Addr>,
    timers: &'a Timers,
}

#[derive(Template)]
#[template(path = "watch-apiserver.sh", escape = "none")]
struct WatchApiserver<'a> {
    timers: &'a Timers,
}

#[derive(Template)]
#[template(path = "kubelet.container", escape = "none")]
struct Kubelet<'a> {
    name: &'a NodeName,
    ip: Ipv4Addr,
    topology: String,
    versions: Releases,
}

#[derive(Template)]
#[template(path = "kubelet.yaml", escape = "none")]
struct KubeletConfig {
    dns_service: Ipv4Addr,
    taints: serde_json::Value,
}

#[derive(Template)]
#[template(path = "kube-proxy.container", escape = "none")]
struct KubeProxy<'a> {
    ip: Ipv4Addr,
    pod_cidr: Ipv4Net,
    name: &'a NodeName,
    versions: Releases,
}

#[derive(Template)]
#[template(path = "cni-bridge.conflist", escape = "none")]
struct CniBridge {
    pod_subnet: Ipv4Net,
    mtu: Option<u16>,
}

#[derive(Template)]
#[template(path = "pod-egress.nft", escape = "none")]
struct PodEgress {
    pod_cidr: Ipv4Net,
}

#[derive(Template)]
#[template(path = "environment", escape = "none")]
struct Environment {
    endpoints: String,
    control_plane: bool,
}

#[derive(Template)]
#[template(path = "hosts", escape = "none")]
struct Hosts<'a> {
    name: &'a NodeName,
    ip: Ipv4Addr,
    vip: Ipv4Addr,
    controllers: Vec<(Ipv4Addr, NodeName)>,
}

/// Directory from which Podman's Quadlet reads container units.
pub const QUADLETS: &str = "/etc/containers/systemd";

/// The API server's keys for Secrets in etcd. Users rotate them on the nodes, so this file is written only if it is missing.
pub const ENCRYPTION_CONFIG: &str = "/etc/kubernetes/encryption.yaml";

/// All files of a node, in the order in which cloud-init writes them.
pub(super) fn of_node(facts: &Facts, node: &NodeName) -> Vec<FilePlan> {
    let spec = facts.spec;
    let mut files = system_files(facts, node);
    if spec.runs(node, Component::Etcd) {
        files.extend(etcd_files(facts, node));
        if facts.is_control_plane(node) {
            files.extend(control_plane_files(facts, node));
        }
    }
    if spec.runs(node, Component::Kubelet) {
        files.extend(kubelet_files(facts, node));
        if spec.network.cni.is_built_in() {
            files.extend(pod_network_files(facts, node));
        }
    }
    if spec.runs(node, Component::KubeProxy) {
        let ip = facts.addresses.node(node);
        let proxy = KubeProxy { name: node, ip, pod_cidr: spec.network.pod_cidr, versions: facts.versions(node) };
        files.push(facts.unit(Component::KubeProxy, proxy));
    }
    files.extend(key_files(facts, node));
    for file in spec.settings.files.iter().filter(|file| spec.runs(node, file.component())) {
        files.push(from_key_store(&file.path, PkiItem::UserFile { sha256: file.sha256.clone() }));
    }
    files
}

/// The files that every node has.
fn system_files(facts: &Facts, node: &NodeName) -> Vec<FilePlan> {
    let hosts =
        Hosts { name: node, ip: facts.addresses.node(node), vip: facts.addresses.vip(), controllers: facts.controllers() };
    let modules = list("The modules in [debian] of the config file.", &facts.spec.settings.debian.modules);
    vec![
        text("/etc/hosts", 0o644, hosts),
        plain("/etc/resolv.conf", format!("nameserver {}\n", facts.gateway(node))),
        plain("/etc/pam.d/sshd", include_str!("../../../../cloud-init/pam-sshd")),
        FilePlan { mode: 0o755, ..plain("/usr/local/sbin/ktcw-disk", include_str!("../../../../cloud-init/disk.sh")) },
        plain("/etc/systemd/system/ktcw-disk@.service", include_str!("../../../../cloud-init/disk.service")),
        plain("/etc/iscsi/initiatorname.iscsi", format!("InitiatorName=iqn.1993-08.org.debian:{}:{node}\n", facts.spec.name)),
        plain("/etc/modules-load.d/ktcw.conf", modules),
    ]
}

/// A file with a comment, and one item on each further line.
fn list<'a>(comment: &str, items: impl IntoIterator<Item = &'a String>) -> String {
    items.into_iter().fold(format!("# {comment}\n"), |text, item| text + item + "\n")
}

/// etcd's default of 2 GiB, or 80 % of a disk too small for that, so that etcd raises its NOSPACE alarm before the disk is full.
pub(super) fn etcd_quota_bytes(vms: &VmSpec) -> u64 {
    crate::spec::largest_etcd_quota(vms.etcd_disk_gib).min(2 << 30)
}

/// The files of an etcd member, which every controller is.
fn etcd_files(facts: &Facts, node: &NodeName) -> Vec<FilePlan> {
    let spec = facts.spec;
    let members = facts.controllers();
    let etcd = Etcd {
        name: node,
        ip: facts.addresses.node(node),
        cluster: spec.name.as_str(),
        // etcd reads this and `initial_cluster` only while it has no data.
        state: if joined_later(spec, node) { "existing" } else { "new" },
        initial_cluster: join(members.iter().map(|(ip, name)| format!("{name}=https://{ip}:2380"))),
        quota_bytes: etcd_quota_bytes(&spec.vms),
        timers: facts.timers,
        versions: facts.versions(node),
    };
    let endpoints = join(members.iter().map(|(ip, _)| format!("https://{ip}:2379")));
    let user_arguments = spec.settings.args.get(&Component::Etcd).into_iter().flatten();
    vec![
        text("/etc/environment", 0o644, Environment { endpoints, control_plane: facts.is_control_plane(node) }),
        plain("/etc/systemd/system/var-lib-etcd.mount", include_str!("../../../../cloud-init/var-lib-etcd.mount")),
        facts.unit(Component::Etcd, etcd),
        // etcd restarts when this file changes. Its unit also changes with the list of members, which needs no restart.
        plain("/etc/etcd/arguments", list("A copy of the arguments in [etcd] of the config file.", user_arguments)),
    ]
}

/// The units of the control plane, and the configuration of keepalived, which holds the virtual IP.
fn control_plane_files(facts: &Facts, node: &NodeName) -> Vec<FilePlan> {
    let NetworkSpec { pod_cidr, service_cidr, .. } = facts.spec.network;
    let ip = facts.addresses.node(node);
    let timers = facts.timers;
    let versions = facts.versions(node);
    let others = facts.spec.control_plane_nodes().into_iter().filter(|other| other != node);
    let peers = others.map(|other| facts.addresses.node(&other)).collect();
    vec![
        facts.unit(Component::Apiserver, Apiserver { ip, service_cidr, timers, versions }),
        facts.unit(Component::ControllerManager, ControllerManager { pod_cidr, service_cidr, timers, versions }),
        facts.unit(Component::Scheduler, Scheduler { timers, versions }),
        text("/etc/keepalived/keepalived.conf", 0o644, Keepalived { name: node, ip, vip: facts.addresses.vip(), peers, timers }),
        text("/etc/keepalived/watch-apiserver.sh", 0o755, WatchApiserver { timers }),
        plain("/etc/systemd/system/ktcw-apiserver-ready.service", include_str!("../../../../cloud-init/apiserver-ready.service")),
        plain("/etc/systemd/system/keepalived.service.d/ktcw.conf", include_str!("../../../../cloud-init/keepalived-wants.conf")),
    ]
}

fn joined_later(spec: &ClusterSpec, node: &NodeName) -> bool {
    spec.membership.joined.contains(node) || spec.membership.joining.as_ref() == Some(node)
}

/// The files of the kubelet and of containerd.
fn kubelet_files(facts: &Facts, node: &NodeName) -> Vec<FilePlan> {
    let ip = facts.addresses.node(node);
    let kubelet = Kubelet { name: node, ip, topology: facts.topology(node), versions: facts.versions(node) };
    let taints = serde_json::json!(facts.spec.taints_of(node));
    let config = KubeletConfig { dns_service: facts.addresses.dns_service(), taints };
    vec![
        facts.unit(Component::Kubelet, kubelet),
        text("/etc/kubernetes/kubelet.yaml", 0o644, config),
        plain("/etc/systemd/system/var-lib-volumes.mount", include_str!("../../../../cloud-init/var-lib-volumes.mount")),
        plain("/etc/systemd/system/ktcw-drill-settings.service", include_str!("../../../../cloud-init/drill-settings.service")),
        plain("/etc/containerd/node.toml", include_str!("../../../../cloud-init/containerd.toml")),
        plain("/etc/systemd/system/containerd.service.d/ktcw.conf", include_str!("../../../../cloud-init/containerd.conf")),
    ]
}

/// The files of the built-in pod network.
fn pod_network_files(facts: &Facts, node: &NodeName) -> Vec<FilePlan> {
    let spec = facts.spec;
    let mut files = Vec::new();
    let mtu = spec.placement.as_ref().map(|placement| placement.mtu);
    let egress = PodEgress { pod_cidr: spec.network.pod_cidr };
    if spec.settings.has_addon("network-policies") {
        files.push(plain("/etc/ktcw/await-policies.nft", include_str!("../../../../cloud-init/await-policies.nft")));
    }
    files.extend([
        text("/etc/cni/net.d/10-ktcw.conflist", 0o644, CniBridge { pod_subnet: facts.addresses.pods(node), mtu }),
        text("/etc/ktcw/pod-egress.nft", 0o644, egress),
        plain("/etc/systemd/system/ktcw-pod-egress.service", include_str!("../../../../cloud-init/pod-egress.service")),
    ]);
    files
}

/// The certificates, keys and kubeconfigs of a node.
fn key_files(facts: &Facts, node: &NodeName) -> Vec<FilePlan> {
    let mut files = Vec::new();
    if node.role() == Role::Controller {
        files.push(from_key_store("/etc/etcd/pki/ca.pem", PkiItem::CaCert { ca: Ca::Etcd }));
    }
    // Every node gets this CA, because `verify` connects from every node to every API server.
    files.push(from_key_store("/etc/kubernetes/pki/ca.pem", PkiItem::CaCert { ca: Ca::Kubernetes }));
    if facts.is_control_plane(node) {
        files.extend([
            from_key_store("/etc/kubernetes/pki/etcd-ca.pem", PkiItem::CaCert { ca: Ca::Etcd }),
            from_key_store("/etc/kubernetes/pki/front-proxy-ca.pem", PkiItem::CaCert { ca: Ca::FrontProxy }),
            from_key_store("/etc/kubernetes/pki/service-account.pub", PkiItem::ServiceAccountPublicKey),
            from_key_store("/etc/kubernetes/pki/service-account-key.pem", PkiItem::ServiceAccountKey),
            from_key_store(ENCRYPTION_CONFIG, PkiItem::EncryptionConfig),
        ]);
    }
    for cert in facts.certs.iter().filter(|cert| cert.node.as_ref() == Some(node)) {
        if let Some(stem) = &cert.at {
            files.push(from_key_store(&format!("{stem}.pem"), PkiItem::Cert { id: cert.id.clone() }));
            files.push(from_key_store(&format!("{stem}-key.pem"), PkiItem::Key { id: cert.id.clone() }));
        }
    }
    for kubeconfig in facts.kubeconfigs.iter().filter(|kubeconfig| kubeconfig.node.as_ref() == Some(node)) {
        if let Some(path) = &kubeconfig.at {
            files.push(from_key_store(path, PkiItem::Kubeconfig { id: kubeconfig.id.clone() }));
        }
    }
    files
}

/// A file whose content is in the key store. Only root can read it if it is secret.
fn from_key_store(path: &str, item: PkiItem) -> FilePlan {
    let mode = if item.is_secret() { 0o600 } else { 0o644 };
    FilePlan { path: path.to_owned(), mode, content: Content::Pki { item } }
}

fn join(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(",")
}

fn text(path: &str, mode: u32, template: impl Template) -> FilePlan {
    FilePlan { path: path.to_owned(), mode, content: Content::Text { text: render(template) } }
}

fn plain(path: &str, text: impl Into<String>) -> FilePlan {
    FilePlan { path: path.to_owned(), mode: 0o644, content: Content::Text { text: text.into() } }
}

/// Rendering to a `String` fails only if the `Display` of a value fails, which does not happen here.
#[expect(clippy::expect_used, reason = "writing to a String does not fail")]
fn render(template: impl Template) -> String {
    let mut text = template.render().expect("templates render to a String");
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use crate::dilation::Dilation;
    use crate::plan::{Accel, Content, Resolved, plan, samples};
    use std::process::Command;

    /// Runs the script that watches the API server with a fake `curl`. Returns everything it wrote: 1 for ready, 0 for not ready.
    fn watch_with_curl(curl_script: &str) -> String {
        let plan = samples::plan("ktcw", 3, 0, samples::kvm());
        let files = plan.nodes.iter().flat_map(|node| &node.files);
        let script =
            files.filter(|file| file.path == "/etc/keepalived/watch-apiserver.sh").find_map(|file| match &file.content {
                Content::Text { text } => Some(text.clone()),
                _ => None,
            });
        let dir = tempfile::tempdir().expect("a directory");
        let curl = dir.path().join("curl");
        let output = dir.path().join("output");
        std::fs::write(&curl, format!("#!/bin/sh\n{curl_script}\n")).expect("written");
        Command::new("chmod").arg("+x").arg(&curl).status().expect("chmod");
        let script = script.expect("a script").replace("/run/apiserver-ready", &output.display().to_string());
        assert!(script.contains(">\"$ready\""), "{script}");
        // The script overwrites its file, because keepalived needs only the last value. Here it appends.
        let script = script.replace(">\"$ready\"", ">>\"$ready\"");
        let path = format!("{}:/usr/bin:/bin", dir.path().display());
        let status = Command::new("bash").args(["-c", &script]).env("PATH", path).status().expect("bash");
        assert_eq!(status.code(), Some(1), "systemd must restart it");
        std::fs::read_to_string(&output).expect("output")
    }

    #[test]
    fn an_api_server_is_ready_after_one_success_and_not_ready_after_two_failures() {
        assert_eq!(watch_with_curl("printf '%s\\n' 000 200 500 200 000 503 >&2"), "1\n0\n");
    }

    #[test]
    fn dilated_nodes_have_the_same_files_as_nodes_with_kvm() {
        let kvm = samples::plan("ktcw", 3, 2, samples::kvm());
        let dilated = plan(&kvm.spec, &Resolved { dilation: Dilation::MAX, ..samples::resolved(Accel::Tcg) });
        assert!(kvm.nodes.iter().map(|node| &node.files).eq(dilated.nodes.iter().map(|node| &node.files)));
    }
}
