//! What another host needs beyond capacity: programs, recent versions and a correct clock.

use super::refusal::{Refusal, Subject};
use ktcw_adapters::hosts::SystemFacts;
use ktcw_adapters::libvirt::fleet::version_numbers;
use ktcw_adapters::libvirt::{HostFacts, MemberFacts};
use ktcw_host::distro::{self, Family};
use ktcw_model::host::ObservedHost;
use ktcw_model::plan::Plan;

/// The domain XML uses `<tb-cache>` (libvirt 8.0) and free page reporting (QEMU 5.1).
const MIN_LIBVIRT: &str = "8.0";
const MIN_QEMU: &str = "5.1";
/// VMs start with their host's time, and `verify` accepts a second.
const CLOCK_TOLERANCE_MS: u64 = 1000;
/// The hint that goes with a [`clock_problem`].
pub const SET_CLOCK: &str = "switch on time synchronization on both: sudo timedatectl set-ntp true";

/// Runs a check for each reachable host of a fleet, with that host's part of the plan. The messages get the host's name.
pub(crate) fn on_each<R: IntoIterator<Item = Refusal>>(
    plan: &Plan,
    facts: &HostFacts,
    seen: &ObservedHost,
    check: impl Fn(&Plan, &MemberFacts, &ObservedHost) -> R,
) -> Vec<Refusal> {
    let nothing = ObservedHost::default();
    let mut refusals = Vec::new();
    for (name, member) in &facts.members {
        for refusal in check(&plan.on_host(name), member, seen.members.get(name).unwrap_or(&nothing)) {
            refusals.push(Refusal { message: format!("{name}: {}", refusal.message), ..refusal });
        }
    }
    refusals
}

/// All reasons against a host of a fleet, apart from its capacity.
pub(crate) fn refusals(plan: &Plan, member: &MemberFacts) -> Vec<Refusal> {
    let encrypt = plan.network.overlay.as_ref().is_some_and(|overlay| overlay.encrypt);
    system_refusals(&member.system, encrypt).into_iter().chain(version_refusal(&member.libvirt)).collect()
}

/// Refuses a host that is not x86-64 or lacks programs. WireGuard's `wg` is needed only with `encrypt`.
pub fn system_refusals(system: &SystemFacts, encrypt: bool) -> Vec<Refusal> {
    let processor = (system.architecture != "x86_64").then(|| Refusal {
        about: Subject::Processor,
        message: format!("the host is {}, but guests need x86_64", system.architecture),
        hint: "use another host".to_owned(),
    });
    let missing: Vec<&str> = system.missing.iter().map(String::as_str).filter(|program| encrypt || *program != "wg").collect();
    processor.into_iter().chain(programs(&missing, Family::of(&system.os_release), "the host")).collect()
}

/// A refusal if this computer lacks one of the programs with which it joins a cluster's network.
pub fn own_programs(encrypt: bool) -> Option<Refusal> {
    let needed = ["ssh", "ip", "bridge", "nft", "ping"].into_iter().chain(encrypt.then_some("wg"));
    programs(
        &needed.filter(|program| !ktcw_host::program::installed(program)).collect::<Vec<_>>(),
        distro::current(),
        "this computer",
    )
}

fn programs(missing: &[&str], family: Family, place: &str) -> Option<Refusal> {
    (!missing.is_empty()).then(|| Refusal {
        about: Subject::Programs,
        message: format!("{place} lacks {}", missing.join(", ")),
        hint: format!("on {place}: {}", family.install(missing)),
    })
}

/// Refuses a libvirt or QEMU that is too old for the VMs' definitions. Returns `None` if both are recent enough.
pub fn version_refusal(facts: &HostFacts) -> Option<Refusal> {
    let libvirt = &facts.libvirt_version;
    let qemu = &facts.qemu_version;
    let is_too_old = version_numbers(libvirt) < version_numbers(MIN_LIBVIRT) || version_numbers(qemu) < version_numbers(MIN_QEMU);
    is_too_old.then(|| Refusal {
        about: Subject::Libvirt,
        message: format!("the host has libvirt {libvirt} and QEMU {qemu}, but needs at least {MIN_LIBVIRT} and {MIN_QEMU}"),
        hint: "upgrade the host, for example to Debian 12 or Ubuntu 22.04, or use other hosts".to_owned(),
    })
}

