//! Settings as the user wrote them, before validation. Flags and the `--config` file use the same type, with every field
//! optional.

use super::settings::{Debian, RawComponent, RawPullProxy, RawRegistry};
use super::{AccelChoice, ClusterSpec, Cni, Component, NodeSettings, Strategy, accepted};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// Cluster settings for `up` and `plan`. Each field has a flag of the same name, except tables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[schemars(title = "ktcw-vm cluster file")]
pub struct RawSpec {
    /// Cluster name: `[a-z][a-z0-9-]{0,30}`. Default `ktcw`.
    pub cluster: Option<String>,
    /// Number of etcd members, each on its own controller: 1, 3, 5 or 7. Default 3.
    pub etcd: Option<u64>,
    /// Number of controllers that run the control plane: 1 to `etcd`. Default: all.
    pub control_planes: Option<u64>,
    /// Number of workers: 0 to 50. Default 2.
    pub workers: Option<u64>,
    /// Kubernetes version, such as "1.36" or "1.37.2". Default: the newest tested one.
    pub kubernetes: Option<String>,
    /// etcd version, such as "3.6" or "3.7.4". Default: the newest tested one.
    pub etcd_version: Option<String>,
    /// VM network, an IPv4 /24. Default: a free one.
    pub subnet: Option<String>,
    /// Disable NAT: VMs can reach only each other and the host. Default false.
    pub isolated: Option<bool>,
    /// Pod addresses, an IPv4 /16. Default 10.244.0.0/16.
    pub pod_cidr: Option<String>,
    /// Service addresses, an IPv4 /12 to /24. Default 10.96.0.0/16.
    pub service_cidr: Option<String>,
    /// `bridge` (default), or `none` to install your own pod network.
    pub cni: Option<Cni>,
    /// Run a kubelet on the control plane nodes, which makes them Nodes with kubeadm's label and taint. Default false.
    pub controller_kubelet: Option<bool>,
    /// Let pods keep `imagePullPolicy: Always` even if their image was loaded with `image load`. Default false.
    pub keep_pull_policy: Option<bool>,
    /// Memory of a controller in MiB, 768 to 65536.
    pub controller_mem: Option<u64>,
    /// Memory of a worker in MiB, 512 to 65536.
    pub worker_mem: Option<u64>,
    /// Virtual CPUs of each VM, 1 to 16. Default 1, or 2 for an emulated worker.
    pub cpus: Option<u64>,
    /// Virtual size of the etcd disk in GiB, 1 to 64. Default 2.
    pub etcd_disk: Option<u64>,
    /// Virtual size of the root disk in GiB, 10 (the image's own) to 512. Default 10. The file system grows at boot.
    pub root_disk: Option<u64>,
    /// Virtual size of the disk for the volumes of pods in GiB, 1 to 512. Default 10. It can grow later.
    pub volume_disk: Option<u64>,
    /// `auto` (default), `kvm` or `tcg`.
    pub accel: Option<AccelChoice>,
    /// Without KVM, run the clocks of the VMs this many times slower, 1 to 32. Default: chosen for the host and the cluster.
    pub time_dilation: Option<u64>,
    /// Boot this kernel (ELF vmlinux or bzImage) instead of the image's own.
    pub kernel: Option<PathBuf>,
    /// Initial ramdisk for `kernel`. Default: none.
    pub initrd: Option<PathBuf>,
    /// Appended to the kernel command line.
    pub kernel_args: Option<String>,
    /// Names of the hosts that run the VMs, as given to `ktcw-vm host add`. Default: this computer.
    pub hosts: Option<Vec<String>>,
    /// `spread` (default) or `whole`. Without `hosts`, all added hosts are candidates.
    pub place: Option<Strategy>,
    /// Encrypt the traffic between hosts with WireGuard. Default false.
    pub encrypt: Option<bool>,
    /// Accept that the loss of one host or zone costs etcd its quorum. Default false.
    pub allow_unsafe_placement: Option<bool>,
    /// Optional add-ons: `storage`, `metrics`, `network-policies`, `load-balancer`, `ingress`, or `none`. Default: `storage`.
    pub addons: Option<Vec<String>>,
    /// Additional DNS names and IPv4 addresses in the API server's certificate.
    pub api_name: Option<Vec<String>>,
    /// Arguments and files of the API server.
    pub apiserver: Option<RawComponent>,
    /// Arguments and files of the controller manager.
    pub controller_manager: Option<RawComponent>,
    /// Arguments and files of the scheduler.
    pub scheduler: Option<RawComponent>,
    /// Arguments and files of the kubelet.
    pub kubelet: Option<RawComponent>,
    /// Arguments and files of kube-proxy.
    pub kube_proxy: Option<RawComponent>,
    /// Arguments and files of etcd. The file has them in a table `etcd`, whose key `members` is then the number of members.
    #[serde(skip)]
    pub etcd_table: Option<RawComponent>,
    /// Labels and taints, by the name of a node, `controllers` or `workers`.
    pub nodes: Option<BTreeMap<String, NodeSettings>>,
    /// Debian packages and kernel modules for all nodes.
    pub debian: Option<Debian>,
    /// Container registries by name, for example `docker.io`. `*` stands for all others.
    pub registries: Option<BTreeMap<String, RawRegistry>>,
    /// The proxy through which workers pull images.
    pub pull_proxy: Option<RawPullProxy>,
}

