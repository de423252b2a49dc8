//! Determines the parts of a plan that depend on the host: image, kernel, acceleration and a free subnet.
//! An existing cluster keeps the recorded values. `up` may build the image and boot a guest to test KVM; everything else only
//! reads.

use crate::error::OpError;
use crate::images::progress;
use crate::images::progress::build_options;
use crate::preflight::{Refusal, Subject, judge_accel};
use ipnet::Ipv4Net;
use ktcw_adapters::hosts::subnet::{HostRoute, SubnetError, choose_subnet, host_routes};
use ktcw_adapters::libvirt::HostFacts;
use ktcw_image::accel::{self, Verdict};
use ktcw_image::{Image, ImageError};
use ktcw_model::event::{Event, Events, Stage};
use ktcw_model::host::{ObservedHost, ObservedNetwork};
use ktcw_model::plan::{Accel, CpuModel, ImageRef, Plan, Resolved, StoragePlan, Versions};
use ktcw_model::sanitize::chain;
use ktcw_model::spec::{AccelChoice, ClusterSpec};
use std::path::PathBuf;

pub mod dilation;
mod kernel;

pub use kernel::{file_digest, kernel_problems};
pub(crate) use kernel::{kernel_ref, same_kernel};

/// Files on this host from which a plan's image volumes are created.
#[derive(Debug, Clone)]
pub struct Files {
    pub(crate) base: PathBuf,
    pub(crate) kernel: PathBuf,
    pub(crate) initrd: Option<PathBuf>,
    /// The directory of the memory images. Without one, new VMs boot.
    pub(crate) memory_images: Option<PathBuf>,
}

/// Finds the image for this version of ktcw-vm, or builds it.
pub(crate) fn ensure_image(events: &Events) -> Result<Image, OpError> {
    let cache = ktcw_image::cache_dir();
    if let Some(image) = ktcw_image::find(&cache)? {
        return Ok(image);
    }
    let mut on_progress = |event: ktcw_image::ImageEvent| progress::report(events, &progress::line(&event));
    Ok(ktcw_image::build(&build_options(cache), &mut on_progress)?)
}

/// Finds the image that an existing cluster was created from, or builds it again. Returns `None` if it is not on this host, and
/// not needed because libvirt has its volumes.
pub(crate) fn kept_image(old: &Plan, seen: &ObservedHost, events: &Events) -> Result<Option<Image>, OpError> {
    let cache = ktcw_image::cache_dir();
    let key = &old.resolved.image.key;
    let kept = ktcw_image::find_key(&cache, key);
    if let Ok(Some(image)) = kept {
        return Ok(Some(image));
    }
    if uploaded(&old.storage, seen) {
        return Ok(None);
    }
    // A damaged image is an error only now that it is needed.
    kept?;
    let image = ensure_image(events)?;
    if image.key == *key {
        return Ok(Some(image));
    }
    let old_key = ktcw_image::short(key);
    let new_key = ktcw_image::short(&image.key);
    Err(OpError::host(format!(
        "cluster {} uses image {old_key}, which is missing, and this version of ktcw-vm can only build {new_key}",
        old.cluster
    ))
    .hint(format!("to recreate the cluster: ktcw-vm down -c {0}, then ktcw-vm up -c {0}", old.cluster)))
}

/// Whether libvirt has all image volumes. Assumed for an inactive pool, which does not list its volumes; they are checked again
/// after the pool is activated.
fn uploaded(storage: &StoragePlan, seen: &ObservedHost) -> bool {
    if !seen.members.is_empty() {
        return seen.members.values().all(|seen| uploaded(storage, seen));
    }
    let name = &storage.image_pool;
    let uuid = storage.image_pool_uuid;
    if seen.pools.iter().any(|pool| pool.name == *name && pool.uuid == uuid && !pool.active) {
        return true;
    }
    let needed = [Some(&storage.base_volume), Some(&storage.kernel_volume), storage.initrd_volume.as_ref()];
    needed.into_iter().flatten().all(|volume| has_image_volume(seen, storage, volume))
}

fn has_image_volume(seen: &ObservedHost, storage: &StoragePlan, volume: &str) -> bool {
    let pool = seen.pools.iter().find(|pool| pool.name == storage.image_pool);
    pool.is_some_and(|pool| pool.volumes.iter().any(|existing| existing.name == volume))
}

