//! Progress events of operations. Progress bars, JSON output, the journal and reports all use the same stream.

use crate::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The stages of `up`, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    Preflight,
    Image,
    Keys,
    Network,
    Vms,
    Etcd,
    ControlPlane,
    Workers,
    Verify,
    Golden,
}

impl Stage {
    pub const ALL: [Stage; 10] = [
        Stage::Preflight,
        Stage::Image,
        Stage::Keys,
        Stage::Network,
        Stage::Vms,
        Stage::Etcd,
        Stage::ControlPlane,
        Stage::Workers,
        Stage::Verify,
        Stage::Golden,
    ];
    pub fn title(self) -> &'static str {
        match self {
            Stage::Preflight => "preflight",
            Stage::Image => "image",
            Stage::Keys => "keys and certificates",
            Stage::Network => "network and volumes",
            Stage::Vms => "VMs",
            Stage::Etcd => "etcd",
            Stage::ControlPlane => "control plane",
            Stage::Workers => "workers",
            Stage::Verify => "verify",
            Stage::Golden => "golden snapshot",
        }
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.title())
    }
}

/// A progress event. `node` is `None` if it concerns the whole cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event {
    StageStarted {
        stage: Stage,
    },
    StageFinished {
        stage: Stage,
        elapsed: Duration,
        changed: bool,
    },
    StepStarted {
        stage: Stage,
        step: String,
        node: Option<NodeName>,
        what: String,
    },
    /// New status of a step that is waiting.
    StepStatus {
        stage: Stage,
        step: String,
        node: Option<NodeName>,
        status: String,
    },
    StepFinished {
        stage: Stage,
        step: String,
        node: Option<NodeName>,
        elapsed: Duration,
        changed: bool,
    },
    StepFailed {
        stage: Stage,
        step: String,
        node: Option<NodeName>,
        elapsed: Duration,
        error: String,
    },
    /// Result of a check by `verify`.
    Checked {
        check: String,
        node: Option<NodeName>,
        verdict: Verdict,
        evidence: String,
    },
    /// Why a waiting step is not done yet. It may be an error that is normal during a boot, so only `-v` and JSON show it.
    StepDetail {
        step: String,
        node: Option<NodeName>,
        detail: String,
    },
    /// How much more real time the operation is expected to take.
    Estimate {
        remaining: Duration,
    },
    Note {
        text: String,
    },
}

/// Result of a check. Without an answer it is `Unknown`, never `Pass`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Pass,
    Fail,
    Unknown,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Verdict::Pass => "pass",
            Verdict::Fail => "fail",
            Verdict::Unknown => "unknown",
        })
    }
}

/// Sender of events. Cheap to clone. A closed receiver is not an error.
#[derive(Clone)]
pub struct Events(tokio::sync::mpsc::UnboundedSender<Event>);

impl Events {
    pub fn channel() -> (Events, tokio::sync::mpsc::UnboundedReceiver<Event>) {
        let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
        (Events(sender), receiver)
    }
    /// Discards all events.
    pub fn discard() -> Events {
        Events::channel().0
    }
    pub fn note(&self, text: impl Into<String>) {
        self.send(Event::Note { text: text.into() });
    }

    pub fn send(&self, event: Event) {
        let _ = self.0.send(event);
    }
}