impl RawSpec {
    /// Whether `key` is set.
    pub fn has(&self, key: &str) -> bool {
        serde_json::to_value(self).is_ok_and(|all| all.get(key).is_some_and(|value| !value.is_null()))
    }

    /// Takes each setting that is not set here from `other`.
    pub fn or(self, other: RawSpec) -> RawSpec {
        RawSpec {
            cluster: self.cluster.or(other.cluster),
            etcd: self.etcd.or(other.etcd),
            control_planes: self.control_planes.or(other.control_planes),
            workers: self.workers.or(other.workers),
            kubernetes: self.kubernetes.or(other.kubernetes),
            etcd_version: self.etcd_version.or(other.etcd_version),
            subnet: self.subnet.or(other.subnet),
            isolated: self.isolated.or(other.isolated),
            pod_cidr: self.pod_cidr.or(other.pod_cidr),
            service_cidr: self.service_cidr.or(other.service_cidr),
            controller_mem: self.controller_mem.or(other.controller_mem),
            worker_mem: self.worker_mem.or(other.worker_mem),
            cpus: self.cpus.or(other.cpus),
            etcd_disk: self.etcd_disk.or(other.etcd_disk),
            root_disk: self.root_disk.or(other.root_disk),
            volume_disk: self.volume_disk.or(other.volume_disk),
            accel: self.accel.or(other.accel),
            time_dilation: self.time_dilation.or(other.time_dilation),
            kernel: self.kernel.or(other.kernel),
            initrd: self.initrd.or(other.initrd),
            kernel_args: self.kernel_args.or(other.kernel_args),
            hosts: self.hosts.or(other.hosts),
            place: self.place.or(other.place),
            encrypt: self.encrypt.or(other.encrypt),
            allow_unsafe_placement: self.allow_unsafe_placement.or(other.allow_unsafe_placement),
            addons: self.addons.or(other.addons),
            api_name: self.api_name.or(other.api_name),
            apiserver: self.apiserver.or(other.apiserver),
            controller_manager: self.controller_manager.or(other.controller_manager),
            scheduler: self.scheduler.or(other.scheduler),
            kubelet: self.kubelet.or(other.kubelet),
            cni: self.cni.or(other.cni),
            controller_kubelet: self.controller_kubelet.or(other.controller_kubelet),
            keep_pull_policy: self.keep_pull_policy.or(other.keep_pull_policy),
            kube_proxy: self.kube_proxy.or(other.kube_proxy),
            etcd_table: self.etcd_table.or(other.etcd_table),
            nodes: self.nodes.or(other.nodes),
            debian: self.debian.or(other.debian),
            registries: self.registries.or(other.registries),
            pull_proxy: self.pull_proxy.or(other.pull_proxy),
        }
    }

    /// The table of a component.
    pub fn component(&self, component: Component) -> Option<&RawComponent> {
        match component {
            Component::Apiserver => self.apiserver.as_ref(),
            Component::ControllerManager => self.controller_manager.as_ref(),
            Component::Scheduler => self.scheduler.as_ref(),
            Component::Kubelet => self.kubelet.as_ref(),
            Component::KubeProxy => self.kube_proxy.as_ref(),
            Component::Etcd => self.etcd_table.as_ref(),
        }
    }

