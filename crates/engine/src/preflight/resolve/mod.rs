//! Determines the parts of a plan that depend on the host: image, kernel, acceleration and a free subnet.
//! An existing cluster keeps the recorded values. `up` may build the image and boot a guest to test KVM; everything else only
//! reads.

use crate::error::OpError;
use crate::preflight::{Refusal, Subject, judge_accel};
use ipnet::Ipv4Net;
use ktcw_adapters::hosts::subnet::{HostRoute, SubnetError, choose_subnet, host_routes};
use ktcw_adapters::libvirt::HostFacts;
use ktcw_image::Image;
use ktcw_image::accel;
use ktcw_model::event::Events;
use ktcw_model::host::{ObservedHost, ObservedNetwork};
use ktcw_model::plan::{Accel, CpuModel, Plan, Resolved};
use ktcw_model::spec::{AccelChoice, ClusterSpec};

mod acceleration;
pub mod dilation;
mod image;
mod kernel;

pub(crate) use acceleration::accel;
use acceleration::{boot, estimate_accel};
pub use acceleration::{choose_accel, kvm_hint, probe_kvm};
use image::unknown_image;
pub use image::{Files, base_mib, cached_files, files};
pub(crate) use image::{damaged, ensure_image, image_ref, kept_image};
pub use kernel::{file_digest, kernel_problems};
pub(crate) use kernel::{kernel_ref, same_kernel};

/// The subnet for the VMs: the requested one, or one that does not overlap the routes of any host, libvirt's networks or the
/// spec's ranges.
///
/// # Errors
/// [`SubnetError::Taken`] if the requested subnet is in use. [`SubnetError::NoneFree`] if none was requested and all candidates are.
pub fn subnet(spec: &ClusterSpec, facts: Option<&HostFacts>, networks: &[ObservedNetwork]) -> Result<Ipv4Net, SubnetError> {
    let of_members = facts.into_iter().flat_map(|facts| facts.members.values()).flat_map(|member| member.system.routes.clone());
    let routes: Vec<HostRoute> = host_routes().into_iter().chain(of_members).collect();
    choose_subnet(spec.network.subnet, &routes, networks, &spec.name, &reserved(spec))
}

const ANOTHER_SUBNET: &str = "use another --subnet, or omit it to have a free one chosen";

fn subnet_error(error: SubnetError) -> OpError {
    OpError::host(error).context("subnet").hint(ANOTHER_SUBNET)
}

/// Warnings about networks that VMs cannot reach because the cluster uses the same addresses for pods or services. The cluster
/// itself works, so this is no reason to refuse it.
fn unreachable_networks(spec: &ClusterSpec, routes: &[HostRoute]) -> Vec<String> {
    let [pods, services] = reserved(spec);
    let mut warnings = Vec::new();
    for (range, flag) in [(pods, "--pod-cidr"), (services, "--service-cidr")] {
        for HostRoute { net, interface } in routes.iter().filter(|route| range.contains(&route.net)) {
            warnings.push(format!(
                "VMs will not be able to reach {net} ({interface} of this host), because it is part of {flag} {range}"
            ));
        }
    }
    warnings
}

/// Preliminary values for a new cluster, for `preflight`, which runs before the image is built. Also returns the reasons against
/// its subnet and acceleration. `image` is `None` if it is not built yet.
pub fn draft(spec: &ClusterSpec, facts: &HostFacts, seen: &ObservedHost, image: Option<&Image>) -> (Resolved, Vec<Refusal>) {
    let mut refusals = Vec::new();
    let kvm = Accel::Kvm { cpu: CpuModel::HostPassthrough };
    let verdict = match image {
        Some(_) => accel::cached_verdict(facts, &boot(spec, &files(spec, image)), &ktcw_image::cache_dir()),
        None => accel::verdict_without_boot(facts),
    };
    let accel = match (spec.accel, verdict) {
        (AccelChoice::Tcg, _) => Accel::Tcg,
        // Unknown until a guest has been booted, which needs the image.
        (_, None) => kvm,
        (choice, Some(verdict)) => choose_accel(choice, &verdict, facts.kvm_listed).unwrap_or_else(|refusal| {
            refusals.push(refusal);
            kvm
        }),
    };
    refusals.extend(judge_accel(&accel, accel::check_qemu(&facts.qemu_version, &accel).err().map(|refusal| refusal.to_string())));
    let subnet = subnet(spec, Some(facts), &seen.networks).unwrap_or_else(|error| {
        refusals.push(Refusal { about: Subject::Subnet, message: error.to_string(), hint: ANOTHER_SUBNET.to_owned() });
        // A placeholder (RFC 5737, TEST-NET-1) that conflicts with nothing: the problem is already reported.
        Ipv4Net::new_assert(std::net::Ipv4Addr::new(192, 0, 2, 0), 24)
    });
    let image = image.and_then(|image| image_ref(image).ok()).unwrap_or_else(unknown_image);
    (Resolved { subnet, dilation: dilation::assume(spec, &accel), accel, image, kernel: None, fork_of: None }, refusals)
}