/// Refusal if the image for a new cluster is damaged. If the image still has to be uploaded and was modified since its build,
/// this verifies its checksum, which takes a second or two.
pub(crate) fn damaged(found: &Result<Option<Image>, ImageError>, storage: &StoragePlan, seen: &ObservedHost) -> Option<Refusal> {
    match found {
        Err(error) => Some(image_refusal(error)),
        Ok(Some(image)) if !has_image_volume(seen, storage, &storage.base_volume) && ktcw_image::modified_since_build(image) => {
            ktcw_image::verify_image(image).err().as_ref().map(image_refusal)
        }
        Ok(_) => None,
    }
}

fn image_refusal(error: &ImageError) -> Refusal {
    let hint = error.hint().unwrap_or_else(|| "to see the images: ktcw-vm image list".to_owned());
    Refusal { about: Subject::Image, message: chain(error), hint }
}

/// The plan's reference to an image, with the digests that uploads are checked against.
pub(crate) fn image_ref(image: &Image) -> Result<ImageRef, OpError> {
    Ok(ImageRef {
        key: image.key.clone(),
        disk_sha256: image.disk_sha256.clone(),
        kernel_sha256: recorded_digest(image, "vmlinuz")?,
        initrd_sha256: recorded_digest(image, "initrd.img")?,
        versions: Versions {
            kubernetes: image.versions.kubernetes.clone(),
            etcd: image.versions.etcd.clone(),
            containerd: image.versions.containerd.clone(),
            coredns: image.versions.coredns.clone(),
            addons: image.versions.addons.clone(),
            pause: image.versions.pause.clone(),
            debian: image.versions.debian.clone(),
        },
    })
}

fn recorded_digest(image: &Image, file: &str) -> Result<String, OpError> {
    match image.files.get(file) {
        Some(record) => Ok(record.sha256.clone()),
        None => Err(OpError::failed(format!("the image record does not contain {file}")).hint("ktcw-vm image build --force")),
    }
}

/// The files from which the image volumes are created. Empty paths without an image, because then nothing is uploaded.
pub fn files(spec: &ClusterSpec, image: Option<&Image>) -> Files {
    let Some(image) = image else {
        return Files { base: PathBuf::new(), kernel: PathBuf::new(), initrd: None, memory_images: None };
    };
    let (kernel, initrd) = match &spec.kernel {
        Some(kernel) => (kernel.path.clone(), kernel.initrd.clone()),
        None => (image.kernel.clone(), Some(image.initrd.clone())),
    };
    // The user's own initrd may use the boot ID, which all VMs would then share.
    let must_boot =
        spec.kernel.as_ref().is_some_and(|kernel| kernel.initrd.is_some()) || std::env::var_os("KTCW_NO_MEMORY_IMAGE").is_some();
    Files {
        base: image.disk.clone(),
        kernel,
        initrd,
        memory_images: (!must_boot).then(|| image.dir.join(ktcw_image::MEMORY_IMAGES)),
    }
}

/// Returns the [`files`] of an existing cluster, or `None` if its image is damaged or no longer in the cache.
pub fn cached_files(plan: &Plan) -> Option<Files> {
    let image = ktcw_image::find_key(&ktcw_image::cache_dir(), &plan.resolved.image.key).ok().flatten()?;
    Some(files(&plan.spec, Some(&image)))
}

/// The cluster's kernel, for the KVM probe.
fn boot<'a>(spec: &'a ClusterSpec, files: &'a Files) -> accel::Boot<'a> {
    let args = spec.kernel.as_ref().and_then(|kernel| kernel.args.as_deref()).unwrap_or_default();
    accel::Boot { kernel: &files.kernel, initrd: files.initrd.as_deref(), args }
}

/// Chooses KVM if a guest boots under it, otherwise TCG if QEMU is recent enough.
pub(crate) fn accel(spec: &ClusterSpec, facts: &HostFacts, files: &Files, events: &Events) -> Result<Accel, OpError> {
    let accel = match spec.accel {
        AccelChoice::Tcg => Accel::Tcg,
        choice => {
            let verdict = probe_kvm(spec, facts, files, events)?;
            if let Some(text) = accel_note(choice, &verdict) {
                events.note(text);
            }
            choose_accel(choice, &verdict, facts.kvm_listed)
                .map_err(|refusal| OpError::host(format!("--accel kvm: {}", refusal.message)).hint(refusal.hint))?
        }
    };
    if let Err(refusal) = accel::check_qemu(&facts.qemu_version, &accel) {
        return Err(
            OpError::host(refusal).hint("install QEMU 8.2 or later (Debian 12: from bookworm-backports), or use a host with KVM")
        );
    }
    Ok(accel)
}

