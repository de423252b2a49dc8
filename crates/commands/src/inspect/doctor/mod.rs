//! `ktcw-vm doctor`: checks whether this host can run a cluster, and says what to install. Changes nothing.

use ktcw_adapters::hosts::in_parallel;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_adapters::libvirt::{Host, HostFacts};
use ktcw_engine::cluster::preconditions::command_to_finish;
use ktcw_engine::cluster::routes;
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::preflight::memory::Measured;
use ktcw_engine::preflight::refusal::Finding;
use ktcw_engine::preflight::{self, Subject, resolve};
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::{SnapshotRecord, State};
use ktcw_image::accel::{self, Verdict};
use ktcw_image::distro::{self, Family, Init};
use ktcw_image::requirements::{self, Requirement};
use ktcw_model::event::Events;
use ktcw_model::host::HostError;
use ktcw_model::plan::{Accel, CpuModel, plan};
use ktcw_model::spec::{AccelChoice, ClusterName, ClusterSpec};
use ktcw_state::ClusterDir;

pub mod running;

/// Checks what `up` with the same flags would need. If an image exists, boots its kernel (or `--kernel`) to test KVM.
///
/// # Errors
/// `Reason::NotFound` if `spec` names a host that was not added, `Kind::Failed` if the host registry or the existing cluster cannot be
/// read. An unmet requirement is a finding, not an error.
pub fn examine(env: &Env, spec: &ClusterSpec) -> Result<Vec<Finding>, OpError> {
    let found = ktcw_image::find(&ktcw_image::cache_dir());
    let there = found.as_ref().ok().and_then(Option::as_ref);
    let mut findings = Vec::new();
    let family = distro::current();
    if let Some(placement) = &spec.placement {
        let fleet = env.fleet(placement)?;
        let errors = in_parallel(fleet.members(), |member| member.libvirt().err());
        let unreachable = |error: &HostError| Finding::missing("host", error.to_string(), error.hint().unwrap_or_default());
        findings.extend(errors.iter().flatten().map(unreachable));
        if findings.is_empty() {
            findings = libvirt(env, spec, &fleet, there, family)?;
        }
    } else {
        match env.connect() {
            Ok(host) => findings.extend(libvirt(env, spec, &*host, there, family)?),
            Err(error) => {
                let solution = error.hint.unwrap_or_default().replace("; `ktcw-vm doctor` checks the setup", "");
                findings.push(Finding::missing("libvirt", error.message, solution));
                // Perhaps libvirt is not installed.
                if env.libvirt.as_deref().is_none_or(is_local) {
                    findings.extend(programs(family, distro::init_system(), requirements::exists));
                    findings.extend(processor());
                }
            }
        }
    }
    if let Some((text, solution)) = interrupted_snapshot(env, &spec.name)? {
        findings.push(Finding::note("snapshots", text, solution));
    }
    findings.push(match &found {
        Err(error) => Finding::missing("image", error.to_string(), error.hint().unwrap_or_default()),
        Ok(Some(image)) => Finding::ok("image", format!("{}, {} MiB", ktcw_image::short(&image.key), image.size_bytes >> 20)),
        Ok(None) => match ktcw_image::preflight(None) {
            Ok(()) => Finding::ok("image", "not built yet; this host can build it"),
            Err(error) => Finding::missing("image", format!("not built yet; {error}"), error.hint().unwrap_or_default()),
        },
    });
    Ok(findings)
}