/// All values for a new cluster. May boot a guest to test KVM.
pub(crate) fn resolve_new(
    spec: &ClusterSpec,
    facts: &HostFacts,
    seen: &ObservedHost,
    image: &Image,
    events: &Events,
) -> Result<Resolved, OpError> {
    let kernel = kernel_ref(spec)?;
    let files = files(spec, Some(image));
    let subnet = subnet(spec, Some(facts), &seen.networks).map_err(subnet_error)?;
    for text in unreachable_networks(spec, &host_routes()) {
        events.note(text);
    }
    let accel = accel(spec, facts, &files, events)?;
    let dilation = dilation::choose(spec, &accel, facts, events)?;
    Ok(Resolved { subnet, accel, dilation, image: image_ref(image)?, kernel, fork_of: None })
}

/// Values for `plan`, which changes nothing. Values that only `up` can determine are estimated, with a note for each.
///
/// # Errors
/// `Kind::Host` if the subnet is in use or none is free. `Reason::Damaged` for a damaged image. `Kind::Failed` if the user's kernel or
/// initrd cannot be read. An image that is not built yet only gives a note.
pub fn estimate(spec: &ClusterSpec, host: Option<(&HostFacts, &[ObservedNetwork])>) -> Result<(Resolved, Vec<String>), OpError> {
    let mut notes = Vec::new();
    let found = ktcw_image::find(&ktcw_image::cache_dir())?;
    let image = match &found {
        Some(image) => image_ref(image)?,
        None => {
            notes.push("the image is not built yet, so its digests are unknown; to build it: ktcw-vm image build".to_owned());
            unknown_image()
        }
    };
    let networks = host.map(|(_, networks)| networks).unwrap_or_default();
    let subnet = subnet(spec, host.map(|(facts, _)| facts), networks).map_err(subnet_error)?;
    notes.extend(unreachable_networks(spec, &host_routes()));
    if host.is_none() {
        let unknown = match spec.network.subnet {
            Some(wanted) => format!("{wanted} may be in use"),
            None => "`up` may choose another subnet".to_owned(),
        };
        notes.push(format!("libvirt was not queried, so {unknown}"));
    }
    let accel = estimate_accel(spec, host.map(|(facts, _)| facts), found.as_ref(), &mut notes);
    if accel == Accel::Tcg && spec.time_dilation.is_none() {
        notes.push("`up` measures the speed of the host, and may choose another time dilation".to_owned());
    }
    let dilation = dilation::assume(spec, &accel);
    Ok((Resolved { subnet, dilation, accel, image, kernel: kernel_ref(spec)?, fork_of: None }, notes))
}

/// Ranges for pods and services, which must not overlap the subnet of the VMs.
fn reserved(spec: &ClusterSpec) -> [ipnet::Ipv4Net; 2] {
    [spec.network.pod_cidr, spec.network.service_cidr]
}

/// The recorded values of an existing cluster, which never change.
pub fn recorded(old: &Plan) -> Resolved {
    old.resolved.clone()
}

#[cfg(test)]
mod tests {
    use super::acceleration::accel_note;
    use super::image::uploaded;
    use super::*;
    use ktcw_adapters::libvirt::fake::FakeHost;
    use ktcw_adapters::libvirt::{Host, Volumes};
    use ktcw_image::accel::KvmVerdict;
    use ktcw_model::host::Owner;
    use ktcw_model::spec::{RawSpec, validate};

    fn spec(raw: RawSpec) -> ClusterSpec {
        validate(&raw).expect("valid")
    }

    #[test]
    fn only_networks_inside_the_pod_and_service_ranges_are_reported_as_unreachable() {
        let route = |net: &str| HostRoute { net: net.parse().expect("net"), interface: "eth0".to_owned() };
        let of = |nets: &[&str]| {
            unreachable_networks(&spec(RawSpec::default()), &nets.iter().map(|net| route(net)).collect::<Vec<_>>())
        };
        assert_eq!(of(&["0.0.0.0/0", "10.0.0.0/8", "192.168.1.0/24"]), Vec::<String>::new());
        let warnings = of(&["10.244.7.0/24", "10.96.0.0/16"]);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(
            warnings[0].contains("10.244.7.0/24") && warnings[0].contains("--pod-cidr") && warnings[1].contains("--service-cidr"),
            "{warnings:?}"
        );
    }

