//! `ktcw-vm doctor`: checks whether this host can run a cluster, and says what to install. Changes nothing.

use ktcw_adapters::hosts::in_parallel;
use ktcw_adapters::libvirt::client::is_local;
use ktcw_adapters::libvirt::{Fleet, Host, HostFacts};
use ktcw_engine::cluster::preconditions::command_to_finish;
use ktcw_engine::cluster::session::Session;
use ktcw_engine::cluster::{firewall, routes};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::preflight::memory::Measured;
use ktcw_engine::preflight::refusal::Finding;
use ktcw_engine::preflight::{self, Subject, resolve};
use ktcw_engine::records::lab::load_lab_records;
use ktcw_engine::records::restore::open_restore;
use ktcw_engine::records::snapshot::{SnapshotRecord, State};
use ktcw_host::distro::{self, Family, Init};
use ktcw_host::{apparmor, sudo};
use ktcw_image::accel::{self, KvmVerdict};
use ktcw_model::event::Events;
use ktcw_model::host::ObservedHost;
use ktcw_model::plan::{Accel, CpuModel, plan};
use ktcw_model::spec::{AccelChoice, ClusterName, ClusterSpec};
use ktcw_state::ClusterDir;

pub mod running;

/// The remaining checks assume this if it is not known whether KVM works.
const ASSUMED_KVM: Accel = Accel::Kvm { cpu: CpuModel::HostPassthrough };

/// Checks what `up` with the same flags would need. If an image exists, boots its kernel (or `--kernel`) to test KVM.
///
/// # Errors
/// `Reason::NotFound` if `spec` names a host that was not added, `Kind::Failed` if the host registry or the existing cluster cannot be
/// read. An unmet requirement is a finding, not an error.
pub fn examine(env: &Env, spec: &ClusterSpec) -> Result<Vec<Finding>, OpError> {
    let image_lookup = ktcw_image::find(&ktcw_image::cache_dir());
    let doctor = Doctor { env, spec, image: image_lookup.as_ref().ok().and_then(Option::as_ref), family: distro::current() };
    let mut findings = match &spec.placement {
        Some(placement) => doctor.examine_fleet(&env.fleet(placement)?)?,
        None => doctor.examine_single_host()?,
    };
    findings.extend(interrupted_snapshot(env, &spec.name)?);
    findings.push(match &image_lookup {
        Err(error) => Finding::failed("image", error.to_string(), error.hint()),
        Ok(Some(image)) => Finding::ok("image", format!("{}, {} MiB", ktcw_image::short(&image.key), image.size_bytes >> 20)),
        Ok(None) => match ktcw_image::preflight(None) {
            Ok(()) => Finding::ok("image", "not built yet; this host can build it"),
            Err(error) => Finding::failed("image", format!("not built yet; {error}"), error.hint()),
        },
    });
    Ok(findings)
}

/// Checks that the nodes reach other networks, if the cluster runs. A cluster works without that, so the finding is only a note.
pub async fn examine_firewall(env: &Env) -> Option<Finding> {
    let blocked = firewall::outside::test(&Session::open(env).ok()?).await?;
    Some(Finding::note("firewall", blocked.message, blocked.hint))
}

/// What all checks of one `doctor` share.
struct Doctor<'a> {
    env: &'a Env,
    spec: &'a ClusterSpec,
    /// The VM image, if one is built.
    image: Option<&'a ktcw_image::Image>,
    /// The distribution of this host, which decides how packages are installed.
    family: Family,
}

