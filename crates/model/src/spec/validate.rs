//! Validates a `RawSpec` and converts it into a `ClusterSpec`. Reports every problem, not just the first.
//! Does not check whether the host has enough resources; preflight does.

use super::problem::Problem;
use super::quota;
use super::ranges::{
    CONTROLLER_MEMORY, CPUS, ETCD_DISK, ETCD_SIZES, NumericSetting, ROOT_DISK, TIME_DILATION, VOLUME_DISK, WORKER_MEMORY, WORKERS,
};
use super::settings::{self, Settings};
use super::{AccelChoice, ClusterName, ClusterSpec, Component, KernelSpec, MAX_ETCD, Membership, NetworkSpec, RawSpec, VmSpec};
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;

/// Validates a new cluster's specification. Settings that are left out get their defaults.
///
/// # Errors
/// A [`Problem`] for each invalid value or conflict, in the order of the fields. The table `nodes` is checked only if all else is valid.
pub fn validate(raw: &RawSpec) -> Result<ClusterSpec, Vec<Problem>> {
    validate_existing(raw, None)
}

/// Like `validate`, for changes to an existing cluster: its current etcd size is valid even if it is even, and its nodes keep
/// their names. Values such as counts and sizes get their defaults if `raw` lacks them, so the caller fills in the existing ones.
///
/// # Errors
/// The problems of [`validate()`]. Also a [`Problem`] if an argument changes that only a new cluster can get, if `controller-kubelet` is
/// switched off, if no name is free for a new node, or if the stored list of nodes is inconsistent.
pub fn validate_existing(raw: &RawSpec, existing: Option<&ClusterSpec>) -> Result<ClusterSpec, Vec<Problem>> {
    let mut problems = Vec::new();
    let name = ClusterName::parse(raw.cluster.as_deref().unwrap_or(ClusterName::DEFAULT))
        .map_err(|message| problems.push(Problem { field: "cluster", message }))
        .ok();
    let etcd = etcd_members(raw, existing, &mut problems);
    let control_planes = control_planes(raw, etcd, &mut problems);
    let workers = within(&WORKERS, raw.workers, &mut problems);
    let vms = vms(raw, &mut problems);
    check_time_dilation(raw, &mut problems);
    let network = network(raw, existing, &mut problems);
    check_kernel(raw, &mut problems);
    let settings = settings(raw, existing.map(|existing| &existing.settings), &mut problems);
    problems.extend(quota::problem(&settings, vms.etcd_disk_gib, existing));

    let (Some(name), Some(network)) = (name, network) else { return Err(problems) };
    if !problems.is_empty() {
        return Err(problems);
    }
    let spec = ClusterSpec {
        name,
        // The range checks above ensure that every number fits its type.
        etcd: u8::try_from(etcd).unwrap_or(u8::MAX),
        control_planes: u8::try_from(control_planes).unwrap_or(u8::MAX),
        workers: u8::try_from(workers).unwrap_or(u8::MAX),
        network,
        vms,
        accel: raw.accel.unwrap_or(AccelChoice::Auto),
        time_dilation: raw.time_dilation.and_then(|factor| factor.try_into().ok()),
        kernel: raw.kernel.clone().map(|path| KernelSpec { path, initrd: raw.initrd.clone(), args: raw.kernel_args.clone() }),
        settings,
        // The caller chooses the versions of a new cluster, because it knows which versions can be built.
        versions: existing.map(|existing| existing.versions.clone()).unwrap_or_default(),
        membership: Membership::default(),
        // The caller places new nodes, because it can ask the hosts.
        placement: existing.and_then(|existing| existing.placement.clone()),
    };
    let spec = match existing {
        Some(existing) => resized(existing, &spec)?,
        None => spec,
    };
    // Stored settings may name a node that has been removed since.
    let problems = if raw.nodes.is_some() { spec.node_problems() } else { Vec::new() };
    if problems.is_empty() { Ok(spec) } else { Err(problems) }
}

