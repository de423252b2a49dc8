//! What all checks of the host have in common.

use ktcw_model::host::Owner;
use serde::Serialize;
use std::fmt;

/// A reason why the cluster cannot run on this host, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// The part of the host, which is printed as a label before the message.
    pub about: Subject,
    /// What is wrong. For a cluster on other hosts, it starts with the host's name.
    pub message: String,
    /// How the user can solve or avoid the problem.
    pub hint: String,
}

/// The part of the host that a refusal is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// libvirt is remote or a user session, or another host's libvirt or QEMU is too old.
    Libvirt,
    /// The VMs that must start need more memory than is free.
    Memory,
    /// The storage pool has too little free space.
    Disk,
    /// A VM, network or pool of another owner has a planned name or UUID.
    Name,
    /// The VMs' address range is in use, or no free one was found.
    Subnet,
    /// A route of this computer sends packets for the VMs elsewhere.
    Route,
    /// The cached VM image is damaged or unreadable.
    Image,
    /// QEMU is too old to emulate the guests without KVM.
    Qemu,
    /// `--accel kvm` was given, but guests do not boot under KVM.
    Kvm,
    /// A required program or library is not installed.
    Programs,
    /// The host is not x86-64.
    Processor,
}

impl Subject {
    /// The label in errors and in the findings of `doctor`.
    pub fn as_str(self) -> &'static str {
        match self {
            Subject::Libvirt => "libvirt",
            Subject::Memory => "memory",
            Subject::Disk => "disk",
            Subject::Name => "name",
            Subject::Subnet => "subnet",
            Subject::Route => "route",
            Subject::Image => "image",
            Subject::Qemu => "qemu",
            Subject::Kvm => "kvm",
            Subject::Programs => "programs",
            Subject::Processor => "processor",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n  {}", self.about.as_str(), self.message, self.hint)
    }
}

/// Whether an object in libvirt with the mark `theirs` belongs to the cluster. A cluster that does not exist yet has no `owner`.
pub(crate) fn owned(owner: Option<&Owner>, theirs: Option<&Owner>) -> bool {
    owner.is_some_and(|owner| theirs.is_some_and(|theirs| owner.owns(theirs)))
}

/// The result of one check of a host, as `doctor` shows it. Unlike a [`Refusal`], it may report a success.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// A short label for what was checked, for example `libvirt`.
    pub what: &'static str,
    /// Whether the check passed. If not, `optional` says whether that matters for `up`.
    pub ok: bool,
    /// `up` works even if the check fails.
    pub optional: bool,
    /// What the check found, whether it passed or not.
    pub message: String,
    /// What to do if it is not ok, if that is known.
    pub solution: Option<String>,
}

impl Finding {
    /// A requirement that is met.
    pub fn ok(what: &'static str, message: impl Into<String>) -> Finding {
        Finding { what, ok: true, optional: false, message: message.into(), solution: None }
    }
    /// A requirement of `up` that is not met.
    pub fn missing(what: &'static str, message: impl Into<String>, solution: impl Into<String>) -> Finding {
        Finding::failed(what, message, Some(solution.into()))
    }
    /// A check that ended in an error. Not every error has a hint.
    pub fn failed(what: &'static str, message: impl Into<String>, hint: Option<String>) -> Finding {
        Finding { what, ok: false, optional: false, message: message.into(), solution: hint }
    }
    /// A shortcoming that does not prevent `up`.
    pub fn note(what: &'static str, message: impl Into<String>, solution: impl Into<String>) -> Finding {
        Finding { optional: true, ..Finding::missing(what, message, solution) }
    }
}
