//! `ktcw-vm setup`: installs what is missing, starts libvirt, and gives the user access. On distributions without apt, it names the
//! packages instead.
//!
//! Everything that can fail without root is checked first, and all work for root is done in one go. So sudo asks at most once.

mod apt;
mod purpose;

pub use purpose::Purpose;

use crate::access::{self, Lack};
use crate::distro::{self, Family, Init};
use crate::error::Unmet;
use crate::program::{self, run_as_root, system_file};
use crate::requirements::Requirement;
use crate::{apparmor, go, mirror, qemu, root, sudo};
use nix::sys::stat::{Mode, umask};
use purpose::Situation;
use std::path::Path;

/// One run of the setup. It changes nothing on a computer that is ready.
pub struct Setup<'a> {
    /// What the computer must be ready for.
    pub purposes: &'a [Purpose],
    /// The path of ktcw-vm, for its AppArmor profile. It need not exist yet.
    pub program: &'a Path,
    /// Gets a line for each change.
    pub say: &'a dyn Fn(&str),
}

/// A change that needs root, after the packages are installed.
enum Change {
    StartLibvirt,
    GrantLibvirt(Lack),
    GrantKvm(Lack),
    InstallProfile,
}

impl Change {
    /// Whether no cluster works without it. A user who may not use sudo does without the others.
    fn is_essential(&self) -> bool {
        matches!(self, Change::StartLibvirt | Change::GrantLibvirt(_))
    }
}

impl Setup<'_> {
    /// Makes the computer ready, through sudo if there is work for root. Returns the exit code. Call it before any thread starts.
    ///
    /// # Errors
    /// The user must install or choose something, or a change has failed. Earlier changes stay, and another run continues.
    pub fn run(&self) -> Result<u8, Unmet> {
        let family = distro::current();
        let situation = Situation {
            can_install: family == Family::Debian && program::installed("apt-get"),
            has_kvm: system_file("/dev/kvm").exists(),
            is_root: nix::unistd::geteuid().is_root(),
        };
        let groups = purpose::groups(self.purposes, situation);
        let missing = family.missing(&groups);
        let has_old_qemu = groups.contains(&"emulation") && is_unwanted(qemu::installed_version());
        let needs_packages = !missing.is_empty() || has_old_qemu;
        if needs_packages && !situation.can_install {
            return Err(to_install_by_hand(family, &missing, has_old_qemu));
        }
        if self.wants(Purpose::Image) || self.wants(Purpose::Test) {
            go::check()?;
        }
        // Debian has a mirror, but apt may know that only after the update that comes with the packages.
        if !(needs_packages && distro::os_value("ID") == "debian") {
            self.check_mirror()?;
        }

        if !root::is_available() {
            return if needs_packages { sudo::repeat_command("install packages") } else { self.make_changes_through_sudo() };
        }
        // Everyone must be able to read the system's files.
        umask(Mode::S_IWGRP | Mode::S_IWOTH);
        if needs_packages {
            self.install(&groups, has_old_qemu)?;
            self.check_mirror()?;
        }
        self.make_changes().map(|()| 0)
    }

    fn make_changes_through_sudo(&self) -> Result<u8, Unmet> {
        let changes = self.changes();
        let Some(first) = changes.first() else { return Ok(0) };
        sudo::repeat_command(&self.describe(first)).or_else(|unmet| self.go_on_without(first, unmet).map(|()| 0))
    }

    fn go_on_without(&self, change: &Change, unmet: Unmet) -> Result<(), Unmet> {
        if change.is_essential() {
            return Err(unmet);
        }
        (self.say)(&format!("warning: {unmet}. A cluster works without that; `ktcw-vm doctor` shows what it lacks"));
        Ok(())
    }

    fn wants(&self, purpose: Purpose) -> bool {
        self.purposes.contains(&purpose)
    }

    fn check_mirror(&self) -> Result<(), Unmet> {
        if (self.wants(Purpose::Image) || self.wants(Purpose::Examples)) && mirror::default_url().is_none() {
            return Err(Unmet::new(
                "the images are built from Debian packages, but apt has no Debian mirror configured",
                "choose one from www.debian.org/mirror/list, and set KTCW_MIRROR to it; with make: MIRROR=http://ARCHIVE/debian",
            ));
        }
        Ok(())
    }

    fn install(&self, groups: &[&str], has_old_qemu: bool) -> Result<(), Unmet> {
        if apt::update().is_err() {
            (self.say)("apt-get update has failed; using the existing lists of packages");
        }
        let would_get_old_qemu = || {
            let lacks_qemu = packages(&Family::Debian.missing(groups)).iter().any(|name| apt::QEMU_PACKAGES.contains(name));
            lacks_qemu && is_unwanted(apt::candidate(apt::QEMU_PACKAGES[0], &[]))
        };
        if (has_old_qemu || would_get_old_qemu()) && !apt::install_newer_qemu(self.say)? {
            (self.say)(&format!("apt has no QEMU {} or newer, so ktcw-vm can run VMs only with KVM", qemu::FIRST_SAFE));
        }
        let missing = || -> Vec<Requirement> { Family::Debian.missing(groups).into_iter().filter(is_obtainable).collect() };
        let wanted = packages(&missing());
        if !wanted.is_empty() {
            (self.say)(&format!("installing (about a minute): {}", wanted.join(" ")));
            apt::install(&wanted)?;
        }
        // A package may not contain the expected file.
        match &missing()[..] {
            [] => Ok(()),
            still_missing => Err(to_install_by_hand(Family::Debian, still_missing, false)),
        }
    }

    /// The changes that are still needed, the essential ones first.
    fn changes(&self) -> Vec<Change> {
        if !self.wants(Purpose::Access) {
            return Vec::new();
        }
        // Without systemd, `up` starts a private libvirt.
        let is_stopped = distro::init_system() == Init::Systemd && access::sockets().is_empty();
        let mut changes = Vec::from_iter(is_stopped.then_some(Change::StartLibvirt));
        changes.extend(access::to_libvirt().map(Change::GrantLibvirt));
        changes.extend(access::to_kvm().map(Change::GrantKvm));
        changes.extend(apparmor::lacks_profile(self.program).then_some(Change::InstallProfile));
        changes
    }

    fn make_changes(&self) -> Result<(), Unmet> {
        // Only a libvirt that runs shows who may use it.
        if let Some(start @ Change::StartLibvirt) = self.changes().first() {
            self.make(start)?;
        }
        self.changes().iter().filter(|change| !matches!(change, Change::StartLibvirt)).try_for_each(|change| self.make(change))
    }

    fn make(&self, change: &Change) -> Result<(), Unmet> {
        let what = self.describe(change);
        (self.say)(&format!("using root to {what}"));
        let (result, hint) = match change {
            Change::StartLibvirt => {
                let started = run_as_root(program::command("systemctl").arg("start").args(access::socket_units()));
                (started, "see `journalctl --unit libvirtd --unit virtqemud`")
            }
            Change::GrantLibvirt(lack) | Change::GrantKvm(lack) => {
                (lack.grant(), "let an administrator add you to that group, and log in again")
            }
            Change::InstallProfile => (apparmor::install(self.program), "install the package apparmor, and repeat the command"),
        };
        result.or_else(|why| self.go_on_without(change, Unmet::new(format!("could not {what}: {why}"), hint)))
    }

    fn describe(&self, change: &Change) -> String {
        match change {
            Change::StartLibvirt => "start libvirt".to_owned(),
            Change::GrantLibvirt(lack) | Change::GrantKvm(lack) => lack.remedy(),
            Change::InstallProfile => {
                format!("install an AppArmor profile that lets {} use user namespaces", self.program.display())
            }
        }
    }
}