/// Checks the number of etcd members. An even number is valid only if the cluster already has that many.
fn etcd_members(raw: &RawSpec, existing: Option<&ClusterSpec>, problems: &mut Vec<Problem>) -> u64 {
    let etcd = raw.etcd.unwrap_or(3);
    let is_unchanged = existing.is_some_and(|existing| u64::from(existing.etcd) == etcd);
    if (etcd.is_multiple_of(2) && !is_unchanged) || etcd == 0 || etcd > u64::from(MAX_ETCD) {
        problems.push(Problem { field: "etcd", message: format!("{etcd} is not a valid member count; accepted: {ETCD_SIZES}") });
    }
    etcd
}

/// Checks the number of control planes. By default, every controller runs one.
fn control_planes(raw: &RawSpec, etcd: u64, problems: &mut Vec<Problem>) -> u64 {
    // The limit is clamped so that an invalid --etcd does not cause a second problem here.
    let possible = etcd.clamp(1, u64::from(MAX_ETCD));
    let control_planes = raw.control_planes.unwrap_or(possible);
    if control_planes == 0 || control_planes > possible {
        let message = format!("{control_planes} is out of range; accepted: 1 to {possible} (at most one per etcd member)");
        problems.push(Problem { field: "control-planes", message });
    }
    control_planes
}

/// Returns the value of a setting or its default, and adds a problem if it is out of range.
fn within(setting: &NumericSetting, value: Option<u64>, problems: &mut Vec<Problem>) -> u64 {
    let value = value.unwrap_or(setting.default);
    if value < setting.low || value > setting.high {
        let message = format!("{value}{} is out of range; accepted: {}", setting.unit, setting.accepted());
        problems.push(Problem { field: setting.field, message });
    }
    value
}

/// Checks the size of the VMs. A number that does not fit its type is also out of range, so the result is not used then.
fn vms(raw: &RawSpec, problems: &mut Vec<Problem>) -> VmSpec {
    VmSpec {
        controller_mem_mib: within(&CONTROLLER_MEMORY, raw.controller_mem, problems).try_into().unwrap_or(u32::MAX),
        worker_mem_mib: within(&WORKER_MEMORY, raw.worker_mem, problems).try_into().unwrap_or(u32::MAX),
        cpus: raw.cpus.map(|cpus| within(&CPUS, Some(cpus), problems).try_into().unwrap_or(u8::MAX)),
        etcd_disk_gib: within(&ETCD_DISK, raw.etcd_disk, problems).try_into().unwrap_or(u16::MAX),
        root_disk_gib: within(&ROOT_DISK, raw.root_disk, problems).try_into().unwrap_or(u16::MAX),
        volume_disk_gib: within(&VOLUME_DISK, raw.volume_disk, problems).try_into().unwrap_or(u16::MAX),
    }
}

fn check_time_dilation(raw: &RawSpec, problems: &mut Vec<Problem>) {
    let factor = within(&TIME_DILATION, raw.time_dilation, problems);
    if factor > 1 && raw.accel == Some(AccelChoice::Kvm) {
        let message = "must be 1 with --accel kvm; only emulated VMs (--accel tcg) can have slower clocks".to_owned();
        problems.push(Problem { field: "time-dilation", message });
    }
}

