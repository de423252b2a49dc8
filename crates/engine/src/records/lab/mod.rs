//! Lab records of a cluster: the open lab with its phase, and past results.
//! Every phase is saved before it begins, so that the next command can recover from a crash.

use crate::error::reason::Reason;
use crate::error::{Kind, OpError};
use crate::records::snapshot::Name;
use jiff::Timestamp;
use ktcw_model::spec::NodeName;
use ktcw_model::step::{NamedStep, StepId};
use ktcw_state::journal::{Entry, History, Journal, JournalError};
use ktcw_state::{ClusterDir, Lock};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// What the records need to know about the definition of a lab. Its format belongs to `ktcw_lab`.
pub trait LabDefinition {
    /// The name on the command line.
    fn name(&self) -> &str;

    /// The number of points that the lab can give.
    fn points(&self) -> u32;

    /// The name of the lab's snapshot. It is always a valid snapshot name.
    fn snapshot(&self) -> String {
        format!("lab-{}", self.name())
    }

    /// The journal's step for the injection of its faults.
    fn step(&self) -> StepId {
        NamedStep::Lab.of(self.name())
    }
}

/// The definition of a lab, as other commands read it. It keeps the keys that it does not know, so that saving it loses nothing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LabOutline {
    /// The name on the command line.
    pub name: String,
    #[serde(rename = "check")]
    checks: Vec<CheckOutline>,
    #[serde(flatten)]
    other_keys: Map<String, Value>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct CheckOutline {
    points: u16,
    #[serde(flatten)]
    other_keys: Map<String, Value>,
}

impl LabDefinition for LabOutline {
    fn name(&self) -> &str {
        &self.name
    }

    fn points(&self) -> u32 {
        self.checks.iter().map(|check| u32::from(check.points)).sum()
    }
}

/// Phase of the open lab, saved before it begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The snapshot is being saved; there are no faults yet.
    Saving,
    /// The faults are being injected; some may exist.
    Breaking,
    /// The user can solve it.
    Open,
    /// The snapshot is being restored.
    Rewinding,
    /// The snapshot and this record are being deleted.
    Closing,
}

/// The open lab, with a copy of its definition, because the file may change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Open<L = LabOutline> {
    /// The definition as it was at `lab start`.
    pub lab: L,
    /// Tells the next command where to continue after a crash.
    pub phase: Phase,
    /// Random seed that chose the targets.
    pub seed: u64,
    /// The nodes with faults. There are none before the injection.
    pub hit: Vec<NodeName>,
    /// When `lab start` created this record, before it saved the snapshot.
    pub begun: Timestamp,
    /// Number of hints shown.
    pub hints: usize,
    /// How often it was checked.
    pub looks: u32,
    /// The most points that one `lab check` has given so far.
    pub best: u32,
    /// When all checks passed for the first time, if they ever have.
    pub solved: Option<Timestamp>,
}

/// Result of a lab when it was last closed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The most points that one `lab check` gave in that attempt.
    pub best: u32,
    /// The number of points that the lab can give.
    pub of: u32,
    /// Number of hints shown.
    pub hints: usize,
    /// How often it was checked.
    pub looks: u32,
    /// All checks passed together at least once.
    pub solved: bool,
    pub(crate) closed: Timestamp,
}

/// The content of `labs.json` in a cluster's directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LabRecords<L = LabOutline> {
    /// The one lab that has been started and not closed yet, in any phase.
    pub open: Option<Open<L>>,
    /// The last result of each lab, by its name. Attempts without a check or a hint are not recorded.
    #[serde(default)]
    pub done: BTreeMap<String, Done>,
}

impl<L> Default for LabRecords<L> {
    fn default() -> Self {
        LabRecords { open: None, done: BTreeMap::new() }
    }
}

/// Where `lab start` must begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartFrom {
    /// The lab was not started yet.
    Fresh,
    /// Interrupted during the save: VMs may be paused, and the snapshot may be incomplete.
    Saving,
    /// Interrupted during the injection: restore the snapshot first.
    Breaking,
}

/// What decides how `lab reset` ends a lab, besides the lab's phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResetFacts {
    /// The lab's snapshot is complete.
    pub has_snapshot: bool,
    /// The user wants to keep the cluster as it is.
    pub keep: bool,
    /// A restore was interrupted, so VMs may be at different snapshot states.
    pub mixed: bool,
}