/// Whether a QEMU is too old for emulation. `KTCW_KEEP_QEMU=1` accepts it, for a host with KVM.
fn is_unwanted(version: Option<String>) -> bool {
    std::env::var_os("KTCW_KEEP_QEMU").is_none_or(|keep| keep != "1")
        && version.is_some_and(|version| qemu::crashes_without_kvm(&version))
}

/// Ubuntu has Chromium only as a snap, which cannot read the files of the tests. They then leave the browser out, except in CI.
fn is_obtainable(requirement: &Requirement) -> bool {
    requirement.name != "chromium" || std::env::var_os("CI").is_some() || apt::candidate("chromium", &[]).is_some()
}

fn packages(missing: &[Requirement]) -> Vec<&'static str> {
    Family::Debian.packages(&missing.iter().map(|requirement| requirement.name).collect::<Vec<_>>())
}

/// Tells the user what to install, where we cannot.
fn to_install_by_hand(family: Family, missing: &[Requirement], has_old_qemu: bool) -> Unmet {
    let mut names: Vec<&str> = missing.iter().map(|requirement| requirement.name).collect();
    let is_unpackaged = |name: &str| names.contains(&name) && family.package(name).is_none();
    let needs_headers = family == Family::Rhel && family.packages(&names).iter().any(|package| package.ends_with("-devel"));
    let advice = [
        (!names.is_empty(), family.install(&names)),
        (needs_headers, "the -devel packages are in the repository CRB (CodeReady Builder)".to_owned()),
        (is_unpackaged("mmdebstrap"), "to do without the tools for the VM image, import one: see docs/installing.md".to_owned()),
        (is_unpackaged("chromium"), "to skip the tests that need a browser: make e2e KTCW_NO_BROWSER=1".to_owned()),
        (has_old_qemu, format!("install QEMU {} or newer, because older versions crash VMs without KVM", qemu::FIRST_SAFE)),
    ];
    let hint: Vec<String> = advice.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
    names.extend(has_old_qemu.then_some("a newer QEMU"));
    Unmet::new(format!("this computer lacks: {}", names.join(", ")), hint.join("; "))
}