/// Boots the cluster's kernel under KVM, or returns the cached result of an earlier boot.
///
/// # Errors
/// The test could not be made, for example because the kernel is unreadable (`Kind::Failed`) or a host does not answer
/// (`Reason::Unreachable`). A guest that does not boot is a verdict, not an error.
pub fn probe_kvm(spec: &ClusterSpec, facts: &HostFacts, files: &Files, events: &Events) -> Result<Verdict, OpError> {
    let status = |text: &str| {
        events.send(Event::StepStatus { stage: Stage::Preflight, step: "kvm".to_owned(), node: None, status: text.to_owned() });
    };
    Ok(accel::probe(facts, &boot(spec, files), &ktcw_image::cache_dir(), &status)?)
}

/// The acceleration for the user's choice, given the result of the KVM probe. `listed` says whether libvirt lists KVM.
///
/// # Errors
/// A refusal if the user demands KVM and the probe has found it unusable. `AccelChoice::Auto` falls back to TCG instead.
pub fn choose_accel(choice: AccelChoice, verdict: &Verdict, listed: bool) -> Result<Accel, Refusal> {
    match (choice, verdict) {
        (AccelChoice::Tcg, _) => Ok(Accel::Tcg),
        (_, Verdict::Boots(cpu)) => Ok(Accel::Kvm { cpu: *cpu }),
        (AccelChoice::Kvm, Verdict::Unusable(why)) => Err(Refusal {
            about: Subject::Kvm,
            message: format!("guests do not boot under KVM on this host: {why}"),
            hint: format!("use --accel tcg (slow), or {}", kvm_hint(verdict, listed)),
        }),
        (AccelChoice::Kvm, Verdict::Unverified(_) | Verdict::Forbidden(_)) => Ok(Accel::Kvm { cpu: CpuModel::HostPassthrough }),
        (AccelChoice::Auto, _) => Ok(Accel::Tcg),
    }
}

/// How to make KVM available.
pub fn kvm_hint(verdict: &Verdict, listed: bool) -> &'static str {
    match verdict {
        Verdict::Forbidden(_) => "run `sudo usermod -aG kvm $USER` and log in again",
        Verdict::Unverified(_) => "run ktcw-vm on that host",
        Verdict::Unusable(_) if !listed => "enable virtualization in the firmware",
        Verdict::Unusable(_) | Verdict::Boots(_) => "try another --kernel",
    }
}

/// Note for the user if guests will not run as requested, or if that is uncertain.
fn accel_note(choice: AccelChoice, verdict: &Verdict) -> Option<String> {
    let slow = "KVM is not usable, so the VMs are emulated (TCG)";
    match (choice, verdict) {
        (AccelChoice::Tcg, _) | (_, Verdict::Boots(_)) | (AccelChoice::Kvm, Verdict::Unusable(_)) => None,
        (AccelChoice::Kvm, Verdict::Unverified(why) | Verdict::Forbidden(why)) => {
            Some(format!("could not verify KVM; continuing because of --accel kvm: {why}"))
        }
        (AccelChoice::Auto, Verdict::Forbidden(why)) => {
            let hint = kvm_hint(verdict, true);
            Some(format!("{slow}: {why}; to use KVM, {hint} before you create a cluster: existing clusters keep TCG"))
        }
        (AccelChoice::Auto, Verdict::Unusable(why) | Verdict::Unverified(why)) => Some(format!("{slow}: {why}")),
    }
}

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
    OpError::host(format!("subnet: {error}")).hint(ANOTHER_SUBNET)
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

/// Approximate size of an image that is not built yet.
const USUAL_IMAGE_MIB: u64 = 1200;

