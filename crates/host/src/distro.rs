//! Suggests install commands: detects the host's Linux distribution, and knows its package names for the tools that we need.

use crate::requirements::{self, Requirement};
use std::fmt::Write as _;
use std::fs::read_to_string;

/// Distributions with the same package manager and package names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// Debian, Ubuntu and their derivatives.
    Debian,
    /// Fedora and its derivatives, except those of [`Family::Rhel`].
    Fedora,
    /// Red Hat Enterprise Linux and its rebuilds. They use Fedora's package names, but lack some packages.
    Rhel,
    /// Arch Linux and its derivatives.
    Arch,
    /// openSUSE and SUSE Linux Enterprise.
    Suse,
    /// An unknown distribution. Hints name the programs instead of packages.
    Other,
}

/// The host's distribution.
pub fn current() -> Family {
    Family::of(&os_release())
}

/// The value of a key in the host's os-release file, such as `ID`.
pub(crate) fn os_value(key: &str) -> String {
    os_release_value(&os_release(), key)
}

/// For tests, `KTCW_OS_RELEASE` names another file.
fn os_release() -> String {
    let text = match std::env::var_os("KTCW_OS_RELEASE") {
        Some(path) => read_to_string(path),
        None => read_to_string("/etc/os-release").or_else(|_| read_to_string("/usr/lib/os-release")),
    };
    text.unwrap_or_default()
}

/// The host's service manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Init {
    /// systemd is running, so `systemctl` can start services.
    Systemd,
    /// There is none, as in most containers. `up` then starts libvirt itself.
    None,
}

/// The host's service manager. Checks the directory that systemd creates when it runs. For tests, `KTCW_SYSTEMD_DIR` names
/// another one.
pub fn init_system() -> Init {
    let configured = std::env::var_os("KTCW_SYSTEMD_DIR").map(std::path::PathBuf::from);
    let running = configured.unwrap_or_else(|| "/run/systemd/system".into()).is_dir();
    if running { Init::Systemd } else { Init::None }
}

impl Family {
    /// Parses an os-release file. Uses `ID`, or the first known distribution in `ID_LIKE`.
    pub fn of(os_release: &str) -> Family {
        let ids = format!("{} {}", os_release_value(os_release, "ID"), os_release_value(os_release, "ID_LIKE"));
        ids.split_whitespace().find_map(Family::from_id).unwrap_or(Family::Other)
    }

    fn from_id(id: &str) -> Option<Family> {
        Some(match id {
            "debian" | "ubuntu" => Family::Debian,
            "fedora" => Family::Fedora,
            "rhel" | "centos" | "rocky" | "almalinux" | "ol" | "amzn" => Family::Rhel,
            "arch" | "archlinux" => Family::Arch,
            "suse" | "sles" => Family::Suse,
            other if other.starts_with("opensuse") => Family::Suse,
            _ => return None,
        })
    }

    /// What this host, which is of this family, lacks of these groups. Go is left out, because its version matters.
    pub fn missing(self, groups: &[&str]) -> Vec<Requirement> {
        let can_check =
            |requirement: &Requirement| requirement.name != "go" && !(self == Family::Other && requirement.is_library());
        let wanted = requirements::all().filter(|requirement| groups.iter().any(|group| requirement.is_in(group)));
        wanted.filter(|requirement| can_check(requirement) && !requirement.is_met()).collect()
    }

    /// The package that contains the program, if known.
    pub fn package(self, program: &str) -> Option<&'static str> {
        let requirement = requirements::all().find(|requirement| requirement.name == program)?;
        requirement.packages.get(self.column()?).copied().filter(|name| *name != "-")
    }

    /// The known packages of these programs, sorted, and each once.
    pub(crate) fn packages(self, programs: &[&str]) -> Vec<&'static str> {
        let mut packages: Vec<&str> = programs.iter().filter_map(|program| self.package(program)).collect();
        packages.sort_unstable();
        packages.dedup();
        packages
    }

    /// A hint that installs these programs, and names those without a known package.
    pub fn install(self, programs: &[&str]) -> String {
        let Some(command) = self.command() else {
            return format!("install with your package manager: {}", programs.join(", "));
        };
        let packages = self.packages(programs);
        let mut text = String::new();
        if !packages.is_empty() {
            let _ = write!(text, "{command} {}", packages.join(" "));
        }
        let unpackaged: Vec<&str> = programs.iter().copied().filter(|program| self.package(program).is_none()).collect();
        if !unpackaged.is_empty() {
            let separator = if text.is_empty() { "" } else { "; " };
            let _ = write!(text, "{separator}this distribution has no known package for {}", unpackaged.join(", "));
        }
        text
    }

    /// The position of this family among the package names in `setup/requirements.txt`.
    fn column(self) -> Option<usize> {
        match self {
            Family::Debian => Some(0),
            Family::Fedora => Some(1),
            Family::Rhel => Some(2),
            Family::Arch => Some(3),
            Family::Suse => Some(4),
            Family::Other => None,
        }
    }

    fn command(self) -> Option<&'static str> {
        match self {
            Family::Debian => Some("sudo apt-get install"),
            Family::Fedora | Family::Rhel => Some("sudo dnf install"),
            Family::Arch => Some("sudo pacman -S"),
            Family::Suse => Some("sudo zypper install"),
            Family::Other => None,
        }
    }
}

