//! What a computer can be set up for, and which groups of `setup/requirements.txt` that takes.

use crate::error::Unmet;
use std::str::FromStr;

/// What a computer is set up for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The programs that run VMs.
    Run,
    /// The user's access to libvirt, KVM and user namespaces.
    Access,
    /// The build of the VM image.
    Image,
    /// The compilation of ktcw-vm.
    Build,
    /// The container images of the examples.
    Examples,
    /// The tests without VMs.
    Test,
    /// The tests with VMs.
    E2e,
    /// The tests of the HTML report.
    Browser,
    /// The tests that run only in CI.
    Ci,
    /// The container of the tests for an ordinary user.
    Desktop,
    /// The files of a release.
    Dist,
}

impl Purpose {
    /// Each purpose with its name, which is also that of its group of requirements.
    const NAMES: [(Purpose, &str); 11] = [
        (Purpose::Run, "run"),
        (Purpose::Access, "access"),
        (Purpose::Image, "image"),
        (Purpose::Build, "build"),
        (Purpose::Examples, "examples"),
        (Purpose::Test, "test"),
        (Purpose::E2e, "e2e"),
        (Purpose::Browser, "browser"),
        (Purpose::Ci, "ci"),
        (Purpose::Desktop, "desktop"),
        (Purpose::Dist, "dist"),
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        Purpose::NAMES.iter().find(|(purpose, _)| *purpose == self).map_or("", |(_, name)| name)
    }
}

impl FromStr for Purpose {
    type Err = Unmet;

    fn from_str(word: &str) -> Result<Purpose, Unmet> {
        let found = Purpose::NAMES.iter().find(|(_, name)| *name == word).map(|(purpose, _)| *purpose);
        found.ok_or_else(|| Unmet::new(format!("{word:?} is not a purpose; use run, access or image"), "ktcw-vm setup --help"))
    }
}

/// What decides which requirements apply.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    /// Where we install, we install all that VMs may need. Elsewhere we demand only what the host cannot do without, as `doctor` does.
    pub can_install: bool,
    pub has_kvm: bool,
    pub is_root: bool,
}

/// The groups of requirements for these purposes.
pub(super) fn groups(purposes: &[Purpose], Situation { can_install, has_kvm, is_root }: Situation) -> Vec<&'static str> {
    let wants = |purpose| purposes.contains(&purpose);
    let runs_vms = wants(Purpose::Run);
    // The tests build container images with the tools for the VM image, and a release needs all add-ons.
    let builds_image = wants(Purpose::Image) || (runs_vms && can_install && (wants(Purpose::Test) || wants(Purpose::Dist)));
    let implied = [
        ("emulation", runs_vms && (can_install || !has_kvm)),
        ("extra", runs_vms && can_install),
        ("image", builds_image),
        ("rootless", builds_image && (can_install || !is_root)),
    ];
    let named = Purpose::NAMES.map(|(purpose, name)| (name, wants(purpose)));
    named.into_iter().chain(implied).filter_map(|(group, applies)| applies.then_some(group)).collect()
}