/// How `lab reset` ends a lab.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetAction {
    /// There are no faults, or the snapshot is already restored: only delete the snapshot.
    Nothing {
        /// The save of the snapshot was interrupted, so the VMs may have to be resumed.
        may_be_paused: bool,
    },
    /// Restore the snapshot.
    Restore,
    /// Keep the cluster as it is.
    Keep,
}

/// Why the state of the labs does not allow a command. Each string is the name of the open lab.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The command needs an open lab, and there is none.
    #[error("no lab is open")]
    None,
    /// The lab must be closed first.
    #[error("lab {0} is open")]
    Open(String),
    /// A `lab reset` has not finished, and must be repeated.
    #[error("lab {0} could not be closed, or closing it was interrupted")]
    Closing(String),
    /// A `lab start` has not finished, so the snapshot or the faults may be incomplete.
    #[error("the start of lab {0} was interrupted")]
    StartInterrupted(String),
    /// There is no complete snapshot to restore. `lab reset --keep` can still close the lab.
    #[error("the snapshot of lab {0} is missing, so the cluster cannot be restored")]
    SnapshotMissing(String),
}

impl Refused {
    /// The reason of the error that reports it.
    pub fn reason(&self) -> Reason {
        match self {
            Refused::None | Refused::SnapshotMissing(_) => Reason::NotFound,
            Refused::Open(_) => Reason::LabOpen,
            Refused::Closing(_) | Refused::StartInterrupted(_) => Reason::Unfinished,
        }
    }

    /// The next command to type.
    pub fn hint(&self, cluster: &str) -> String {
        match self {
            Refused::None => format!("ktcw-vm lab list -c {cluster}; ktcw-vm lab start NAME -c {cluster}"),
            Refused::Open(_) => format!("ktcw-vm lab status -c {cluster}; ktcw-vm lab reset -c {cluster} restores the cluster"),
            Refused::Closing(_) => format!("ktcw-vm lab reset -c {cluster} finishes it"),
            Refused::StartInterrupted(name) => {
                format!(
                    "ktcw-vm lab start {name} -c {cluster} starts it again; ktcw-vm lab reset -c {cluster} restores the cluster"
                )
            }
            Refused::SnapshotMissing(_) => {
                format!("ktcw-vm lab reset --keep -c {cluster} closes the lab without restoring the cluster")
            }
        }
    }
}

impl<L: LabDefinition> LabRecords<L> {
    /// Whether a lab can be started, and where the start must begin.
    ///
    /// # Errors
    /// [`Refused::Closing`] if a reset is unfinished. [`Refused::Open`] if this lab is fully started, or another one has been begun.
    pub fn may_start(&self, name: &str) -> Result<StartFrom, Refused> {
        match &self.open {
            None => Ok(StartFrom::Fresh),
            Some(open) if matches!(open.phase, Phase::Rewinding | Phase::Closing) => {
                Err(Refused::Closing(open.lab.name().to_owned()))
            }
            Some(open) if open.lab.name() != name || open.phase == Phase::Open => Err(Refused::Open(open.lab.name().to_owned())),
            Some(open) if open.phase == Phase::Saving => Ok(StartFrom::Saving),
            Some(_) => Ok(StartFrom::Breaking),
        }
    }

    /// The open lab, as the reason why other commands are refused.
    pub fn blocking_lab(&self) -> Option<Refused> {
        match self.running() {
            Err(Refused::None) => None,
            Ok(open) => Some(Refused::Open(open.lab.name().to_owned())),
            Err(cut_off) => Some(cut_off),
        }
    }

    /// The lab that the user can solve now.
    ///
    /// # Errors
    /// [`Refused::None`] without a lab. [`Refused::StartInterrupted`] or [`Refused::Closing`] if its start or its reset is unfinished.
    pub fn running(&self) -> Result<&Open<L>, Refused> {
        match &self.open {
            None => Err(Refused::None),
            Some(open) => match open.phase {
                Phase::Open => Ok(open),
                Phase::Saving | Phase::Breaking => Err(Refused::StartInterrupted(open.lab.name().to_owned())),
                Phase::Rewinding | Phase::Closing => Err(Refused::Closing(open.lab.name().to_owned())),
            },
        }
    }

    /// Like `running`, for recording a score or a hint. The caller must save the records afterwards.
    pub fn running_mut(&mut self) -> Result<&mut Open<L>, Refused> {
        self.running()?;
        self.open.as_mut().ok_or(Refused::None)
    }