/// Checks the three address ranges, and that they do not overlap. Returns `None` if the range for pods or services is unusable.
fn network(raw: &RawSpec, existing: Option<&ClusterSpec>, problems: &mut Vec<Problem>) -> Option<NetworkSpec> {
    let subnet = raw.subnet.as_deref().and_then(|text| cidr("subnet", text, 24, 24, problems));
    let pod_cidr = cidr("pod-cidr", raw.pod_cidr.as_deref().unwrap_or("10.244.0.0/16"), 16, 16, problems);
    let service_cidr = cidr("service-cidr", raw.service_cidr.as_deref().unwrap_or("10.96.0.0/16"), 12, 24, problems);
    let current = existing.map(|existing| &existing.network);
    let ranges = [
        AddressRange::new("subnet", subnet, raw.subnet.as_deref(), current.and_then(|current| current.subnet)),
        AddressRange::new("pod-cidr", pod_cidr, raw.pod_cidr.as_deref(), current.map(|current| current.pod_cidr)),
        AddressRange::new("service-cidr", service_cidr, raw.service_cidr.as_deref(), current.map(|current| current.service_cidr)),
    ];
    let ranges: Vec<AddressRange> = ranges.into_iter().flatten().collect();
    for (index, later) in ranges.iter().enumerate() {
        problems.extend(ranges[..index].iter().filter_map(|earlier| overlap(earlier, later)));
    }
    let isolated = raw.isolated.unwrap_or(false);
    Some(NetworkSpec { subnet, isolated, pod_cidr: pod_cidr?, service_cidr: service_cidr?, cni: raw.cni.unwrap_or_default() })
}

/// Checks the options that belong to `--kernel`.
fn check_kernel(raw: &RawSpec, problems: &mut Vec<Problem>) {
    if raw.kernel.is_none() && raw.initrd.is_some() {
        problems.push(Problem { field: "initrd", message: "needs --kernel (the image's kernel has its own initrd)".to_owned() });
    }
    let Some(args) = &raw.kernel_args else { return };
    if raw.kernel.is_none() {
        let message = "needs --kernel (the image's kernel has its own command line)".to_owned();
        problems.push(Problem { field: "kernel-args", message });
    }
    if args.len() > 1024 || args.chars().any(|c| c.is_control() || !c.is_ascii()) {
        let message = "accepted: up to 1024 printable ASCII characters on one line".to_owned();
        problems.push(Problem { field: "kernel-args", message });
    }
}

/// The wanted specification, in which the existing nodes keep their names.
fn resized(existing: &ClusterSpec, wanted: &ClusterSpec) -> Result<ClusterSpec, Vec<Problem>> {
    let spec = existing.resized(wanted).map_err(|message| vec![Problem { field: "etcd", message }])?;
    match spec.membership_problem() {
        Some(message) if spec.membership == existing.membership => {
            Err(vec![Problem { field: "cluster", message: format!("invalid node list: {message}") }])
        }
        _ => Ok(spec),
    }
}

/// The settings that can change on a running cluster: those of `raw`, and the existing ones of each table that it does not have. Files are
/// the caller's task, because they have to be read. So are the registries and the pull proxy. Add-ons are only added: an existing
/// one stays even if `raw` leaves it out.
fn settings(raw: &RawSpec, existing: Option<&Settings>, problems: &mut Vec<Problem>) -> Settings {
    let mut settings = existing.cloned().unwrap_or_else(Settings::of_new_cluster);
    if let Some(names) = &raw.addons {
        settings.addons = settings::addons(names, existing.map_or(&[], |existing| &existing.addons), problems);
    }
    if let Some(names) = &raw.api_name {
        settings.api_names = settings::api_names(names, problems);
    }
    for component in Component::ALL {
        let Some(table) = raw.component(component) else { continue };
        let args = settings::args(component, table, problems);
        if args.is_empty() {
            settings.args.remove(&component);
        } else {
            settings.args.insert(component, args);
        }
        if let Some(existing) = existing {
            check_fixed_arguments(component, existing, &settings, problems);
        }
    }
    // Running pods still have tokens of an issuer that is replaced now.
    let current_issuer = token_issuer(&settings);
    settings.former_issuers.extend(existing.and_then(token_issuer));
    settings.former_issuers.retain(|former| Some(former) != current_issuer.as_ref());
    if settings.controller_kubelet && raw.controller_kubelet == Some(false) {
        let message = "cannot be switched off, because the controllers may have pods and volumes".to_owned();
        problems.push(Problem { field: "controller-kubelet", message });
    }
    settings.controller_kubelet |= raw.controller_kubelet == Some(true);
    settings.keep_pull_policy = raw.keep_pull_policy.unwrap_or(settings.keep_pull_policy);
    if let Some(nodes) = &raw.nodes {
        settings.nodes = nodes.clone();
    }
    if let Some(debian) = &raw.debian {
        problems.extend(debian.problems());
        settings.debian = if debian.is_empty() { Default::default() } else { debian.clone() };
    }
    settings
}

