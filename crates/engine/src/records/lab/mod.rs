//! Lab records of a cluster: the open lab with its phase, and past results.
//! Every phase is saved before it begins, so that the next command can recover from a crash.

mod in_snapshot;
mod open;
mod progress;
mod sealed;
mod shop_news;

pub use in_snapshot::SavedLab;
pub use open::{Baseline, Done, Open, Phase, TRIAL_SNAPSHOT, Title};
pub use progress::{Progress, clusters_of_the_user, is_fork};
pub use shop_news::ShopNews;

use crate::error::reason::Reason;
use crate::error::{Kind, OpError};
use crate::records::snapshot::Name;
use jiff::Timestamp;
use ktcw_state::journal::{Entry, History, Journal, JournalError};
use ktcw_state::{ClusterDir, Lock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// What the records need to know about the definition of a lab. Its format belongs to `ktcw_lab`.
pub trait LabDefinition {
    /// The name on the command line.
    fn name(&self) -> &str;

    /// The number of points that the lab's own checks can give.
    fn points(&self) -> u32;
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

/// The content of `labs.json` in a cluster's directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(bound(serialize = "L: Serialize", deserialize = "L: DeserializeOwned"))]
pub struct LabRecords<L = LabOutline> {
    /// The one lab that has been started and not closed yet, in any phase.
    #[serde(default, with = "sealed")]
    pub open: Option<Open<L>>,
    /// The result of each lab, by its name: the last attempt that has solved it, or else the last one that the user has worked on.
    #[serde(default)]
    pub done: BTreeMap<String, Done>,
    /// The number of the last blind incident.
    #[serde(default)]
    pub incidents: u32,
}

impl<L> Default for LabRecords<L> {
    fn default() -> Self {
        LabRecords { open: None, done: BTreeMap::new(), incidents: 0 }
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

/// Why the state of the labs does not allow a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The command needs an open lab, and there is none.
    #[error("no lab is open")]
    None,
    /// The lab must be closed first.
    #[error("{0} is open")]
    Open(Title),
    /// A `lab reset` has not finished, and must be repeated.
    #[error("{0} could not be closed, or closing it was interrupted")]
    Closing(Title),
    /// A `lab start` has not finished, so the snapshot or the faults may be incomplete.
    #[error("the start of {0} was interrupted")]
    StartInterrupted(Title),
    /// The cluster has not returned from a trial.
    #[error("a trial of {0} is running, or was interrupted")]
    InTrial(Title),
    /// There is no complete snapshot to restore. `lab reset --keep` can still close the lab.
    #[error("the snapshot of {0} is missing, so the cluster cannot be restored")]
    SnapshotMissing(Title),
}

impl Refused {
    /// The reason of the error that reports it.
    pub fn reason(&self) -> Reason {
        match self {
            Refused::None | Refused::SnapshotMissing(_) => Reason::NotFound,
            Refused::Open(_) => Reason::LabOpen,
            Refused::Closing(_) | Refused::StartInterrupted(_) | Refused::InTrial(_) => Reason::Unfinished,
        }
    }

    /// The next command to type.
    pub fn hint(&self, cluster: &str) -> String {
        match self {
            Refused::None => format!("ktcw-vm lab list -c {cluster}; ktcw-vm lab start NAME -c {cluster}"),
            Refused::Open(_) => format!("ktcw-vm lab status -c {cluster}; ktcw-vm lab reset -c {cluster} restores the cluster"),
            Refused::Closing(_) => format!("ktcw-vm lab reset -c {cluster} finishes it"),
            Refused::StartInterrupted(title) => {
                let again = match title {
                    Title::Lab(name) => format!("ktcw-vm lab start {name} -c {cluster}"),
                    Title::Incident(_) => format!("ktcw-vm lab retry -c {cluster}"),
                };
                format!("{again} starts it again; ktcw-vm lab reset -c {cluster} restores the cluster")
            }
            Refused::InTrial(_) => format!("ktcw-vm lab check -c {cluster} returns to your repair, and checks it again"),
            Refused::SnapshotMissing(_) => {
                format!("ktcw-vm lab reset --keep -c {cluster} closes the lab without restoring the cluster")
            }
        }
    }
}

impl<L: LabDefinition> LabRecords<L> {
    /// Whether the lab with this name, or else a random one, can be started, and where the start must begin.
    ///
    /// # Errors
    /// [`Refused::Closing`] if a reset is unfinished. [`Refused::Open`] if this lab is fully started, or another one has been begun.
    pub fn may_start(&self, name: Option<&str>) -> Result<StartFrom, Refused> {
        let Some(open) = &self.open else { return Ok(StartFrom::Fresh) };
        // The answer must not show whether a name is that of a blind incident.
        let is_same = name == (!open.is_blind()).then(|| open.lab.name());
        match open.phase {
            Phase::Rewinding | Phase::Closing => Err(Refused::Closing(open.title())),
            Phase::Saving if is_same => Ok(StartFrom::Saving),
            Phase::Breaking if is_same => Ok(StartFrom::Breaking),
            Phase::Saving | Phase::Breaking | Phase::Waiting | Phase::Open | Phase::Trial => Err(Refused::Open(open.title())),
        }
    }

    /// The open lab, as the reason why other commands are refused.
    pub fn blocking_lab(&self) -> Option<Refused> {
        match self.running() {
            Err(Refused::None) => None,
            Ok(open) => Some(Refused::Open(open.title())),
            Err(cut_off) => Some(cut_off),
        }
    }

    /// The lab that the user can work on now.
    ///
    /// # Errors
    /// [`Refused::None`] without a lab. Another refusal if its start, its reset or a trial is unfinished.
    pub fn running(&self) -> Result<&Open<L>, Refused> {
        let open = self.open.as_ref().ok_or(Refused::None)?;
        match open.phase {
            Phase::Waiting | Phase::Open => Ok(open),
            Phase::Saving | Phase::Breaking => Err(Refused::StartInterrupted(open.title())),
            Phase::Trial => Err(Refused::InTrial(open.title())),
            Phase::Rewinding | Phase::Closing => Err(Refused::Closing(open.title())),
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
            _ if has_snapshot && (mixed || !keep) => Ok(ResetAction::Restore),
            _ if keep => Ok(ResetAction::Keep),
            _ => Err(Refused::SnapshotMissing(open.title())),
        }
    }

    /// Whether it is the snapshot that `lab reset` restores.
    pub(crate) fn is_reset_snapshot(&self, snapshot: &str) -> bool {
        self.open.as_ref().is_some_and(|open| open.snapshot() == snapshot)
    }

    /// Whether it is the snapshot to which the trials of the open lab return.
    pub(crate) fn is_trial_snapshot(&self, snapshot: &str) -> bool {
        self.open.is_some() && snapshot == TRIAL_SNAPSHOT
    }

    /// Makes this the open lab. The number of its incident is never used again.
    pub fn begin(&mut self, open: Open<L>) {
        self.incidents = self.incidents.max(open.incident.unwrap_or_default());
        self.open = Some(open);
    }

    /// Records a look at the solution of a lab, which counts until that lab is solved.
    pub fn note_look_at_solution(&mut self, lab: L, now: Timestamp) {
        if let Some(open) = self.open.as_mut().filter(|open| open.lab.name() == lab.name()) {
            open.saw_solution |= open.solved.is_none();
        }
        let name = lab.name().to_owned();
        let done = self.done.entry(name).or_insert_with(|| Open::new(lab, Phase::Closing, 0, now).result(now));
        done.saw_solution |= !done.solved;
    }

    /// Deletes all results, also that of the open lab if it is solved. A lab that the learner still works on will have one.
    pub fn forget_results(&mut self) {
        self.done.clear();
        if let Some(open) = &mut self.open {
            open.is_forgotten = open.solved.is_some();
        }
    }

    /// Closes the open lab. An attempt that the user has worked on becomes the lab's result, unless that says "solved" already.
    pub fn close(&mut self, now: Timestamp) {
        let Some(open) = self.open.take() else { return };
        let was_worked_on = open.looks > 0 || open.all_hints() > 0 || open.saw_solution;
        let is_solved = self.done.get(open.lab.name()).is_some_and(|done| done.solved);
        if was_worked_on && !is_solved && !open.is_test && !open.is_forgotten {
            self.done.insert(open.lab.name().to_owned(), open.result(now));
        }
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

/// Whether the open lab must be able to restore this snapshot.
pub fn needs(dir: &ClusterDir, snapshot: &Name) -> Result<bool, OpError> {
    let lab_records = load_lab_records(dir)?;
    Ok(lab_records.is_reset_snapshot(snapshot.as_str()) || lab_records.is_trial_snapshot(snapshot.as_str()))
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
pub fn close_fault_step(journal: &Journal, history: &History, open: &Open<impl LabDefinition>) -> Result<(), JournalError> {
    let own = open.step();
    let mut not_done = history.pending().into_iter().chain(history.failed());
    let is_open = not_done.any(|record| matches!(&record.entry, Entry::Step { step, .. } if *step == own));
    if is_open { journal.done(&own, None) } else { Ok(()) }
}

#[cfg(test)]
mod tests;
