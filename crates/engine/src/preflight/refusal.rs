//! What all checks of the host have in common.

use ktcw_model::host::Owner;
use serde::Serialize;
use std::fmt;

/// A reason why the cluster cannot run on this host, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub about: Subject,
    pub message: String,
    pub hint: String,
}

/// The part of the host that a refusal is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Libvirt,
    Memory,
    Disk,
    Name,
    Subnet,
    Route,
    Image,
    Qemu,
    Kvm,
    Programs,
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
pub(super) fn owned(owner: Option<&Owner>, theirs: Option<&Owner>) -> bool {
    owner.is_some_and(|owner| theirs.is_some_and(|theirs| owner.owns(theirs)))
}

#[derive(Debug, Serialize)]
pub struct Finding {
    pub what: &'static str,
    pub ok: bool,
    /// Not needed for `up`.
    pub optional: bool,
    pub message: String,
    /// What to do if it is not ok.
    pub solution: Option<String>,
}

impl Finding {
    pub fn ok(what: &'static str, message: impl Into<String>) -> Finding {
        Finding { what, ok: true, optional: false, message: message.into(), solution: None }
    }
    pub fn missing(what: &'static str, message: impl Into<String>, solution: impl Into<String>) -> Finding {
        Finding { what, ok: false, optional: false, message: message.into(), solution: Some(solution.into()) }
    }
    pub fn note(what: &'static str, message: impl Into<String>, solution: impl Into<String>) -> Finding {
        Finding { optional: true, ..Finding::missing(what, message, solution) }
    }
}
