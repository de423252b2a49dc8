//! The circumstances that explain a failure, so that its check is `unknown` instead.

use std::fmt::{self, Display};

/// This phrase ends the message of every check that is `unknown` because of a slow host.
pub(crate) const TOO_SLOW: &str = "this host is too slow to judge the cluster";

/// This phrase is in the message of every check that is `unknown` because the host stalled.
pub const STALLED: &str = "ktcw-vm itself was paused";
/// This phrase is in the message of every check that is `unknown` because the host had too few processors.
pub const OVERLOADED: &str = "the host was overloaded";
/// This phrase is in the message of every check that is `unknown` because a node needed longer than with KVM.
pub(super) const SLOW_BOOT: &str = "an emulated node booted slowly";
/// This phrase is in the message of every check that is `unknown` because probes and the client could not get into the cluster.
pub(crate) const DISCONNECTED: &str = "ktcw-vm's own connection to the cluster was down";

/// What kind of circumstance has kept a check from judging the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExcuseKind {
    /// The host had too little processor time for the VMs.
    SlowHost,
    /// ktcw-vm itself was paused.
    Stall,
    /// Our own connection to the cluster was down.
    Disconnected,
    /// Something else in the run explains the failure, such as another step.
    Other,
}

/// A circumstance that explains a failure, and a clause that describes it.
#[derive(Debug, Clone)]
pub(crate) struct Excuse {
    pub kind: ExcuseKind,
    text: String,
}

impl Excuse {
    /// Blames the speed of the host. `evidence` says how that has shown.
    pub(crate) fn slow_host(evidence: impl Display) -> Excuse {
        Excuse { kind: ExcuseKind::SlowHost, text: format!("{evidence}: {TOO_SLOW}") }
    }

    /// Blames an overload of the host. `when` is a phrase such as "during these attempts".
    pub(crate) fn overloaded(when: impl Display) -> Excuse {
        Excuse::slow_host(format!("{OVERLOADED} {when}"))
    }

    /// Blames a pause of ktcw-vm itself. `when` is a phrase such as "for 2 s of it".
    pub(crate) fn stalled(when: impl Display) -> Excuse {
        Excuse { kind: ExcuseKind::Stall, text: format!("{STALLED} {when}: this host is too busy or was suspended") }
    }

    /// Blames our connection to the cluster.
    pub(crate) fn disconnected() -> Excuse {
        Excuse { kind: ExcuseKind::Disconnected, text: DISCONNECTED.to_owned() }
    }

    /// Blames our connection to the cluster. `duration` is a phrase such as "most of that time".
    pub(crate) fn disconnected_for(duration: impl Display) -> Excuse {
        Excuse { kind: ExcuseKind::Disconnected, text: format!("{DISCONNECTED} for {duration}") }
    }

    /// Blames something that has nothing to do with the host.
    pub(crate) fn other(text: impl Display) -> Excuse {
        Excuse { kind: ExcuseKind::Other, text: text.to_string() }
    }
}

impl Display for Excuse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
