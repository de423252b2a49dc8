//! What a run has seen of the user's backup and its restore.

use crate::history::attempts::Attempt;
use crate::history::failure::Failure;
use ktcw_fault::model::clock::{At, Gap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The steps of a drill with `[backup]`, from the end of its first command on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BackupHistory {
    /// When the command `take` ran. It has succeeded.
    pub taken: Gap,
    /// When the loss of the volumes began. `None`: the run has not got that far.
    pub lost: Option<At>,
    /// What the client has read between the loss and the restore. Only with `backup.continuous`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_proof: Option<LossProof>,
    /// When the volumes were lost again, to undo what those reads have created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_again: Option<At>,
    /// Set if the pods were not ready when the restore began, although the run had waited for them. It has the time of that wait.
    pub waited_in_vain: Option<Gap>,
    /// The command `restore`. `None`: it has not run, or could not be started.
    pub restore: Option<Attempt>,
    /// The values that the application had after a failed restore, if it answered a read.
    pub values_after_failure: Vec<u64>,
}

/// The reads that show whether the data is gone without a restore.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LossProof {
    /// How many reads have succeeded.
    pub reads: usize,
    /// The most values of this run that one of them has found.
    pub survivors: usize,
    /// Why not all reads were done.
    pub failure: Option<Failure>,
}

impl LossProof {
    /// Whether the client has reached a server without the data, where it may have created its table.
    pub fn has_touched_empty_server(&self) -> bool {
        self.reads > 0 && self.survivors == 0
    }
}

impl BackupHistory {
    /// The history of a backup that was `taken` during this time, before the loss.
    pub fn new(taken: Gap) -> BackupHistory {
        BackupHistory {
            taken,
            lost: None,
            loss_proof: None,
            lost_again: None,
            waited_in_vain: None,
            restore: None,
            values_after_failure: Vec::new(),
        }
    }

    /// When the restore ended. Returns `None` unless it has succeeded.
    pub fn restored(&self) -> Option<At> {
        self.restore.as_ref().filter(|restore| restore.is_ok()).map(|restore| restore.ended)
    }

    /// Whether the command of the restore has run and failed.
    pub fn has_restore_failed(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| !restore.is_ok())
    }

    /// The period from the loss to the end of the restore, in which the application cannot be expected to work. It has no end
    /// unless the restore has succeeded. Returns `None` if nothing was lost.
    pub(crate) fn without_data(&self) -> Option<Gap> {
        Some(Gap { from: self.lost?, to: self.restored().unwrap_or(At::NEVER) })
    }
}