/// A message if the host's clock differs from this computer's by more than a second.
pub fn clock_problem(system: &SystemFacts) -> Option<String> {
    let off_ms = system.clock_ahead_ms.unsigned_abs();
    let direction = if system.clock_ahead_ms > 0 { "ahead of" } else { "behind" };
    (off_ms > CLOCK_TOLERANCE_MS).then(|| format!("the clock is {} s {direction} this computer's", off_ms / 1000))
}

/// What the user should know about the hosts of a fleet, although the cluster works.
pub(crate) fn notes(facts: &HostFacts) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, member) in &facts.members {
        if let Some(problem) = clock_problem(&member.system) {
            notes.push(format!("{name}: {problem}; {SET_CLOCK}"));
        }
    }
    let versions: Vec<String> = facts.members.values().map(|member| describe_versions(&member.libvirt)).collect();
    if versions.windows(2).any(|pair| pair[0] != pair[1]) {
        let by_host: Vec<String> =
            facts.members.keys().zip(versions).map(|(name, versions)| format!("{name}: {versions}")).collect();
        let by_host = by_host.join("; ");
        notes.push(format!("the hosts have different versions ({by_host}); this works, because no VM changes its host"));
    }
    notes
}

fn describe_versions(facts: &HostFacts) -> String {
    format!("libvirt {}, QEMU {}", facts.libvirt_version, facts.qemu_version)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::preflight::judge;
    use crate::preflight::memory::Measured;
    use ktcw_adapters::libvirt::{Host as _, fake};
    use ktcw_model::plan::plan;
    use ktcw_model::plan::samples::{host, kvm, resolved, spread};

    /// The refusals and notes for a 3 + 3 cluster, after a change to host b.
    fn judged(change: impl Fn(&mut MemberFacts)) -> (Vec<Refusal>, Vec<String>) {
        let (fleet, _) = fake::fleet(&["a", "b", "c"]);
        let mut facts = fleet.facts().expect("facts");
        let seen = fleet.observe().expect("observed");
        for member in facts.members.values_mut() {
            member.system =
                SystemFacts { architecture: "x86_64".to_owned(), os_release: "ID=debian".to_owned(), ..SystemFacts::default() };
        }
        change(facts.members.get_mut(&host("b")).expect("a member"));
        let plan = plan(&spread(3, 3, &["a", "b", "c"]), &resolved(kvm()));
        (judge(&plan, &facts, &seen, None, &Measured::default(), 1200, None), notes(&facts))
    }

    #[test]
    fn each_host_is_judged_by_its_own_part_of_the_cluster() {
        assert_eq!(judged(|b| b.libvirt.free_memory_mib = 3000), (vec![], vec![]));
        let (refusals, _) = judged(|b| {
            (b.libvirt.free_memory_mib, b.system.free_disk_mib) = (2000, Some(3000));
            (b.libvirt.libvirt_version, b.system.missing) = ("7.0.0".to_owned(), vec!["nft".to_owned(), "wg".to_owned()]);
        });
        let subjects: Vec<Subject> = refusals.iter().map(|refusal| refusal.about).collect();
        assert_eq!(subjects, [Subject::Programs, Subject::Libvirt, Subject::Memory, Subject::Disk]);
        insta::assert_snapshot!(refusals.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"));
    }

    #[test]
    fn other_versions_and_a_wrong_clock_are_only_notes() {
        let (refusals, notes) = judged(|b| (b.libvirt.qemu_version, b.system.clock_ahead_ms) = ("7.2.0".to_owned(), -4200));
        assert_eq!((refusals, notes.len()), (vec![], 2));
        insta::assert_snapshot!(notes.join("\n"));
    }
}
