//! Progress events of operations. Progress bars, JSON output, the journal and reports all use the same stream.

use crate::spec::NodeName;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The stages of `up`, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// Checks that the host can run the cluster.
    Preflight,
    /// Finds or builds the node image.
    Image,
    /// Creates the missing keys, certificates and kubeconfigs.
    Keys,
    /// Creates the libvirt network, the pools and the disks.
    Network,
    /// Defines and starts the VMs, and waits until they have booted.
    Vms,
    /// Starts the etcd members, and lets new ones join.
    Etcd,
    /// Starts the API servers, controller managers and schedulers.
    ControlPlane,
    /// Starts the kubelets and installs the add-ons.
    Workers,
    /// Runs the health checks.
    Verify,
    /// Saves the golden snapshot, from which a cluster starts faster.
    Golden,
}

impl Stage {
    /// Every stage, in the order of `up`.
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
    /// The name that the progress display shows.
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
    /// A stage has begun. Stages can overlap, and can run more than once.
    StageStarted {
        /// The stage that has begun.
        stage: Stage,
    },
    /// A stage has succeeded. A stage that fails has no such event.
    StageFinished {
        /// The stage that has ended.
        stage: Stage,
        /// Real time since the stage started.
        elapsed: Duration,
        /// Whether it changed anything.
        changed: bool,
    },
    /// A step has begun. Several steps can run at the same time.
    StepStarted {
        /// The stage that the step belongs to.
        stage: Stage,
        /// The step's name, such as `start controller-0`. Later events of the step repeat it.
        step: String,
        /// The node that the step works on, if any.
        node: Option<NodeName>,
        /// What the step does, in words for the user.
        what: String,
    },
    /// A step that is waiting has a new status.
    StepStatus {
        /// The stage that the step belongs to.
        stage: Stage,
        /// The step's name, as in [`Event::StepStarted`].
        step: String,
        /// The node that the step works on, if any.
        node: Option<NodeName>,
        /// A text for the user. It replaces the previous status.
        status: String,
    },
    /// A step has succeeded.
    StepFinished {
        /// The stage that the step belongs to.
        stage: Stage,
        /// The step's name, as in [`Event::StepStarted`].
        step: String,
        /// The node that the step works on, if any.
        node: Option<NodeName>,
        /// Real time since the step started.
        elapsed: Duration,
        /// Whether it changed anything.
        changed: bool,
    },
    /// A step has ended with an error.
    StepFailed {
        /// The stage that the step belongs to.
        stage: Stage,
        /// The step's name, as in [`Event::StepStarted`].
        step: String,
        /// The node that the step works on, if any.
        node: Option<NodeName>,
        /// Real time since the step started.
        elapsed: Duration,
        /// The message for the user.
        error: String,
    },
    /// The result of a check by `verify`.
    Checked {
        /// The check's stable name, such as `etcd.members`.
        check: String,
        /// The node that was checked, if any.
        node: Option<NodeName>,
        /// Whether the check passed.
        verdict: Verdict,
        /// The observation on which the verdict is based.
        evidence: String,
    },
    /// Why a waiting step is not done yet. It may be an error that is normal during a boot, so only `-v` and JSON show it.
    StepDetail {
        /// The step's name, as in [`Event::StepStarted`].
        step: String,
        /// The node that the step works on, if any.
        node: Option<NodeName>,
        /// The reason, such as the error of the last attempt.
        detail: String,
    },
    /// How much more real time the operation is expected to take.
    Estimate {
        /// The remaining time, counted from the moment of this event.
        remaining: Duration,
    },
    /// A message for the user that belongs to no step.
    Note {
        /// The message, ready to print.
        text: String,
    },
}

/// The result of a check. Without an answer it is `Unknown`, never `Pass`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The evidence shows that the condition holds.
    Pass,
    /// The evidence shows that the condition does not hold.
    Fail,
    /// There is not enough evidence to decide.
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

/// The sender of events. It is cheap to clone, and a closed receiver is not an error.
#[derive(Clone)]
pub struct Events(tokio::sync::mpsc::UnboundedSender<Event>);

impl Events {
    /// Creates a sender and its receiver. The queue has no limit, so a slow display never delays the work.
    pub fn channel() -> (Events, tokio::sync::mpsc::UnboundedReceiver<Event>) {
        let (sender, receiver) = tokio::sync::mpsc::unbounded_channel();
        (Events(sender), receiver)
    }
    /// Discards all events.
    pub fn discard() -> Events {
        Events::channel().0
    }
    /// Sends an [`Event::Note`].
    pub fn note(&self, text: impl Into<String>) {
        self.send(Event::Note { text: text.into() });
    }

    /// Queues the event without blocking. Drops it if the receiver is closed.
    pub fn send(&self, event: Event) {
        let _ = self.0.send(event);
    }
}
