//! When each phase of a run began, and the periods between these moments.

use ktcw_fault::model::clock::{At, Gap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// When the phases of a run began: `inject` to `proven` for its first fault, and `repair` for its last one.
/// `None`: the run has not reached that phase. A control run has only `baseline` and `end`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Marks {
    /// The load started.
    pub baseline: Option<At>,
    /// The injection of the fault started.
    pub inject: Option<At>,
    /// The injection was complete.
    pub injected: Option<At>,
    /// The effects of the fault were confirmed.
    pub proven: Option<At>,
    /// The repair started.
    pub repair: Option<At>,
    /// The repair was complete.
    pub repaired: Option<At>,
    /// Every member follows one leader again.
    pub settled: Option<At>,
    /// The load stopped.
    pub end: Option<At>,
}

impl Marks {
    /// The measured part of the run. If the load never started, it begins with the run. It is empty if the run never started.
    pub(crate) fn measured(self) -> Gap {
        period(self.baseline, self.end)
    }

    /// The period from the start of the injection to the start of the repair. Without a fault, it is empty and at the start of the run,
    /// so all measurements come after it.
    pub fn fault(self) -> Gap {
        period(self.inject, self.repair)
    }

    /// The part of [`fault`](Self::fault) after the injection was complete.
    pub fn active(self) -> Gap {
        period(self.injected, self.repair)
    }

    /// The period from the start of the injection to the end of the load. Without a fault, it is the whole run.
    pub(crate) fn since_fault(self) -> Gap {
        period(self.inject, self.end)
    }
}

/// The time between two events. Without the first, it begins with the run. Without the second, it ends at the start of the run,
/// so its length is zero and it contains nothing.
pub(super) fn period(from: Option<At>, to: Option<At>) -> Gap {
    Gap { from: from.unwrap_or(At::ZERO), to: to.unwrap_or(At::ZERO) }
}
