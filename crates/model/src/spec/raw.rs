//! Settings as the user wrote them, before validation. Flags and the `--config` file use the same type, with every field
//! optional.

use super::ranges::{is_numeric, is_size, parse_number};
use super::settings::{Debian, RawComponent, RawPullProxy, RawRegistry};
use super::{AccelChoice, ClusterSpec, Cni, Component, NodeSettings, Strategy, accepted};
use crate::sanitize::MAX_PROBLEMS;
use crate::toml_file::{self, TomlError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue, Deserializer, ValueDeserializer};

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

/// Parses `cluster.toml`. Returns the valid settings and an error for each top-level key that is unknown or has a value of the wrong
/// type. It stops when there are more errors than are shown. A syntax error is returned alone.
pub fn parse_config(text: &str) -> (RawSpec, Vec<TomlError>) {
    let mut entries: Vec<_> = match toml_file::parse_syntax(text) {
        Ok(table) => table.into_inner().into_iter().collect(),
        Err(error) => return (RawSpec::default(), vec![with_advice_for_etcd(text, error)]),
    };
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut settings = RawSpec::default();
    let mut errors = Vec::new();
    // Each key is parsed on its own, because the parser stops at the first error.
    for (key, value) in entries {
        match parse_entry(text, key, value) {
            Ok(setting) => settings = settings.or(setting),
            Err(error) => errors.push(error),
        }
        if errors.len() > MAX_PROBLEMS {
            break;
        }
    }
    (settings, errors)
}

/// The settings that one top-level key has.
fn parse_entry<'a>(text: &str, key: Spanned<DeString<'a>>, mut value: Spanned<DeValue<'a>>) -> Result<RawSpec, TomlError> {
    // `etcd` is either the number of members, or a table that has this number as `members`.
    if key.get_ref() == "etcd"
        && let DeValue::Table(table) = value.get_mut()
    {
        let members = table.remove("members").map(|members| parse_value(text, key, members)).transpose()?;
        let table = RawComponent::deserialize(ValueDeserializer::from(value));
        let table = table.map_err(|error| TomlError::of_structure(text, &error))?;
        return Ok(RawSpec { etcd_table: Some(table), ..members.unwrap_or_default() });
    }
    match value.get_ref() {
        DeValue::String(size) if is_size(key.get_ref()) => {
            parse_size(key.get_ref(), size).map_err(|why| TomlError::at(text, value.span(), format!("{}: {why}", key.get_ref())))
        }
        _ => parse_value(text, key, value),
    }
}

fn parse_value<'a>(text: &str, key: Spanned<DeString<'a>>, value: Spanned<DeValue<'a>>) -> Result<RawSpec, TomlError> {
    let name = key.get_ref().clone();
    let table = Spanned::new(key.span(), DeTable::from_iter([(key, value)]));
    RawSpec::deserialize(Deserializer::from(table)).map_err(|error| {
        let mut error = TomlError::of_structure(text, &error);
        if is_numeric(&name) {
            error.message = format!("{}; accepted: {}", error.message, accepted(&name));
        }
        error
    })
}

fn parse_size(key: &str, size: &str) -> Result<RawSpec, String> {
    serde_json::from_value(serde_json::json!({ key: parse_number(key, size)? })).map_err(|error| error.to_string())
}

/// A likely cause of a syntax error is that the file has both `etcd = N` and a table `[etcd]`.
fn with_advice_for_etcd(text: &str, mut error: TomlError) -> TomlError {
    if text.get(error.span.clone()) == Some("etcd") {
        error.message.push_str("; with a table [etcd], write `members = N` in it instead of `etcd = N`");
    }
    error
}

/// The line (1-based) that sets `key`, for problems found after parsing.
pub fn line_of(text: &str, key: &str) -> Option<usize> {
    let table = DeTable::parse(text).ok()?;
    let key = table.get_ref().keys().find(|known| known.get_ref() == key)?;
    Some(text[..key.span().start].matches('\n').count() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only_error(text: &str) -> TomlError {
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
        assert!(only_error("controller-mem = \"two\"").message.contains(&accepted("controller-mem")));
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

    #[test]
    fn a_size_may_have_a_unit() {
        let with_units =
            "controller-mem = '2 GiB'\nworker-mem = '1.5G'\netcd-disk = '4096Mi'\nroot-disk = '20GB'\nvolume-disk = '5'";
        let plain = "controller-mem = 2048\nworker-mem = 1536\netcd-disk = 4\nroot-disk = 20\nvolume-disk = 5";
        assert_eq!(parse_config(with_units), (parse_config(plain).0, Vec::new()));
        assert_eq!(parse_config(with_units).0.worker_mem, Some(1536));
        let error = only_error("\nroot-disk = '10.5GiB'").to_string();
        assert_eq!(error, "line 2, column 13: root-disk: use 10 to 512 GiB, in whole GiB, such as 20 or 20GiB");
    }

    #[test]
    fn an_error_in_a_table_has_its_own_line_and_no_value() {
        for text in [
            "[registries.a]\n[registries.b]\nmirrors = 'https://me:sesame@mirror'",
            "[etcd]\nmembers = 3\nargs = '--auth-token=sesame'",
            "\n\npull-proxy = 'http://me:sesame@proxy'",
        ] {
            let error = only_error(text);
            assert!(error.line == 3 && error.message.contains("invalid type: string, expected"), "{error}");
            assert!(!error.message.contains("sesame"), "{error}");
        }
    }

    #[test]
    fn only_the_first_of_very_many_errors_are_collected() {
        let text: String = (0..5000).map(|number| format!("key{number} = 1\n")).collect();
        let lines: Vec<usize> = parse_config(&text).1.iter().map(|error| error.line).collect();
        assert_eq!(lines, Vec::from_iter(1..=MAX_PROBLEMS + 1));
    }
}