/// Checks the host of libvirt with the preflight checks of `up`.
fn libvirt(
    env: &Env,
    spec: &ClusterSpec,
    host: &dyn Host,
    image: Option<&ktcw_image::Image>,
    family: Family,
) -> Result<Vec<Finding>, OpError> {
    let mut findings = Vec::new();
    let facts = match host.facts() {
        Ok(facts) => facts,
        Err(error) => {
            let again = match distro::init_system() {
                Init::Systemd => "sudo systemctl restart libvirtd",
                Init::None => "restart libvirtd",
            };
            let solution = format!("{}; then: {again}", family.install(&["qemu-system-x86_64", "qemu-img"]));
            return Ok(vec![Finding::missing("qemu", error.to_string(), solution)]);
        }
    };
    let members = facts.members.values().map(|member| &member.libvirt);
    for facts in members.chain(facts.members.is_empty().then_some(&facts)) {
        findings.push(Finding::ok("libvirt", format!("{} at {}", facts.libvirt_version, facts.uri)));
        findings.push(Finding::ok("qemu", format!("{} ({})", facts.qemu_version, facts.emulator)));
    }
    for (name, member) in &facts.members {
        let problem = preflight::hosts::clock_problem(&member.system);
        findings.extend(problem.map(|problem| Finding::note("clock", format!("{name}: {problem}"), preflight::hosts::SET_CLOCK)));
    }
    if host.is_local() {
        findings.extend(programs(family, distro::init_system(), requirements::exists));
        findings.extend(processor());
    }
    let accel = accel(spec, &facts, image, family, &mut findings);
    let seen = match host.observe() {
        Ok(seen) => seen,
        Err(error) => {
            findings.push(Finding::missing(
                "libvirt",
                error.to_string(),
                "for details: virsh list --all; virsh net-list; virsh pool-list",
            ));
            return Ok(findings);
        }
    };
    let parent = &env.state_dir;
    let dir = ClusterDir::exists(parent, &spec.name).then(|| ClusterDir::open(parent, &spec.name)).transpose()?;
    let owner = dir.as_ref().map(ClusterDir::owner);
    let (mut resolved, mut refusals) = resolve::draft(spec, &facts, &seen, image);
    // Already reported by `accel`.
    refusals.retain(|refusal| ![Subject::Kvm, Subject::Qemu].contains(&refusal.about));
    resolved.dilation = resolve::dilation::assume(spec, &accel);
    resolved.accel = accel;
    let plan = plan(spec, &resolved);
    let base_mib = resolve::base_mib(image);
    // A damaged journal must not hide the findings about the host.
    let measured = dir.as_ref().and_then(|dir| Measured::of_cluster(dir).ok()).unwrap_or_default();
    refusals.extend(preflight::judge(&plan, &facts, &seen, owner.as_ref(), &measured, base_mib, host.free_disk_mib()));
    if !refusals.iter().any(|refusal| refusal.about == Subject::Memory) {
        let vms = format!("{} + {} VMs", spec.etcd, spec.workers);
        findings
            .push(Finding::ok("memory", format!("{} MiB free of {}: enough for {vms}", facts.free_memory_mib, facts.memory_mib)));
    }
    if let saved @ 1.. = ktcw_adapters::ksm::Ksm::of_host().saved_mib() {
        findings.push(Finding::ok("ksm", format!("VMs share equal memory, which saves {saved} MiB")));
    }
    if !refusals.iter().any(|refusal| refusal.about == Subject::Disk)
        && let Some(free) = host.free_disk_mib()
    {
        findings.push(Finding::ok("disk", format!("{free} MiB free for the disks")));
    }
    if let Some(text) = preflight::golden(&plan, &seen, owner.as_ref(), base_mib, host.free_disk_mib()) {
        findings.push(Finding::note("golden", text, "free disk space, or use up --no-golden"));
    }
    findings.extend(refusals.into_iter().map(|refusal| Finding::missing(refusal.about.as_str(), refusal.message, refusal.hint)));
    findings.extend(dir.as_ref().and_then(|dir| route_conflict(dir, &*host)));
    Ok(findings)
}

/// A new cluster gets a free subnet, so only an existing one can conflict with a route.
fn route_conflict(dir: &ClusterDir, host: &dyn Host) -> Option<Finding> {
    let conflict = routes::route(Some(host.uri()), &dir.load_plan().ok()??)?;
    Some(Finding::missing("route", conflict.message, conflict.hint))
}

/// Lists all missing programs, with one command that installs them.
fn programs(family: Family, init: Init, exists: impl Fn(&str) -> bool) -> Option<Finding> {
    let can_check = |requirement: &Requirement| family != Family::Other || !requirement.is_library();
    let is_missing = |requirement: &Requirement| !requirement.candidates().iter().any(|candidate| exists(candidate));
    let names: Vec<&str> = requirements::of("run").filter(can_check).filter(is_missing).map(|missing| missing.name).collect();
    if names.is_empty() {
        return None;
    }
    let mut solution = family.install(&names);
    if names.contains(&"libvirtd") {
        solution.push_str(match init {
            Init::Systemd => "; then: sudo systemctl enable --now libvirtd",
            Init::None => "; then: ktcw-vm libvirt start",
        });
    }
    Some(Finding::missing("programs", names.join(", "), solution))
}