impl Doctor<'_> {
    /// If a host is unreachable, only that is reported.
    fn examine_fleet(&self, fleet: &Fleet) -> Result<Vec<Finding>, OpError> {
        let errors = in_parallel(fleet.members(), |member| member.libvirt().err());
        let unreachable: Vec<Finding> =
            errors.iter().flatten().map(|error| Finding::failed("host", error.to_string(), error.hint())).collect();
        if unreachable.is_empty() { self.examine_libvirt(fleet) } else { Ok(unreachable) }
    }

    fn examine_single_host(&self) -> Result<Vec<Finding>, OpError> {
        let error = match self.env.connect() {
            Ok(host) => return self.examine_libvirt(&*host),
            Err(error) => error,
        };
        let solution = error.hint.map(|hint| hint.replace("; `ktcw-vm doctor` checks the setup", ""));
        let mut findings = vec![Finding::failed("libvirt", error.message, solution)];
        // Perhaps libvirt is not installed.
        if self.env.libvirt.as_deref().is_none_or(is_local) {
            findings.extend(self.local_requirements());
        }
        Ok(findings)
    }

    /// The programs and the processor that this computer lacks for running VMs.
    fn local_requirements(&self) -> impl Iterator<Item = Finding> {
        let missing: Vec<&str> = self.family.missing(&["run"]).iter().map(|missing| missing.name).collect();
        programs(self.family, distro::init_system(), &missing).into_iter().chain(processor()).chain(user_namespaces())
    }

    /// Checks a libvirt that answers: its versions, the host's programs, KVM, and whether the cluster would fit.
    /// If libvirt fails to answer a question, the findings end there.
    fn examine_libvirt(&self, host: &dyn Host) -> Result<Vec<Finding>, OpError> {
        let facts = match host.facts() {
            Ok(facts) => facts,
            Err(error) => return Ok(vec![Finding::missing("qemu", error.to_string(), install_qemu(self.family))]),
        };
        let mut findings = versions_and_clocks(&facts);
        if host.is_local() {
            findings.extend(self.local_requirements());
        }
        let accel = self.find_accel(&facts, &mut findings);
        match host.observe() {
            Ok(seen) => findings.extend(self.preflight(host, &facts, &seen, accel)?),
            Err(error) => {
                let solution = "for details: virsh list --all; virsh net-list; virsh pool-list";
                findings.push(Finding::missing("libvirt", error.to_string(), solution));
            }
        }
        Ok(findings)
    }

    /// Plans the cluster as `up` would, and runs the preflight checks of `up` on that plan. It also reports the memory and the disk
    /// space if they suffice.
    fn preflight(&self, host: &dyn Host, facts: &HostFacts, seen: &ObservedHost, accel: Accel) -> Result<Vec<Finding>, OpError> {
        let Doctor { env, spec, image, .. } = *self;
        let dir = existing_cluster(env, &spec.name)?;
        let owner = dir.as_ref().map(ClusterDir::owner);
        let (mut resolved, mut refusals) = resolve::draft(spec, facts, seen, image);
        // `find_accel` has already reported these.
        refusals.retain(|refusal| ![Subject::Kvm, Subject::Qemu].contains(&refusal.about));
        resolved.dilation = resolve::dilation::assume(spec, &accel);
        resolved.accel = accel;
        let plan = plan(spec, &resolved);
        let base_mib = resolve::base_mib(image);
        // A damaged journal must not hide the findings about the host.
        let measured = dir.as_ref().and_then(|dir| Measured::of_cluster(dir).ok()).unwrap_or_default();
        refusals.extend(preflight::judge(&plan, facts, seen, owner.as_ref(), &measured, base_mib, host.free_disk_mib()));

        let mut findings = Vec::new();
        if !refusals.iter().any(|refusal| refusal.about == Subject::Memory) {
            let vms = format!("{} + {} VMs", spec.etcd, spec.workers);
            findings.push(Finding::ok(
                "memory",
                format!("{} MiB free of {}: enough for {vms}", facts.free_memory_mib, facts.memory_mib),
            ));
        }
        if let saved @ 1.. = ktcw_adapters::ksm::Ksm::of_host().saved_mib() {
            findings.push(Finding::ok("ksm", format!("VMs share equal memory, which saves {saved} MiB")));
        }
        if !refusals.iter().any(|refusal| refusal.about == Subject::Disk)
            && let Some(free) = host.free_disk_mib()
        {
            findings.push(Finding::ok("disk", format!("{free} MiB free for the disks")));
        }
        if let Some(text) = preflight::golden(&plan, seen, owner.as_ref(), base_mib, host.free_disk_mib()) {
            findings.push(Finding::note("golden", text, "free disk space, or use up --no-golden"));
        }
        findings
            .extend(refusals.into_iter().map(|refusal| Finding::missing(refusal.about.as_str(), refusal.message, refusal.hint)));
        findings.extend(dir.as_ref().and_then(|dir| route_conflict(dir, host)));
        Ok(findings)
    }

    /// Returns whether guests would use KVM or emulation, and adds what it has found about KVM and QEMU to `findings`.
    /// If there is an image, it boots a test guest. If the question stays open, it assumes KVM.
    fn find_accel(&self, facts: &HostFacts, findings: &mut Vec<Finding>) -> Accel {
        let accel = if self.spec.accel == AccelChoice::Tcg {
            Accel::Tcg
        } else {
            match self.test_kvm(facts) {
                Ok(Some(verdict)) => {
                    let (accel, finding) = judge_kvm(self.spec.accel, &verdict, facts.kvm_listed);
                    findings.push(finding);
                    accel
                }
                Ok(None) => {
                    findings.extend(untested_kvm(facts, self.family));
                    ASSUMED_KVM
                }
                Err(error) => {
                    findings.push(Finding::failed("kvm", error.message, error.hint));
                    return ASSUMED_KVM;
                }
            }
        };
        if let Err(refusal) = accel::check_qemu(&facts.qemu_version, &accel) {
            findings.push(Finding::missing("qemu", refusal.to_string(), newer_qemu(self.family)));
        }
        accel
    }

    /// Returns `None` if only a test boot could tell whether KVM works, and there is no image for it.
    fn test_kvm(&self, facts: &HostFacts) -> Result<Option<KvmVerdict>, OpError> {
        if self.image.is_none() {
            return Ok(accel::verdict_without_boot(facts));
        }
        resolve::probe_kvm(self.spec, facts, &resolve::files(self.spec, self.image), &Events::discard()).map(Some)
    }
}