/// Size of the base volume in MiB, estimated if there is no image yet.
pub fn base_mib(image: Option<&Image>) -> u64 {
    image.map_or(USUAL_IMAGE_MIB, |image| image.size_bytes >> 20)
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

/// Predicts the acceleration from the result of an earlier KVM probe, and adds a note if `up` may decide otherwise.
fn estimate_accel(spec: &ClusterSpec, facts: Option<&HostFacts>, image: Option<&Image>, notes: &mut Vec<String>) -> Accel {
    if spec.accel == AccelChoice::Tcg {
        return Accel::Tcg;
    }
    let (Some(facts), Some(image)) = (facts, image) else { return untested_kvm(spec.accel, notes) };
    let Some(verdict) = accel::cached_verdict(facts, &boot(spec, &files(spec, Some(image))), &ktcw_image::cache_dir()) else {
        return untested_kvm(spec.accel, notes);
    };
    choose_accel(spec.accel, &verdict, facts.kvm_listed).unwrap_or_else(|refusal| {
        notes.push(format!("`up` will refuse --accel kvm: {}", refusal.message));
        Accel::Kvm { cpu: CpuModel::HostPassthrough }
    })
}

/// Ranges for pods and services, which must not overlap the subnet of the VMs.
fn reserved(spec: &ClusterSpec) -> [ipnet::Ipv4Net; 2] {
    [spec.network.pod_cidr, spec.network.service_cidr]
}

/// Assumes that KVM works, and adds a note about what `up` does if it does not.
fn untested_kvm(choice: AccelChoice, notes: &mut Vec<String>) -> Accel {
    let otherwise =
        if choice == AccelChoice::Kvm { "fails if it does not boot" } else { "falls back to TCG if it does not boot" };
    notes.push(format!("KVM is untested on this host: `up` boots a test guest and {otherwise}"));
    Accel::Kvm { cpu: CpuModel::HostPassthrough }
}

/// The recorded values of an existing cluster, which never change.
pub fn recorded(old: &Plan) -> Resolved {
    old.resolved.clone()
}

/// Reference to an image that is not built yet: pinned versions, zeros as digests.
fn unknown_image() -> ImageRef {
    let unknown = "0".repeat(64);
    ImageRef {
        key: unknown.clone(),
        disk_sha256: unknown.clone(),
        kernel_sha256: unknown.clone(),
        initrd_sha256: unknown,
        versions: planned_versions(),
    }
}

/// The versions in the image that this program builds.
fn planned_versions() -> Versions {
    let pinned = ktcw_image::Inputs::embedded("").versions();
    Versions {
        kubernetes: pinned.kubernetes,
        etcd: pinned.etcd,
        containerd: pinned.containerd,
        coredns: pinned.coredns,
        addons: pinned.addons,
        pause: pinned.pause,
        // The point release is unknown until the image is built.
        debian: ktcw_image::SUITE.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ktcw_adapters::libvirt::fake::FakeHost;
    use ktcw_adapters::libvirt::{Host, Volumes};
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
        let (seen, mut facts) = (host.observe().expect("observed"), host.facts().expect("facts"));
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
        let (seen, facts) = (host.observe().expect("observed"), host.facts().expect("facts"));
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
        let (facts, seen) = (host.facts().expect("facts"), host.observe().expect("observed"));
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
        let forbidden = Verdict::Forbidden("no permission to open /dev/kvm; add your user to the group kvm".to_owned());
        assert_eq!(choose_accel(AccelChoice::Auto, &forbidden, true), Ok(Accel::Tcg));
        let note = accel_note(AccelChoice::Auto, &forbidden).expect("a note");
        let trusted = Accel::Kvm { cpu: CpuModel::HostPassthrough };
        assert_eq!(choose_accel(AccelChoice::Kvm, &forbidden, true), Ok(trusted));
        let unverified = accel_note(AccelChoice::Kvm, &forbidden).expect("a note");
        let boots = Verdict::Boots(CpuModel::Nehalem);
        assert_eq!(choose_accel(AccelChoice::Auto, &boots, true), Ok(Accel::Kvm { cpu: CpuModel::Nehalem }));
        assert_eq!(accel_note(AccelChoice::Auto, &boots), None);
        // If KVM exists but the guest does not boot, the kernel is the likely cause, not the firmware.
        let hangs = Verdict::Unusable("not booted after 45 s".to_owned());
        let refusal = choose_accel(AccelChoice::Kvm, &hangs, true).expect_err("asked for");
        insta::assert_snapshot!([note, unverified, refusal.to_string()].join("\n"));
    }
}