/// Refuses a host that is not x86_64, like the guests.
fn processor() -> Option<Finding> {
    let message = format!("this host is {}, but guests need x86_64", std::env::consts::ARCH);
    let solution = "run ktcw-vm on an x86_64 host";
    (std::env::consts::ARCH != "x86_64").then(|| Finding::missing("processor", message, solution))
}

/// Finds out whether guests would use KVM or emulation, with a test boot if there is an image.
fn accel(
    spec: &ClusterSpec,
    facts: &HostFacts,
    image: Option<&ktcw_image::Image>,
    family: Family,
    findings: &mut Vec<Finding>,
) -> Accel {
    let kvm = Accel::Kvm { cpu: CpuModel::HostPassthrough };
    let verdict = match (spec.accel, image) {
        (AccelChoice::Tcg, _) => None,
        (_, Some(image)) => match resolve::probe_kvm(spec, facts, &resolve::files(spec, Some(image)), &Events::discard()) {
            Ok(verdict) => Some(verdict),
            Err(error) => {
                findings.push(Finding::missing("kvm", error.message, error.hint.unwrap_or_default()));
                return kvm;
            }
        },
        (_, None) => accel::verdict_without_boot(facts),
    };
    let accel = match (spec.accel, verdict) {
        (AccelChoice::Tcg, _) => Accel::Tcg,
        (choice, Some(verdict)) => {
            let (accel, finding) = judge_kvm(choice, &verdict, facts.kvm_listed);
            findings.push(finding);
            accel
        }
        (_, None) => {
            let unproved = "listed by libvirt, but not tested, because there is no image to boot";
            findings.push(Finding::note("kvm", unproved, "ktcw-vm image build, then ktcw-vm doctor again"));
            if let Err(refusal) = accel::check_qemu(&facts.qemu_version, &Accel::Tcg) {
                // Matters only if KVM turns out not to work.
                findings.push(Finding::note("emulation", refusal.to_string(), newer_qemu(family)));
            }
            findings
                .extend(preflight::no_faketime(facts).map(|refusal| Finding::note("emulation", refusal.message, refusal.hint)));
            kvm
        }
    };
    if let Err(refusal) = accel::check_qemu(&facts.qemu_version, &accel) {
        findings.push(Finding::missing("qemu", refusal.to_string(), newer_qemu(family)));
    }
    accel
}

/// The acceleration that `up` would choose, and the finding about KVM.
fn judge_kvm(choice: AccelChoice, verdict: &Verdict, listed: bool) -> (Accel, Finding) {
    let toward_kvm = resolve::kvm_hint(verdict, listed);
    match (resolve::choose_accel(choice, verdict, listed), verdict) {
        (Err(refusal), _) => {
            let finding = Finding::missing(refusal.about.as_str(), refusal.message, refusal.hint);
            (Accel::Kvm { cpu: CpuModel::HostPassthrough }, finding)
        }
        (Ok(accel), Verdict::Boots(cpu)) => (accel, booted(*cpu)),
        (Ok(Accel::Tcg), Verdict::Unusable(why) | Verdict::Unverified(why) | Verdict::Forbidden(why)) => {
            let solution = format!("{toward_kvm}; until then guests use emulation (TCG), with slower clocks");
            (Accel::Tcg, Finding::note("kvm", format!("not usable: {why}"), solution))
        }
        (Ok(accel), Verdict::Unusable(why) | Verdict::Unverified(why) | Verdict::Forbidden(why)) => {
            (accel, Finding::note("kvm", format!("could not verify KVM; continuing because of --accel kvm: {why}"), toward_kvm))
        }
    }
}

fn booted(cpu: CpuModel) -> Finding {
    Finding::ok("kvm", format!("a test guest booted, with CPU {}", cpu.as_str()))
}

fn newer_qemu(family: Family) -> String {
    let newer = "QEMU 8.2 or later";
    match family {
        Family::Debian => format!("{newer}; on Debian 12: sudo apt-get install -t bookworm-backports qemu-system-x86 qemu-utils"),
        Family::Other => newer.to_owned(),
        _ => {
            format!("{newer}, from a newer release of this distribution: {}", family.install(&["qemu-system-x86_64", "qemu-img"]))
        }
    }
}