/// The issuer of service account tokens, if the user has set one.
fn token_issuer(settings: &Settings) -> Option<String> {
    settings.arg(Component::Apiserver, "service-account-issuer").map(str::to_owned)
}

/// Adds a problem for each changed argument that only a new cluster can get.
fn check_fixed_arguments(component: Component, existing: &Settings, wanted: &Settings, problems: &mut Vec<Problem>) {
    for (name, why) in component.fixed_arguments() {
        if existing.arg(component, name) != wanted.arg(component, name) {
            let message = format!("--{name} cannot change in an existing cluster: {why}; create a new cluster with it");
            problems.push(Problem { field: component.table(), message });
        }
    }
}

/// One of the cluster's address ranges, and where it comes from.
struct AddressRange {
    field: &'static str,
    net: Ipv4Net,
    origin: Origin,
}

#[derive(PartialEq)]
enum Origin {
    Default,
    ExistingCluster,
    /// The user has set or changed the range in this command.
    User,
}

impl AddressRange {
    /// Returns `None` if there is no `net`. `setting` is its text unless it is a default, and `current` the existing cluster's range.
    fn new(field: &'static str, net: Option<Ipv4Net>, setting: Option<&str>, current: Option<Ipv4Net>) -> Option<AddressRange> {
        let origin = match setting {
            None => Origin::Default,
            Some(_) if net == current => Origin::ExistingCluster,
            Some(_) => Origin::User,
        };
        Some(AddressRange { field, net: net?, origin })
    }
}

/// Reports that two ranges overlap, if they do. The problem names a range that the user set now, rather than a default or a
/// setting of the existing cluster, and says where the other range comes from.
fn overlap(earlier: &AddressRange, later: &AddressRange) -> Option<Problem> {
    if !earlier.net.contains(&later.net) && !later.net.contains(&earlier.net) {
        return None;
    }
    let only_earlier_is_set = earlier.origin == Origin::User && later.origin != Origin::User;
    let (blamed, other) = if only_earlier_is_set { (earlier, later) } else { (later, earlier) };
    let whose = match other.origin {
        Origin::Default => "the default ",
        Origin::ExistingCluster => "the cluster's ",
        Origin::User => "",
    };
    let message = format!("{} overlaps {whose}--{} {}; choose another range", blamed.net, other.field, other.net);
    Some(Problem { field: blamed.field, message })
}

/// Parses a private IPv4 network with a prefix length between `low` and `high`. If only its notation is wrong, reports that and
/// still returns the network, so that overlaps are found too.
fn cidr(field: &'static str, text: &str, low: u8, high: u8, problems: &mut Vec<Problem>) -> Option<Ipv4Net> {
    let prefixes = if low == high { format!("a /{low}") } else { format!("a /{low} to /{high}") };
    let accepted = format!("accepted: {prefixes} inside 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16");
    let shown: String = text.chars().take(40).collect();
    let mut reject = |reason: String| {
        problems.push(Problem { field, message: format!("{reason}; {accepted}") });
        None
    };
    let Some(net) = parse_with_leading_zeros(text) else { return reject(format!("{shown:?} is not an IPv4 network")) };
    let suggestion = net.trunc();
    // Checked before any suggestion: a suggested network must be valid.
    if !(low..=high).contains(&net.prefix_len()) {
        return reject(format!("{net} has the wrong prefix length"));
    }
    if !is_private(suggestion) {
        return reject(format!("{net} is not a private range"));
    }
    // Some programs read leading zeros as octal.
    if net.to_string() != text {
        return reject(format!("{shown:?} is not in canonical form (did you mean {suggestion}?)")).or(Some(suggestion));
    }
    if suggestion != net {
        return reject(format!("{net} has host bits set (did you mean {suggestion}?)")).or(Some(suggestion));
    }
    Some(net)
}

