//! Installs packages on Debian and Ubuntu.

use crate::error::Unmet;
use crate::program::{self, answer, run_as_root, system_file};
use crate::{distro, mirror, qemu, root};

pub(super) const QEMU_PACKAGES: [&str; 2] = ["qemu-system-x86", "qemu-utils"];
const BACKPORTS_FILE: &str = "/etc/apt/sources.list.d/ktcw-backports.sources";

fn apt_get(arguments: &[&str]) -> Result<(), String> {
    let mut command = program::command("apt-get");
    command.args(["-q", "-y", "-o", "DPkg::Lock::Timeout=300", "-o", "Dpkg::Options::=--force-confold"]).args(arguments);
    run_as_root(command.env("DEBIAN_FRONTEND", "noninteractive"))
}

/// Downloads the lists of packages.
pub(super) fn update() -> Result<(), String> {
    apt_get(&["update"])
}

/// Installs packages. `words` may begin with options.
pub(super) fn install(words: &[&str]) -> Result<(), Unmet> {
    let arguments = [&["install", "--no-install-recommends"], words].concat();
    apt_get(&arguments).map_err(|why| Unmet::new(why, format!("to install them yourself: sudo apt-get {}", arguments.join(" "))))
}

/// The version that apt would install, without its epoch. Returns `None` if it has no such package.
pub(super) fn candidate(package: &str, options: &[&str]) -> Option<String> {
    let policy = answer(program::command("apt-cache").arg("policy").args(options).arg(package).env("LC_ALL", "C"))?;
    let version =
        policy.lines().find_map(|line| line.trim().strip_prefix("Candidate: ")).filter(|version| *version != "(none)")?;
    Some(version.split_once(':').map_or(version, |(_, rest)| rest).to_owned())
}

/// Installs a QEMU that is safe without KVM from the backports of the configured mirror. Returns whether they have one.
pub(super) fn install_newer_qemu(say: &dyn Fn(&str)) -> Result<bool, Unmet> {
    let release = format!("{}-backports", distro::os_value("VERSION_CODENAME"));
    let adds_source = !mirror::has_release(&release);
    if adds_source {
        let Some(url) = mirror::of_apt() else { return Ok(false) };
        say(&format!("adding {BACKPORTS_FILE}, because QEMU before {} crashes VMs without KVM", qemu::FIRST_SAFE));
        add_backports(&url, &release)?;
    }
    if candidate(QEMU_PACKAGES[0], &["-t", &release]).is_none_or(|version| qemu::crashes_without_kvm(&version)) {
        if adds_source {
            let _ = run_as_root(program::command("rm").arg(system_file(BACKPORTS_FILE))).and_then(|()| update());
        }
        return Ok(false);
    }
    say(&format!("installing QEMU from {release}"));
    install(&[&["-t", &release][..], &QEMU_PACKAGES].concat())?;
    // libvirt caches the capabilities of the old QEMU. It may not be installed yet.
    let _ = run_as_root(
        program::command("find").arg(system_file("/var/cache/libvirt/qemu/capabilities")).args(["-name", "*.xml", "-delete"]),
    );
    let _ = run_as_root(program::command("systemctl").args(["try-restart", "libvirtd.service", "virtqemud.service"]));
    Ok(true)
}

fn add_backports(url: &str, release: &str) -> Result<(), Unmet> {
    let keyring = "/usr/share/keyrings/debian-archive-keyring.gpg";
    let source = format!("Types: deb\nURIs: {url}\nSuites: {release}\nComponents: main\nSigned-By: {keyring}\n");
    let _root = root::borrow();
    std::fs::write(system_file(BACKPORTS_FILE), source)
        .map_err(|error| Unmet::new(format!("could not write {BACKPORTS_FILE}: {error}"), "install a newer QEMU yourself"))?;
    // The candidate shows whether this has worked.
    let _ = update();
    Ok(())
}