/// An interrupted save, deletion or restore of a snapshot, and the command that finishes it.
fn interrupted_snapshot(env: &Env, name: &ClusterName) -> Result<Option<(String, String)>, OpError> {
    let parent = &env.state_dir;
    if !ClusterDir::exists(parent, name) {
        return Ok(None);
    }
    let dir = ClusterDir::open(parent, name)?;
    if let Some(open) = open_restore(&dir.history()?) {
        return Ok(Some((open.to_string(), command_to_finish(&open, &load_lab_records(&dir)?, name.as_str()))));
    }
    let records = dir.load_snapshots::<SnapshotRecord>()?.into_iter().filter_map(|(_, record)| record.ok());
    let halves: Vec<String> =
        records.filter(|record| record.state != State::Complete).map(|record| record.name.to_string()).collect();
    Ok((!halves.is_empty()).then(|| {
        let message = format!("incomplete, and using disk space: {}", halves.join(", "));
        (message, format!("ktcw-vm up -c {name} deletes them, and so does the next snapshot save or delete"))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_programs_are_reported_together_with_one_install_command() {
        let finding = programs(Family::Debian, Init::Systemd, |_| false).expect("everything is missing");
        for Requirement { name, .. } in requirements::of("run") {
            assert!(finding.message.contains(name), "{name}: {}", finding.message);
        }
        let lacking =
            |family, init, absent: &[&str]| programs(family, init, |name| !absent.contains(&name)).and_then(|it| it.solution);
        // Newer hosts have virtqemud and qemu-kvm instead.
        let solution = lacking(Family::Suse, Init::Systemd, &["libvirtd", "qemu-system-x86_64", "dnsmasq"]);
        assert_eq!(solution.as_deref(), Some("sudo zypper install dnsmasq"));
        let [with_systemd, without] =
            [Init::Systemd, Init::None].map(|init| lacking(Family::Fedora, init, &["libvirtd", "virtqemud"]));
        insta::assert_snapshot!([with_systemd, without].map(|solution| solution.expect("libvirt is missing")).join("\n"));
        assert_eq!(programs(Family::Other, Init::None, |_| true).map(|finding| finding.message), None);
    }

    #[test]
    fn a_successful_test_boot_names_the_cpu_model() {
        let message = booted(CpuModel::HostPassthroughNoArchCapabilities).message;
        insta::assert_snapshot!(message);
    }

    /// For example a user outside the group kvm must not get a hint about firmware settings.
    #[test]
    fn the_hint_about_kvm_fits_the_reason_why_it_is_unusable() {
        let why = "no permission to open /dev/kvm (Permission denied); add your user to the group kvm";
        let forbidden = Verdict::Forbidden(why.to_owned());
        let (accel, finding) = judge_kvm(AccelChoice::Auto, &forbidden, true);
        assert_eq!((accel, finding.ok, finding.optional), (Accel::Tcg, false, true));
        assert!(finding.message.contains(why), "{finding:?}");
        let (_, unverified) = judge_kvm(AccelChoice::Kvm, &forbidden, true);
        assert!(!unverified.ok, "{unverified:?}");
        let unlisted = Verdict::Unusable("libvirt reports no KVM support for x86_64".to_owned());
        let (_, emulated) = judge_kvm(AccelChoice::Auto, &unlisted, false);
        assert!(emulated.optional, "{emulated:?}");
        let (_, refused) = judge_kvm(AccelChoice::Kvm, &unlisted, false);
        assert!(!refused.ok && !refused.optional, "{refused:?}");
        let shown = |finding: Finding| format!("{}\n  {}", finding.message, finding.solution.unwrap_or_default());
        insta::assert_snapshot!([finding, unverified, emulated, refused].map(shown).join("\n"));
    }

    #[test]
    fn the_hint_for_a_newer_qemu_fits_the_distribution() {
        assert!(newer_qemu(Family::Debian).contains("bookworm-backports"));
        assert!(newer_qemu(Family::Arch).contains("pacman -S"));
        for family in [Family::Debian, Family::Fedora, Family::Rhel, Family::Arch, Family::Suse, Family::Other] {
            assert!(newer_qemu(family).contains("8.2"));
        }
    }
}