fn existing_cluster(env: &Env, name: &ClusterName) -> Result<Option<ClusterDir>, OpError> {
    Ok(ClusterDir::exists(&env.state_dir, name).then(|| ClusterDir::open(&env.state_dir, name)).transpose()?)
}

fn install_qemu(family: Family) -> String {
    let restart = match distro::init_system() {
        Init::Systemd => "sudo systemctl restart libvirtd",
        Init::None => "restart libvirtd",
    };
    format!("{}; then: {restart}", family.install(&["qemu-system-x86_64", "qemu-img"]))
}

/// Reports the versions of libvirt and QEMU on each host, and the hosts of a fleet whose clock is wrong.
fn versions_and_clocks(facts: &HostFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    let members = facts.members.values().map(|member| &member.libvirt);
    for facts in members.chain(facts.members.is_empty().then_some(facts)) {
        findings.push(Finding::ok("libvirt", format!("{} at {}", facts.libvirt_version, facts.uri)));
        findings.push(Finding::ok("qemu", format!("{} ({})", facts.qemu_version, facts.emulator)));
    }
    for (name, member) in &facts.members {
        let problem = preflight::hosts::clock_problem(&member.system);
        findings.extend(problem.map(|problem| Finding::note("clock", format!("{name}: {problem}"), preflight::hosts::SET_CLOCK)));
    }
    findings
}

/// Says that KVM was not tested. What emulation lacks is only a note, because it matters only if KVM turns out not to work.
fn untested_kvm(facts: &HostFacts, family: Family) -> Vec<Finding> {
    let message = "listed by libvirt, but not tested, because there is no image to boot";
    let mut findings = vec![Finding::note("kvm", message, "ktcw-vm image build, then ktcw-vm doctor again")];
    if let Err(refusal) = accel::check_qemu(&facts.qemu_version, &Accel::Tcg) {
        findings.push(Finding::note("emulation", refusal.to_string(), newer_qemu(family)));
    }
    findings.extend(preflight::no_faketime(facts).map(|refusal| Finding::note("emulation", refusal.message, refusal.hint)));
    findings
}

/// A new cluster gets a free subnet, so only an existing one can conflict with a route.
fn route_conflict(dir: &ClusterDir, host: &dyn Host) -> Option<Finding> {
    let conflict = routes::route(Some(host.uri()), &dir.load_plan().ok()??)?;
    Some(Finding::missing("route", conflict.message, conflict.hint))
}

/// Lists all missing programs, with one command that installs them.
fn programs(family: Family, init: Init, names: &[&str]) -> Option<Finding> {
    if names.is_empty() {
        return None;
    }
    let mut solution = family.install(names);
    if names.contains(&"libvirtd") {
        solution.push_str(match init {
            Init::Systemd => "; then: sudo systemctl enable --now libvirtd",
            Init::None => "; then: ktcw-vm libvirt start",
        });
    }
    Some(Finding::missing("programs", names.join(", "), solution))
}