/// Parses `a.b.c.d/n` as decimal numbers. Unlike the parser of `Ipv4Net`, it accepts leading zeros, so that an error can suggest the
/// canonical form.
fn parse_with_leading_zeros(text: &str) -> Option<Ipv4Net> {
    let (address, prefix_len) = text.split_once('/')?;
    let octets: Vec<u8> = address.split('.').map(|octet| octet.parse().ok()).collect::<Option<_>>()?;
    let octets: [u8; 4] = octets.try_into().ok()?;
    Ipv4Net::new(octets.into(), prefix_len.parse().ok()?).ok()
}

/// Whether the whole network is inside one of the private ranges of RFC 1918.
fn is_private(net: Ipv4Net) -> bool {
    let private = [(Ipv4Addr::new(10, 0, 0, 0), 8), (Ipv4Addr::new(172, 16, 0, 0), 12), (Ipv4Addr::new(192, 168, 0, 0), 16)];
    private.into_iter().any(|(base, prefix_len)| Ipv4Net::new_assert(base, prefix_len).contains(&net))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::accepted;

    fn fields(raw: &RawSpec) -> Vec<&'static str> {
        validate(raw).expect_err("must be rejected").iter().map(|p| p.field).collect()
    }

    #[test]
    fn the_default_is_three_controllers_and_two_workers() {
        let spec = validate(&RawSpec::default()).expect("defaults are valid");
        assert_eq!((spec.name.as_str(), spec.etcd, spec.control_planes, spec.workers), ("ktcw", 3, 3, 2));
    }

    #[test]
    fn each_problem_names_its_flag_and_the_accepted_values() {
        let n = |etcd, control_planes, workers| RawSpec { etcd, control_planes, workers, ..RawSpec::default() };
        let mut messages = Vec::new();
        for (raw, field) in [
            (n(Some(0), Some(1), None), "etcd"),
            (n(Some(2), Some(1), None), "etcd"),
            (n(Some(9), None, None), "etcd"),
            (n(Some(3), Some(4), None), "control-planes"),
            (n(Some(3), Some(0), None), "control-planes"),
            (n(None, None, Some(51)), "workers"),
            (RawSpec { controller_mem: Some(10), ..RawSpec::default() }, "controller-mem"),
            (RawSpec { worker_mem: Some(u64::MAX), ..RawSpec::default() }, "worker-mem"),
            (RawSpec { cpus: Some(0), ..RawSpec::default() }, "cpus"),
            (RawSpec { etcd_disk: Some(0), ..RawSpec::default() }, "etcd-disk"),
            (RawSpec { cluster: Some("a/b".into()), ..RawSpec::default() }, "cluster"),
            (RawSpec { subnet: Some("8.8.8.0/24".into()), ..RawSpec::default() }, "subnet"),
            (RawSpec { subnet: Some("192.168.5.7/24".into()), ..RawSpec::default() }, "subnet"),
            (RawSpec { subnet: Some("192.168.4.0/22".into()), ..RawSpec::default() }, "subnet"),
            (RawSpec { subnet: Some("192.168.04.0/24".into()), ..RawSpec::default() }, "subnet"),
            (RawSpec { pod_cidr: Some("x'; DROP".into()), ..RawSpec::default() }, "pod-cidr"),
            (RawSpec { initrd: Some("/x".into()), ..RawSpec::default() }, "initrd"),
            (RawSpec { kernel_args: Some("a\nb".into()), ..RawSpec::default() }, "kernel-args"),
            (RawSpec { kernel_args: Some("quiet".into()), ..RawSpec::default() }, "kernel-args"),
            (RawSpec { root_disk: Some(9), ..RawSpec::default() }, "root-disk"),
        ] {
            let problems = validate(&raw).expect_err(field);
            assert!(problems.iter().any(|p| p.field == field), "{field}: {problems:?}");
            messages.extend(problems.iter().map(ToString::to_string));
        }
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let raw = RawSpec { etcd: Some(4), workers: Some(99), cpus: Some(0), cluster: Some("Ä".into()), ..RawSpec::default() };
        assert_eq!(fields(&raw), ["cluster", "etcd", "workers", "cpus"]);
        for etcd in [0, 2, 8, u64::MAX] {
            assert_eq!(fields(&RawSpec { etcd: Some(etcd), ..RawSpec::default() }), ["etcd"], "one mistake gives one problem");
        }
    }

    #[test]
    fn overlapping_ranges_are_rejected() {
        let raw = RawSpec { service_cidr: Some("10.244.0.0/20".into()), ..RawSpec::default() };
        assert_eq!(fields(&raw), ["service-cidr"]);
        let raw =
            RawSpec { subnet: Some("10.96.7.0/24".into()), service_cidr: Some("10.96.0.0/16".into()), ..RawSpec::default() };
        assert_eq!(fields(&raw), ["service-cidr"], "the user set both");
    }

    #[test]
    fn an_overlap_is_reported_for_the_range_that_the_user_set() {
        let raw = RawSpec { subnet: Some("10.96.7.0/24".into()), ..RawSpec::default() };
        assert_eq!(fields(&raw), ["subnet"]);
        let with_default = validate(&raw).expect_err("they overlap")[0].to_string();
        let raw = RawSpec { pod_cidr: Some("10.96.0.0/16".into()), ..RawSpec::default() };
        assert_eq!(fields(&raw), ["pod-cidr"]);
        let existing = validate(&RawSpec::default()).expect("valid");
        let raw = RawSpec { subnet: Some("10.244.7.0/24".into()), ..RawSpec::default() }.or(RawSpec::from(&existing));
        let problems = validate_existing(&raw, Some(&existing)).expect_err("they overlap");
        assert_eq!(problems.iter().map(|problem| problem.field).collect::<Vec<_>>(), ["subnet"]);
        insta::assert_snapshot!(format!("{with_default}\n{}", problems[0]));
    }

    #[test]
    fn suggested_networks_are_valid() {
        let problems = |service: &str| {
            let raw = RawSpec { service_cidr: Some(service.into()), ..RawSpec::default() };
            validate(&raw).expect_err(service).iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
        };
        // These have no valid network nearby, so they get no suggestion.
        let mut messages =
            Vec::from(["10.96.0.0/8", "10.0.0.5/8", "192.168.0.0/12", "172.32.0.1/16", "8.8.8.8/24"].map(problems));
        for (bad, good) in
            [("10.97.0.5/16", "10.97.0.0/16"), ("10.097.0.5/16", "10.97.0.0/16"), ("192.168.9.0/20", "192.168.0.0/20")]
        {
            assert!(problems(bad).contains(good), "{bad}: {}", problems(bad));
            messages.push(problems(bad));
            assert!(validate(&RawSpec { service_cidr: Some(good.into()), ..RawSpec::default() }).is_ok(), "{good}");
        }
        assert_eq!(problems("10.244.0.1/20").lines().count(), 2, "the overlap is reported too");
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn accepted_values_are_described_for_each_flag() {
        let messages =
            ["etcd", "controller-mem", "workers", "cpus", "control-planes"].map(|field| format!("{field}: {}", accepted(field)));
        insta::assert_snapshot!(messages.join("\n"));
    }
}
