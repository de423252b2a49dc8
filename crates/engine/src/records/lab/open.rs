//! The record of one attempt at a lab, and its result.

use super::{LabDefinition, LabOutline};
use jiff::Timestamp;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{NamedStep, StepId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The name of the snapshot that keeps the repair during a trial. No lab's snapshot can have it.
pub const TRIAL_SNAPSHOT: &str = "before-lab-trial";

/// Phase of the open lab, saved before it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The snapshot is being saved; there are no faults yet.
    Saving,
    /// The faults are being injected; some may exist.
    Breaking,
    /// The faults will come at a moment that the user does not know.
    Waiting,
    /// The user can solve it.
    Open,
    /// A trial tests the repair. Only the trial's snapshot has the user's work.
    Trial,
    /// The snapshot is being restored.
    Rewinding,
    /// The snapshot and this record are being deleted.
    Closing,
}

/// What messages call the open lab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Title {
    /// The user may know its name.
    Lab(String),
    /// Its name would give the cause away.
    Incident(u32),
}

impl fmt::Display for Title {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Title::Lab(name) => write!(f, "lab {name}"),
            Title::Incident(number) => write!(f, "incident {number}"),
        }
    }
}

/// The saved state from which a lab starts. `lab next` hands it on to the next lab.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    /// The name of its snapshot, unless that is named after the lab.
    pub snapshot: Option<String>,
    /// Whether the shop is installed in it.
    pub has_shop: bool,
    /// The checks of `verify` that do not pass in it. They are not the learner's fault.
    pub known_problems: Vec<String>,
}

/// The open lab, with a copy of its definition, because the file may change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Open<L = LabOutline> {
    /// The definition as it was at the start, with only the chosen variant.
    pub lab: L,
    /// Tells the next command where to continue after a crash.
    pub phase: Phase,
    /// Random seed that chose the targets and the variant.
    pub seed: u64,
    /// The nodes with faults. There are none before the injection.
    pub hit: Vec<NodeName>,
    /// When the learner's time has begun. Before the alert, when the lab or its wait has begun.
    pub begun: Timestamp,
    /// Number of the lab's hints that were shown.
    pub hints: usize,
    /// How often it was checked.
    pub looks: u32,
    /// How many steps of a lesson are done. The last one never counts here, because it solves the lesson.
    #[serde(default)]
    pub steps_done: u8,
    /// The most points that one `lab check` has given so far.
    pub best: u32,
    /// When all checks passed for the first time, if they ever have.
    pub solved: Option<Timestamp>,
    /// The points that the last `lab check` could give.
    pub of: Option<u32>,
    /// Its number, if it was started blind.
    pub incident: Option<u32>,
    /// Whether the learner has solved it or given it up, in any try. Its name and its cause may then be shown.
    #[serde(default)]
    pub is_revealed: bool,
    /// Whether the learner has looked at the solution before solving it.
    #[serde(default)]
    pub saw_solution: bool,
    /// How often `verify` or `doctor --running` has helped in a blind incident.
    #[serde(default)]
    pub verifications: usize,
    /// How often `lab retry` has started it again.
    #[serde(default)]
    pub retries: u32,
    /// The state that it starts from.
    #[serde(default)]
    pub baseline: Baseline,
    /// The file that `lab retry` reads again. A built-in lab has none.
    pub file: Option<PathBuf>,
    /// The name of the chosen variant.
    pub variant: Option<String>,
    /// The real time from `begun` until the faults come, if they do not come at once.
    pub delay: Option<Duration>,
    /// The variables that faults have left for later scripts.
    #[serde(default)]
    pub remembered: BTreeMap<String, String>,
    /// Whether the background process that orders and takes notes should run.
    #[serde(default)]
    pub is_attended: bool,
    /// Whether `lab test` has started it. It then leaves no result.
    #[serde(default)]
    pub is_test: bool,
    /// Whether `lab forget` has deleted its result, which its end must then not bring back.
    #[serde(default)]
    pub is_forgotten: bool,
}

/// The result of an attempt at a lab.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The most points that one `lab check` gave in that attempt.
    pub best: u32,
    /// The number of points that the lab can give.
    pub of: u32,
    /// Number of hints, including the runs of `verify` and `doctor --running` in a blind incident.
    pub hints: usize,
    /// How often it was checked.
    pub looks: u32,
    /// All checks passed together at least once.
    pub solved: bool,
    /// When the attempt was solved or has ended.
    pub closed: Timestamp,
    /// Whether the learner has looked at the solution before solving it.
    #[serde(default)]
    pub saw_solution: bool,
    /// How often the attempt was started again.
    #[serde(default)]
    pub retries: u32,
    /// The real time from the alert until it was solved.
    pub solved_after_s: Option<u64>,
    /// The cluster time for which the shop was down in the try that has solved it.
    pub outage_ms: Option<u64>,
}

impl<L> Open<L> {
    /// An attempt in which nothing has happened yet.
    pub fn new(lab: L, phase: Phase, seed: u64, begun: Timestamp) -> Open<L> {
        Open {
            lab,
            phase,
            seed,
            hit: Vec::new(),
            begun,
            hints: 0,
            looks: 0,
            steps_done: 0,
            best: 0,
            solved: None,
            of: None,
            incident: None,
            is_revealed: false,
            saw_solution: false,
            verifications: 0,
            retries: 0,
            baseline: Baseline::default(),
            file: None,
            variant: None,
            delay: None,
            remembered: BTreeMap::new(),
            is_attended: false,
            is_test: false,
            is_forgotten: false,
        }
    }

    /// Whether its name must still be hidden.
    pub fn is_blind(&self) -> bool {
        self.incident.is_some() && !self.is_revealed
    }

    /// The number of hints that its result has.
    pub fn all_hints(&self) -> usize {
        self.hints.saturating_add(self.verifications)
    }

    /// Sets the phase after the restore. If the cluster is not healthy, the next reset restores the snapshot again.
    pub fn rewound(&mut self, healthy: bool) {
        self.phase = if healthy { Phase::Closing } else { Phase::Rewinding };
    }
}

impl<L: LabDefinition> Open<L> {
    /// What messages may call it.
    pub fn title(&self) -> Title {
        match self.incident {
            Some(number) if self.is_blind() => Title::Incident(number),
            _ => Title::Lab(self.lab.name().to_owned()),
        }
    }

    /// The name of the snapshot that `lab reset` restores.
    pub fn snapshot(&self) -> String {
        self.baseline.snapshot.clone().unwrap_or_else(|| format!("lab-{}", self.lab.name()))
    }

    /// The journal's step for the injection of its faults.
    pub fn step(&self) -> StepId {
        match self.incident {
            Some(number) => NamedStep::Lab.of(&format!("incident-{number}")),
            None => NamedStep::Lab.of(self.lab.name()),
        }
    }

    /// The points that a check can give.
    pub fn points(&self) -> u32 {
        self.of.unwrap_or_else(|| self.lab.points())
    }

    /// Its result so far, without the shop's figures.
    pub fn result(&self, now: Timestamp) -> Done {
        Done {
            best: self.best,
            of: self.points(),
            hints: self.all_hints(),
            looks: self.looks,
            solved: self.solved.is_some(),
            closed: now,
            saw_solution: self.saw_solution,
            retries: self.retries,
            solved_after_s: self.solved.map(|solved| solved.duration_since(self.begun).as_secs().max(0).unsigned_abs()),
            outage_ms: None,
        }
    }
}