/// Notes that AppArmor would stop the commands and clients of drills. A cluster works all the same.
fn user_namespaces() -> Option<Finding> {
    let program = sudo::own_program().ok().filter(|program| apparmor::lacks_profile(program))?;
    let message =
        format!("{} has no profile, so the commands and clients of drills cannot use user namespaces", program.display());
    Some(Finding::note("apparmor", message, "ktcw-vm setup"))
}

/// Refuses a host that is not x86_64, like the guests.
fn processor() -> Option<Finding> {
    let message = format!("this host is {}, but guests need x86_64", std::env::consts::ARCH);
    let solution = "run ktcw-vm on an x86_64 host";
    (std::env::consts::ARCH != "x86_64").then(|| Finding::missing("processor", message, solution))
}

/// The acceleration that `up` would choose, and the finding about KVM.
fn judge_kvm(choice: AccelChoice, verdict: &KvmVerdict, listed: bool) -> (Accel, Finding) {
    let toward_kvm = resolve::kvm_hint(verdict, listed);
    match (resolve::choose_accel(choice, verdict, listed), verdict) {
        (Err(refusal), _) => {
            let finding = Finding::missing(refusal.about.as_str(), refusal.message, refusal.hint);
            (ASSUMED_KVM, finding)
        }
        (Ok(accel), KvmVerdict::Boots(cpu)) => (accel, booted(*cpu)),
        (Ok(Accel::Tcg), KvmVerdict::Unusable(why) | KvmVerdict::Unverified(why) | KvmVerdict::Forbidden(why)) => {
            let solution = format!("{toward_kvm}; until then guests use emulation (TCG), with slower clocks");
            (Accel::Tcg, Finding::note("kvm", format!("not usable: {why}"), solution))
        }
        (Ok(accel), KvmVerdict::Unusable(why) | KvmVerdict::Unverified(why) | KvmVerdict::Forbidden(why)) => {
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

/// Reports an interrupted save, deletion or restore of a snapshot, and the command that finishes it.
fn interrupted_snapshot(env: &Env, name: &ClusterName) -> Result<Option<Finding>, OpError> {
    let Some(dir) = existing_cluster(env, name)? else { return Ok(None) };
    if let Some(open) = open_restore(&dir.history()?) {
        let solution = command_to_finish(&open, &load_lab_records(&dir)?, name.as_str());
        return Ok(Some(Finding::note("snapshots", open.to_string(), solution)));
    }
    let records = dir.load_snapshots::<SnapshotRecord>()?.into_iter().filter_map(|(_, record)| record.ok());
    let incomplete: Vec<String> =
        records.filter(|record| record.state != State::Complete).map(|record| record.name.to_string()).collect();
    Ok((!incomplete.is_empty()).then(|| {
        let message = format!("incomplete, and using disk space: {}", incomplete.join(", "));
        Finding::note(
            "snapshots",
            message,
            format!("ktcw-vm up -c {name} deletes them, and so does the next snapshot save or delete"),
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_programs_are_reported_together_with_one_install_command() {
        let finding = programs(Family::Suse, Init::Systemd, &["dnsmasq", "ip"]).expect("two are missing");
        assert_eq!(
            (&*finding.message, finding.solution.as_deref()),
            ("dnsmasq, ip", Some("sudo zypper install dnsmasq iproute2"))
        );
        let [with_systemd, without] =
            [Init::Systemd, Init::None].map(|init| programs(Family::Fedora, init, &["libvirtd"])?.solution);
        insta::assert_snapshot!([with_systemd, without].map(|solution| solution.expect("libvirt is missing")).join("\n"));
        assert_eq!(programs(Family::Other, Init::None, &[]).map(|finding| finding.message), None);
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
        let forbidden = KvmVerdict::Forbidden(why.to_owned());
        let (accel, finding) = judge_kvm(AccelChoice::Auto, &forbidden, true);
        assert_eq!((accel, finding.ok, finding.optional), (Accel::Tcg, false, true));
        assert!(finding.message.contains(why), "{finding:?}");
        let (_, unverified) = judge_kvm(AccelChoice::Kvm, &forbidden, true);
        assert!(!unverified.ok, "{unverified:?}");
        let unlisted = KvmVerdict::Unusable("libvirt reports no KVM support for x86_64".to_owned());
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
