//! Validates a `RawSpec` and converts it into a `ClusterSpec`. Reports every problem, not just the first.
//! Does not check whether the host has enough resources; preflight does.

use super::problem::Problem;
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
/// their names.
///
/// # Errors
/// Those of [`validate()`]. Also a [`Problem`] if an argument changes that only a new cluster can get, if `controller-kubelet` is
/// switched off, if no name is free for a new node, or if the stored list of nodes is inconsistent.
pub fn validate_existing(raw: &RawSpec, existing: Option<&ClusterSpec>) -> Result<ClusterSpec, Vec<Problem>> {
    let mut problems = Vec::new();
    let name = ClusterName::parse(raw.cluster.as_deref().unwrap_or("ktcw"))
        .map_err(|message| problems.push(Problem { field: "cluster", message }))
        .ok();
    let etcd = raw.etcd.unwrap_or(3);
    let unchanged = existing.is_some_and(|existing| u64::from(existing.etcd) == etcd);
    if etcd.is_multiple_of(2) && !unchanged || etcd == 0 || etcd > u64::from(MAX_ETCD) {
        problems.push(Problem { field: "etcd", message: format!("{etcd} is not a valid member count; accepted: {ETCD_SIZES}") });
    }
    // Clamped so that an invalid --etcd does not cause a second problem here.
    let possible = etcd.clamp(1, u64::from(MAX_ETCD));
    let control_planes = raw.control_planes.unwrap_or(possible);
    if control_planes == 0 || control_planes > possible {
        problems.push(Problem {
            field: "control-planes",
            message: format!("{control_planes} is out of range; accepted: 1 to {possible} (at most one per etcd member)"),
        });
    }
    let mut within = |setting: &NumericSetting, value: Option<u64>| {
        let &NumericSetting { field, default, low, high, unit } = setting;
        let value = value.unwrap_or(default);
        if value < low || value > high {
            let message = format!("{value}{unit} is out of range; accepted: {}", setting.accepted());
            problems.push(Problem { field, message });
        }
        value
    };
    let workers = within(&WORKERS, raw.workers);
    let controller_mem = within(&CONTROLLER_MEMORY, raw.controller_mem);
    let worker_mem = within(&WORKER_MEMORY, raw.worker_mem);
    let cpus = within(&CPUS, raw.cpus);
    let etcd_disk = within(&ETCD_DISK, raw.etcd_disk);
    let root_disk = within(&ROOT_DISK, raw.root_disk);
    let volume_disk = within(&VOLUME_DISK, raw.volume_disk);
    if within(&TIME_DILATION, raw.time_dilation) > 1 && raw.accel == Some(AccelChoice::Kvm) {
        let message = "must be 1 with --accel kvm; only emulated VMs (--accel tcg) can have slower clocks".to_owned();
        problems.push(Problem { field: "time-dilation", message });
    }

    let subnet = raw.subnet.as_deref().and_then(|text| cidr("subnet", text, 24, 24, &mut problems));
    let pod_cidr = cidr("pod-cidr", raw.pod_cidr.as_deref().unwrap_or("10.244.0.0/16"), 16, 16, &mut problems);
    let service_cidr = cidr("service-cidr", raw.service_cidr.as_deref().unwrap_or("10.96.0.0/16"), 12, 24, &mut problems);
    problems.extend(overlaps(raw, existing, [subnet, pod_cidr, service_cidr]));
    if raw.kernel.is_none() && raw.initrd.is_some() {
        problems.push(Problem { field: "initrd", message: "needs --kernel (the image's kernel has its own initrd)".to_owned() });
    }
    if raw.kernel.is_none() && raw.kernel_args.is_some() {
        let message = "needs --kernel (the image's kernel has its own command line)".to_owned();
        problems.push(Problem { field: "kernel-args", message });
    }
    if let Some(args) = &raw.kernel_args
        && (args.len() > 1024 || args.chars().any(|c| c.is_control() || !c.is_ascii()))
    {
        problems.push(Problem {
            field: "kernel-args",
            message: "accepted: up to 1024 printable ASCII characters on one line".to_owned(),
        });
    }
    let settings = settings(raw, existing.map(|existing| &existing.settings), &mut problems);

    let (Some(name), Some(pod_cidr), Some(service_cidr), true) = (name, pod_cidr, service_cidr, problems.is_empty()) else {
        return Err(problems);
    };
    // The range checks above ensure that every number fits its type.
    let small = |value: u64| u8::try_from(value).unwrap_or(u8::MAX);
    let spec = ClusterSpec {
        name,
        etcd: small(etcd),
        control_planes: small(control_planes),
        workers: small(workers),
        network: NetworkSpec {
            subnet,
            isolated: raw.isolated.unwrap_or(false),
            pod_cidr,
            service_cidr,
            cni: raw.cni.unwrap_or_default(),
        },
        vms: VmSpec {
            controller_mem_mib: u32::try_from(controller_mem).unwrap_or(u32::MAX),
            worker_mem_mib: u32::try_from(worker_mem).unwrap_or(u32::MAX),
            cpus: raw.cpus.map(|_| small(cpus)),
            etcd_disk_gib: u16::try_from(etcd_disk).unwrap_or(u16::MAX),
            root_disk_gib: u16::try_from(root_disk).unwrap_or(u16::MAX),
            volume_disk_gib: u16::try_from(volume_disk).unwrap_or(u16::MAX),
        },
        accel: raw.accel.unwrap_or(AccelChoice::Auto),
        time_dilation: raw.time_dilation.and_then(|factor| factor.try_into().ok()),
        kernel: raw.kernel.clone().map(|path| KernelSpec { path, initrd: raw.initrd.clone(), args: raw.kernel_args.clone() }),
        settings,
        // The caller chooses those of a new cluster, because it knows which versions can be built.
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

/// The wanted specification, in which the existing nodes keep their names.
fn resized(existing: &ClusterSpec, wanted: &ClusterSpec) -> Result<ClusterSpec, Vec<Problem>> {
    let problem = |field, message| vec![Problem { field, message }];
    let spec = existing.resized(wanted).map_err(|message| problem("etcd", message))?;
    match spec.membership_problem() {
        Some(message) if spec.membership == existing.membership => {
            Err(problem("cluster", format!("invalid node list: {message}")))
        }
        _ => Ok(spec),
    }
}

/// The settings that can change on a running cluster: those of `raw`, and the existing ones of each table that it does not have. Files are
/// the caller's task, because they have to be read.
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
        match settings::args(component, table, problems) {
            args if args.is_empty() => drop(settings.args.remove(&component)),
            args => drop(settings.args.insert(component, args)),
        }
        let has_changed = |name| existing.is_some_and(|existing| existing.arg(component, name) != settings.arg(component, name));
        for (name, why) in component.fixed_arguments().iter().filter(|(name, _)| has_changed(name)) {
            let message = format!("--{name} cannot change in an existing cluster: {why}; create a new cluster with it");
            problems.push(Problem { field: component.table(), message });
        }
    }
    let issuer = |settings: &Settings| settings.arg(Component::Apiserver, "service-account-issuer").map(str::to_owned);
    let current = issuer(&settings);
    settings.former_issuers.extend(existing.and_then(issuer));
    settings.former_issuers.retain(|former| Some(former) != current.as_ref());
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

/// Reports overlapping ranges. The problem names a range that the user set now, rather than a default or a setting of the
/// existing cluster, and says where the other range comes from.
fn overlaps(
    raw: &RawSpec,
    existing: Option<&ClusterSpec>,
    [subnet, pod_cidr, service_cidr]: [Option<Ipv4Net>; 3],
) -> Vec<Problem> {
    let current = existing.map(|existing| &existing.network);
    // `None`: the user set it now.
    let origin = |setting: &Option<String>, unchanged: bool| match setting {
        None => Some("the default"),
        Some(_) if unchanged => Some("the cluster's"),
        Some(_) => None,
    };
    let named = [
        ("subnet", subnet, origin(&raw.subnet, current.is_some_and(|current| current.subnet == subnet))),
        ("pod-cidr", pod_cidr, origin(&raw.pod_cidr, current.is_some_and(|current| Some(current.pod_cidr) == pod_cidr))),
        (
            "service-cidr",
            service_cidr,
            origin(&raw.service_cidr, current.is_some_and(|current| Some(current.service_cidr) == service_cidr)),
        ),
    ];
    let mut problems = Vec::new();
    for (i, later) in named.iter().enumerate() {
        for earlier in &named[..i] {
            let only_earlier_is_set = earlier.2.is_none() && later.2.is_some();
            let (&(field, a, _), &(other, b, origin)) = if only_earlier_is_set { (earlier, later) } else { (later, earlier) };
            if let (Some(a), Some(b)) = (a, b)
                && (a.contains(&b) || b.contains(&a))
            {
                let b = origin.map_or_else(|| format!("--{other} {b}"), |origin| format!("{origin} --{other} {b}"));
                problems.push(Problem { field, message: format!("{a} overlaps {b}; choose another range") });
            }
        }
    }
    problems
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
    let Ok(net) = text.parse::<Ipv4Net>() else { return reject(format!("{shown:?} is not an IPv4 network")) };
    let suggestion = net.trunc();
    // Checked before any suggestion: a suggested network must be valid.
    if !(low..=high).contains(&net.prefix_len()) {
        return reject(format!("{net} has the wrong prefix length"));
    }
    let private = [(Ipv4Addr::new(10, 0, 0, 0), 8), (Ipv4Addr::new(172, 16, 0, 0), 12), (Ipv4Addr::new(192, 168, 0, 0), 16)];
    if !private.iter().any(|(base, len)| Ipv4Net::new_assert(*base, *len).contains(&suggestion)) {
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