    /// All files that the settings name.
    pub fn files_mut(&mut self) -> Vec<&mut PathBuf> {
        let components = [
            &mut self.apiserver,
            &mut self.controller_manager,
            &mut self.scheduler,
            &mut self.kubelet,
            &mut self.kube_proxy,
            &mut self.etcd_table,
        ];
        let own = components.into_iter().flatten().flat_map(|component| &mut component.files);
        let registries = self.registries.iter_mut().flat_map(BTreeMap::values_mut);
        let registries = registries.flat_map(|registry| [&mut registry.ca, &mut registry.password_file].into_iter().flatten());
        [&mut self.kernel, &mut self.initrd].into_iter().flatten().chain(own).chain(registries).collect()
    }
}

/// The settings of an existing cluster, as defaults for flags that are not repeated. Its `Settings` are left out, because
/// `validate_existing` keeps those.
impl From<&ClusterSpec> for RawSpec {
    fn from(spec: &ClusterSpec) -> RawSpec {
        let ClusterSpec {
            name,
            etcd,
            control_planes,
            workers,
            network,
            vms,
            accel,
            time_dilation,
            kernel,
            membership: _,
            placement: _,
            settings: _,
            versions: _,
        } = spec;
        RawSpec {
            cluster: Some(name.to_string()),
            etcd: Some((*etcd).into()),
            // Left unset if all controllers run it, so that added controllers do too.
            control_planes: (control_planes != etcd).then_some((*control_planes).into()),
            workers: Some((*workers).into()),
            subnet: network.subnet.map(|subnet| subnet.to_string()),
            isolated: Some(network.isolated),
            pod_cidr: Some(network.pod_cidr.to_string()),
            service_cidr: Some(network.service_cidr.to_string()),
            cni: Some(network.cni),
            controller_mem: Some(vms.controller_mem_mib.into()),
            worker_mem: Some(vms.worker_mem_mib.into()),
            cpus: vms.cpus.map(u64::from),
            etcd_disk: Some(vms.etcd_disk_gib.into()),
            root_disk: Some(vms.root_disk_gib.into()),
            volume_disk: Some(vms.volume_disk_gib.into()),
            accel: Some(*accel),
            time_dilation: time_dilation.map(|dilation| dilation.factor().into()),
            kernel: kernel.as_ref().map(|kernel| kernel.path.clone()),
            initrd: kernel.as_ref().and_then(|kernel| kernel.initrd.clone()),
            kernel_args: kernel.as_ref().and_then(|kernel| kernel.args.clone()),
            ..RawSpec::default()
        }
    }
}

/// An error in a `--config` file.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
#[error("line {line}: {message}")]
pub struct ConfigError {
    /// The line number, starting at 1. It is 0 if the line is unknown.
    pub line: usize,
    /// What is wrong, without the file's name or the line number.
    pub message: String,
}

/// Parses `cluster.toml`. Returns the valid settings and an error for each unknown key and each value of the wrong type. A syntax
/// error is returned alone.
pub fn parse_config(text: &str) -> (RawSpec, Vec<ConfigError>) {
    let table: BTreeMap<toml::Spanned<String>, toml::Value> = match toml::from_str(text) {
        Ok(table) => table,
        Err(error) => return (RawSpec::default(), vec![syntax_error(text, &error)]),
    };
    let mut errors = Vec::new();
    let mut valid = toml::Table::new();
    let mut etcd_table = None;
    for (key, mut value) in table {
        let line = line_at(text, key.span().start);
        let key = key.into_inner();
        // `etcd` is either the number of members, or a table that has this number as `members`.
        if key == "etcd"
            && let toml::Value::Table(etcd) = &mut value
        {
            let members = etcd.remove("members");
            match etcd.clone().try_into() {
                Ok(table) => etcd_table = Some(table),
                Err(error) => errors.push(ConfigError { line, message: error.message().to_owned() }),
            }
            let Some(members) = members else { continue };
            value = members;
        }
        // Each key is parsed on its own, because the parser stops at the first error.
        let setting = toml::Table::from_iter([(key.clone(), value)]);
        match setting.clone().try_into::<RawSpec>() {
            Ok(_) => valid.extend(setting),
            Err(error) => {
                // The TOML parser says "expected u64", which means little to users.
                let message = error.message().replace("expected u64", &format!("expected {}", accepted(&key)));
                errors.push(ConfigError { line, message });
            }
        }
    }
    errors.sort_by_key(|error| error.line);
    (RawSpec { etcd_table, ..valid.try_into().unwrap_or_default() }, errors)
}