/// The value of a key in an os-release file, without quotes and in lower case. It is empty if the key is missing.
fn os_release_value(os_release: &str, key: &str) -> String {
    let value = os_release.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix('='));
    value.unwrap_or_default().trim_matches(['"', '\'']).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Family; 6] = [Family::Debian, Family::Fedora, Family::Rhel, Family::Arch, Family::Suse, Family::Other];

    #[test]
    fn a_distribution_is_recognized_by_id_or_id_like() {
        for (text, family) in [
            ("PRETTY_NAME=\"Debian GNU/Linux 12 (bookworm)\"\nID=debian\nVERSION_ID=\"12\"\n", Family::Debian),
            ("ID=ubuntu\nID_LIKE=debian\n", Family::Debian),
            ("ID=linuxmint\nID_LIKE=\"ubuntu debian\"\n", Family::Debian),
            ("ID=fedora\nVERSION_ID=42\n", Family::Fedora),
            ("ID=nobara\nID_LIKE=\"fedora\"\n", Family::Fedora),
            ("ID=\"rhel\"\nID_LIKE=\"fedora\"\n", Family::Rhel),
            ("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n", Family::Rhel),
            ("ID='almalinux'\nID_LIKE='rhel centos fedora'\n", Family::Rhel),
            ("ID=\"eurolinux\"\nID_LIKE=\"rhel fedora centos\"\n", Family::Rhel),
            ("ID=arch\n", Family::Arch),
            ("ID_LIKE=arch\nID=manjaro\n", Family::Arch),
            ("ID=\"opensuse-tumbleweed\"\nID_LIKE=\"opensuse suse\"\n", Family::Suse),
            ("ID=\"sles\"\nID_LIKE=\"suse\"\n", Family::Suse),
            ("ID=nixos\n", Family::Other),
            ("BUG_REPORT=ID=debian\nVERSION_ID=debian\n", Family::Other),
            ("", Family::Other),
        ] {
            assert_eq!(Family::of(text), family, "{text}");
        }
    }

    #[test]
    fn each_family_has_an_install_command_with_its_own_package_names() {
        let programs = ["libvirtd", "qemu-system-x86_64", "qemu-img", "ip", "unshare", "setpriv"];
        let [commands @ .., other] = ALL.map(|family| family.install(&programs));
        let expected = [
            "sudo apt-get install iproute2 libvirt-daemon-system qemu-system-x86 qemu-utils util-linux",
            "sudo dnf install iproute libvirt-daemon-kvm qemu-img qemu-kvm util-linux",
            "sudo dnf install iproute libvirt-daemon-kvm qemu-img qemu-kvm util-linux",
            "sudo pacman -S iproute2 libvirt qemu-img qemu-system-x86 util-linux",
            "sudo zypper install iproute2 libvirt-daemon-qemu qemu-img qemu-x86 util-linux",
        ];
        assert_eq!(commands, expected);
        insta::assert_snapshot!(other);
    }

    #[test]
    fn programs_without_a_known_package_are_named() {
        let messages = [Family::Arch.install(&["mmdebstrap", "go"]), Family::Suse.install(&["mmdebstrap"])];
        insta::assert_snapshot!(messages.join("\n"));
    }

    #[test]
    fn all_packages_are_known_for_debian_and_vm_packages_for_every_family() {
        for program in requirements::all().map(|requirement| requirement.name) {
            assert!(Family::Debian.package(program).is_some(), "{program}");
            assert_eq!(Family::Other.package(program), None);
        }
        for family in ALL.into_iter().filter(|family| *family != Family::Other) {
            for program in ["build", "run"].into_iter().flat_map(requirements::of).map(|requirement| requirement.name) {
                assert!(family.package(program).is_some(), "{family:?} {program}");
            }
        }
    }
}