    #[test]
    fn problems_with_subnet_and_qemu_are_found_without_an_image() {
        let host = FakeHost::new();
        host.add_foreign_network("around", uuid::Uuid::from_u128(2), "192.168.192.0/18".parse().expect("net"));
        let seen = host.observe().expect("observed");
        let mut facts = host.facts().expect("facts");
        let wanted = |accel| spec(RawSpec { subnet: Some("192.168.237.0/24".into()), accel: Some(accel), ..RawSpec::default() });
        facts.qemu_version = "7.2.0".to_owned();
        let about = |accel| draft(&wanted(accel), &facts, &seen, None).1.iter().map(|refusal| refusal.about).collect::<Vec<_>>();
        assert_eq!(about(AccelChoice::Tcg), [Subject::Qemu, Subject::Subnet]);
        assert_eq!(about(AccelChoice::Auto), [Subject::Subnet], "whether KVM works is still unknown");
        let (_, refusals) = draft(&wanted(AccelChoice::Kvm), &facts, &seen, None);
        assert!(refusals[0].message.contains("192.168.237.0/24") && refusals[0].message.contains("around"), "{refusals:?}");
    }

    #[test]
    fn missing_kvm_is_detected_without_an_image() {
        let host = FakeHost::new();
        let seen = host.observe().expect("observed");
        let facts = host.facts().expect("facts");
        let facts = HostFacts { kvm_listed: false, qemu_version: "7.2.0".to_owned(), ..facts };
        let wanted = |accel| spec(RawSpec { subnet: Some("192.168.237.0/24".into()), accel: Some(accel), ..RawSpec::default() });
        let drafted = |accel, facts: &HostFacts| {
            let (resolved, refusals) = draft(&wanted(accel), facts, &seen, None);
            (resolved.accel, refusals.iter().map(|refusal| refusal.about).collect::<Vec<_>>())
        };
        assert_eq!(drafted(AccelChoice::Auto, &facts), (Accel::Tcg, vec![Subject::Qemu]));
        let newer = HostFacts { qemu_version: "10.0.2".to_owned(), ..facts.clone() };
        assert_eq!(drafted(AccelChoice::Auto, &newer), (Accel::Tcg, vec![]));
        assert_eq!(drafted(AccelChoice::Kvm, &facts).1, [Subject::Kvm]);
        let (_, refusals) = draft(&wanted(AccelChoice::Kvm), &newer, &seen, None);
        insta::assert_snapshot!(refusals[0].to_string());
    }

    /// After a host reboot, pools are inactive and do not list their volumes.
    #[test]
    fn an_image_in_an_inactive_pool_is_not_considered_missing() {
        let host = FakeHost::new();
        let facts = host.facts().expect("facts");
        let seen = host.observe().expect("observed");
        let spec = spec(RawSpec { subnet: Some("192.168.237.0/24".into()), ..RawSpec::default() });
        let storage = ktcw_model::plan::plan(&spec, &draft(&spec, &facts, &seen, None).0).storage;
        let uploaded = || uploaded(&storage, &host.observe().expect("observed"));
        assert!(!uploaded(), "there is no pool");
        let owner = Owner { cluster: spec.name.clone(), instance: uuid::Uuid::from_u128(1), state_dir: "/x".into() };
        host.ensure_pools(&storage, &owner).expect("made");
        assert!(!uploaded(), "the pool is active and empty");
        host.reboot();
        assert!(uploaded());
    }

    #[test]
    fn the_hint_depends_on_the_reason_why_kvm_is_unavailable() {
        let forbidden = KvmVerdict::Forbidden("no permission to open /dev/kvm; add your user to the group kvm".to_owned());
        assert_eq!(choose_accel(AccelChoice::Auto, &forbidden, true), Ok(Accel::Tcg));
        let note = accel_note(AccelChoice::Auto, &forbidden).expect("a note");
        let trusted = Accel::Kvm { cpu: CpuModel::HostPassthrough };
        assert_eq!(choose_accel(AccelChoice::Kvm, &forbidden, true), Ok(trusted));
        let unverified = accel_note(AccelChoice::Kvm, &forbidden).expect("a note");
        let boots = KvmVerdict::Boots(CpuModel::Nehalem);
        assert_eq!(choose_accel(AccelChoice::Auto, &boots, true), Ok(Accel::Kvm { cpu: CpuModel::Nehalem }));
        assert_eq!(accel_note(AccelChoice::Auto, &boots), None);
        // If KVM exists but the guest does not boot, the kernel is the likely cause, not the firmware.
        let hangs = KvmVerdict::Unusable("not booted after 45 s".to_owned());
        let refusal = choose_accel(AccelChoice::Kvm, &hangs, true).expect_err("asked for");
        insta::assert_snapshot!([note, unverified, refusal.to_string()].join("\n"));
    }
}