/// Describes why `text` is not TOML. A likely cause is that it has both `etcd = N` and a table `[etcd]`.
fn syntax_error(text: &str, error: &toml::de::Error) -> ConfigError {
    let line = error.span().map_or(0, |span| line_at(text, span.start));
    let mut message = error.message().to_owned();
    if error.span().and_then(|span| text.get(span)) == Some("etcd") {
        message.push_str("; with a table [etcd], write `members = N` in it instead of `etcd = N`");
    }
    ConfigError { line, message }
}

/// The line (1-based) that sets `key`, for problems found after parsing.
pub fn line_of(text: &str, key: &str) -> Option<usize> {
    let table: BTreeMap<toml::Spanned<String>, toml::Value> = toml::from_str(text).ok()?;
    let (key, _) = table.iter().find(|(known, _)| known.get_ref() == key)?;
    Some(line_at(text, key.span().start))
}

fn line_at(text: &str, offset: usize) -> usize {
    text[..offset.min(text.len())].matches('\n').count() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only_error(text: &str) -> ConfigError {
        match parse_config(text) {
            (_, errors) if errors.len() == 1 => errors[0].clone(),
            other => panic!("expected one error: {other:?}"),
        }
    }

    #[test]
    fn all_errors_are_reported_at_once_and_valid_settings_are_kept() {
        let (read, errors) = parse_config("etcd = 5\n# no\nworkerz = 1\nworkers = -1\ncpus = \"two\"\naccel = \"tcg\"\n");
        assert_eq!((read.etcd, read.workers, read.accel), (Some(5), None, Some(AccelChoice::Tcg)));
        assert_eq!(errors.iter().map(|error| error.line).collect::<Vec<_>>(), [3, 4, 5]);
        assert_eq!(only_error("etcd = 3\nworkers = = 2\n").line, 2);
    }

    #[test]
    fn settings_are_found_with_their_line() {
        let text = "# mine\netcd = 5\n\ncontrol-planes = 9\n";
        assert_eq!(["etcd", "control-planes", "workers"].map(|key| line_of(text, key)), [Some(2), Some(4), None]);
        assert_eq!(line_of("etcd = = 3", "etcd"), None);
        let read = parse_config(text).0;
        assert!(read.has("control-planes") && !read.has("workers") && !read.has("nonsense"));
        assert!(only_error("controller-mem = \"2 GiB\"").message.contains(&accepted("controller-mem")));
    }

    #[test]
    fn an_unknown_key_is_reported_with_its_line_and_the_known_keys() {
        let error = only_error("etcd = 3\nworkers = 2\nworkerz = 1\n");
        assert_eq!(error.line, 3);
        assert!(error.message.contains("workerz") && error.message.contains("control-planes"), "{}", error.message);
    }

    #[test]
    fn a_wrong_type_is_reported_with_its_line() {
        let error = only_error("etcd = 3\naccel = \"fast\"\n");
        assert_eq!(error.line, 2, "{error}");
    }

    #[test]
    fn a_spec_survives_conversion_to_settings_and_back() {
        for text in [
            "",
            "etcd = 5\ncontrol-planes = 2\nworkers = 1\nsubnet = \"192.168.9.0/24\"\nisolated = true",
            "accel = \"tcg\"\nkernel = \"/k\"\ninitrd = \"/i\"\nkernel-args = \"a=b\"\ncpus = 2\netcd-disk = 4\nroot-disk = 20\nvolume-disk = 5",
        ] {
            let spec = crate::spec::validate(&parse_config(text).0).expect("a spec");
            assert_eq!(crate::spec::validate(&RawSpec::from(&spec)), Ok(spec), "{text}");
        }
    }

    #[test]
    fn flags_override_the_file() {
        let file = parse_config("etcd = 5\nworkers = 1\ncontrol-planes = 2").0;
        let flags = RawSpec { workers: Some(4), ..RawSpec::default() };
        let both = flags.or(file);
        assert_eq!((both.etcd, both.workers, both.control_planes), (Some(5), Some(4), Some(2)));
    }
}
