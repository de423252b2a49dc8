//! The parameters and the errors of a run.

use crate::workload::host::Contention;
use ktcw_application::interface::Application;
use ktcw_fault::kube::Kube;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::fault_log::FaultLogError;
use ktcw_fault::model::target::NoTarget;
use ktcw_judge::history::attempts::Tally;
use ktcw_judge::history::failure::Failure;
use ktcw_judge::history::record::Record;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// What a run needs besides the drill and the cluster.
pub struct Options {
    /// Name of the run in the journal, in etcd keys and in file names.
    pub run: String,
    /// Chooses among several targets, and shifts the moment of the fault by less than a second.
    pub seed: u64,
    /// The wall-clock time of the start, for the report.
    pub started: jiff::Timestamp,
    /// Directory on the host for the snapshot that some drills save.
    pub directory: std::path::PathBuf,
    /// Ctrl-C cancels this token.
    pub cancel: CancellationToken,
    /// The Kubernetes API. It is `None` if the cluster consists of etcd only.
    pub kube: Option<Arc<dyn Kube>>,
    /// The user's application. A drill with a probe or a client needs it.
    pub application: Option<Arc<dyn Application>>,
    /// Whether this is a control run, which leaves out all faults and commands.
    pub is_control: bool,
    /// Whether this control run also serves other faults, so that it runs even if its own would have no effect.
    pub is_shared: bool,
    /// The owners of pods and the resources that worked in the control run. The run begins only when they do.
    pub healthy: BTreeSet<String>,
    /// What the control run has seen of each probe, and of the client.
    pub control: Vec<Tally>,
    /// The values that a control run has written just before, with no restore since. They must stay too.
    pub earlier_writes: Vec<u64>,
    /// What the installation keeps the run from testing, for its report. One sentence each.
    pub warnings: Vec<String>,
    /// Whether earlier drills may have left faults behind. If not, the run saves the time to look for them.
    pub may_have_leftovers: bool,
    /// Measures how overloaded the host is, which can excuse an exceeded limit.
    pub contention: Contention,
    /// Receives the progress lines. It is called from within the run, so it should return quickly.
    pub progress: OnProgress,
}

/// Receives each progress line, and what it is about.
pub type OnProgress = Arc<dyn Fn(Stage, &str) + Send + Sync>;

/// What a progress line is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// The checks before the drill begin.
    Precheck,
    /// The line names the targets of the first fault.
    TargetsChosen,
    /// The targets no longer matched the drill's rule, so others were chosen.
    TargetsChanged,
    /// The measurement before the fault is complete.
    BaselineMeasured,
    /// This act begins.
    Act(Act),
    /// The fault stays active for this long.
    Hold(Duration),
    /// Any other line, such as what the run is waiting for.
    Other,
}

/// Why a run returned no record. Except for the last three variants, no fault was injected.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The cluster is too small for the drill, or nothing in it fits the target.
    #[error("no fault was injected: {0}")]
    NoTarget(#[from] NoTarget),
    /// etcd or Kubernetes has this problem even before the fault.
    #[error("no fault was injected: the cluster is not healthy: {0}")]
    Unhealthy(String),
    /// The journal has a fault that is not repaired yet.
    #[error("no fault was injected: the earlier drill {drill} (run {run}) is still active or was not repaired")]
    Active {
        /// The drill that has injected the fault, or the fault's description if it comes from `fault inject`.
        drill: String,
        /// Its key in the journal.
        run: String,
    },
    /// A node has this effect of a fault, although the journal has no open one.
    #[error("no fault was injected: found {0}, probably left by an earlier drill")]
    Leftovers(String),
    /// The nodes could not be inspected or prepared during the checks before the drill.
    #[error("no fault was injected: {0}")]
    Injector(#[from] FaultError),
    /// The drill names something that the cluster does not have, or the API did not answer.
    #[error("no fault was injected: {0}")]
    Unusable(Failure),
    /// The application did not work before the fault, even after the time that it gets for a recovery.
    #[error("no fault was injected: the application does not work before the fault: {failure}")]
    ApplicationDown {
        /// What was still wrong at the end of the wait.
        failure: Failure,
        /// The last log lines of the pods that look worst, by `POD/CONTAINER (STATUS)`.
        logs: BTreeMap<String, Vec<String>>,
    },
    /// The journal could not be read, or the repair could not be recorded in it.
    #[error(transparent)]
    Log(#[from] FaultLogError),
    /// Ctrl-C came during the checks before the drill, or during a control run.
    #[error("interrupted; no fault was injected")]
    NotStarted,
    /// Ctrl-C came after the fault was recorded in the journal. Whatever was injected is repaired.
    #[error("interrupted; the fault was repaired")]
    Interrupted,
    /// The fault stays in the journal. The record covers the run up to the failed repair.
    #[error("the fault could not be repaired: {why}")]
    NotRepaired {
        /// Which part of the repair or of the cleanup has failed.
        why: String,
        /// The record of the run. The caller can take it out to judge and save it.
        record: Option<Box<Record>>,
    },
    /// The fault is repaired, but still in the journal. The next repair finds nothing to undo and clears it.
    #[error("the fault was repaired, but could not be cleared from the journal: {why}")]
    NotCleared {
        /// The error from writing the journal.
        why: FaultLogError,
        /// The record of the run, unless it was also interrupted, or the caller has taken the record.
        record: Option<Box<Record>>,
    },
}

/// The words with which the progress line of [`Stage::Hold`] begins.
pub const HOLDING: &str = "keeping the fault active for";