    /// Decides how to end the open lab.
    ///
    /// # Errors
    /// [`Refused::None`] without a lab. [`Refused::SnapshotMissing`] if faults may exist, the snapshot is not complete, and `keep` is
    /// false.
    pub fn may_reset(&self, facts: ResetFacts) -> Result<ResetAction, Refused> {
        let ResetFacts { has_snapshot, keep, mixed } = facts;
        let open = self.open.as_ref().ok_or(Refused::None)?;
        match open.phase {
            Phase::Saving => Ok(ResetAction::Nothing { may_be_paused: true }),
            Phase::Closing => Ok(ResetAction::Nothing { may_be_paused: false }),
            // VMs at different snapshot states cannot be kept: finish the restore, if the snapshot exists.
            Phase::Breaking | Phase::Open | Phase::Rewinding if has_snapshot && (mixed || !keep) => Ok(ResetAction::Restore),
            Phase::Breaking | Phase::Open | Phase::Rewinding if keep => Ok(ResetAction::Keep),
            _ => Err(Refused::SnapshotMissing(open.lab.name().to_owned())),
        }
    }

    /// Whether it is the snapshot that `lab reset` restores.
    pub(crate) fn is_reset_snapshot(&self, snapshot: &str) -> bool {
        self.open.as_ref().is_some_and(|open| open.lab.snapshot() == snapshot)
    }

    /// Closes the open lab, and records its result if the user worked on it.
    pub fn close(&mut self, now: Timestamp) {
        let Some(open) = self.open.take() else { return };
        if open.looks == 0 && open.hints == 0 {
            return;
        }
        let Open { lab, best, hints, looks, solved, .. } = open;
        let done = Done { best, of: lab.points(), hints, looks, solved: solved.is_some(), closed: now };
        self.done.insert(lab.name().to_owned(), done);
    }
}

impl<L> Open<L> {
    /// Sets the phase after the restore. If the cluster is not healthy, the next reset restores the snapshot again.
    pub fn rewound(&mut self, healthy: bool) {
        self.phase = if healthy { Phase::Closing } else { Phase::Rewinding };
    }
}

/// The lab records of a cluster. They are empty if it has never had a lab.
///
/// # Errors
/// `Kind::Failed` if `labs.json` cannot be read, with `Reason::Damaged` if it cannot be parsed.
pub fn load_lab_records(dir: &ClusterDir) -> Result<LabRecords, OpError> {
    Ok(dir.load_labs()?.unwrap_or_default())
}

/// Adds to an error that an open lab may be the cause, before the error's own hint.
pub(crate) fn blame_open_lab(dir: &ClusterDir, error: OpError) -> OpError {
    if error.kind == Kind::Interrupted {
        return error;
    }
    if let Some(why) = load_lab_records(dir).ok().and_then(|lab_records| lab_records.blocking_lab()) {
        let advice = format!("{why}, which may be the cause: {}", why.hint(dir.name().as_str()));
        return error.prepend_hint(advice);
    }
    error
}

/// Whether it is the snapshot that `lab reset` restores.
pub fn needs(dir: &ClusterDir, snapshot: &Name) -> Result<bool, OpError> {
    Ok(load_lab_records(dir)?.is_reset_snapshot(snapshot.as_str()))
}

/// Closes the open lab, if any, of a cluster that is deleted or shut down to its golden snapshot.
///
/// # Errors
/// The errors of [`load_lab_records`], or `Kind::Failed` if the records cannot be written.
pub fn close_with_its_cluster(dir: &ClusterDir, lock: &Lock) -> Result<(), OpError> {
    let mut lab_records = load_lab_records(dir)?;
    if lab_records.open.is_some() {
        lab_records.close(Timestamp::now());
        dir.save_labs(lock, &lab_records)?;
    }
    Ok(())
}

/// Closes the journal step of a start that was killed while it injected faults.
///
/// # Errors
/// The journal cannot be written, so the step stays open.
pub fn close_fault_step(journal: &Journal, history: &History, lab: &impl LabDefinition) -> Result<(), JournalError> {
    let own = lab.step();
    let mut not_done = history.pending().into_iter().chain(history.failed());
    let is_open = not_done.any(|record| matches!(&record.entry, Entry::Step { step, .. } if *step == own));
    if is_open { journal.done(&own, None) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
