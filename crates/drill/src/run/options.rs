//! The parameters and the errors of a run.

use crate::history::attempts::Tally;
use crate::history::failure::Failure;
use crate::history::record::Record;
use crate::workload::host::Contention;
use crate::workload::world::Application;
use ktcw_fault::kube::Kube;
use ktcw_fault::model::act::Act;
use ktcw_fault::model::error::FaultError;
use ktcw_fault::model::injector::FaultLogError;
use ktcw_fault::model::target::NoTarget;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// What a run needs besides the drill and the cluster.
pub struct Options {
    /// Name of the run in the journal, in etcd keys and in file names.
    pub run: String,
    pub seed: u64,
    /// Wall-clock time, for the report.
    pub started: jiff::Timestamp,
    /// Directory on the host for the snapshot that some drills save.
    pub directory: std::path::PathBuf,
    /// Cancelled by Ctrl-C.
    pub cancel: CancellationToken,
    pub kube: Option<Arc<dyn Kube>>,
    /// Needed if the drill has a probe or a client.
    pub application: Option<Arc<dyn Application>>,
    /// Leave out all faults and commands.
    pub is_control: bool,
    /// This control run also serves other faults, so it runs even if its own would have no effect.
    pub is_shared: bool,
    /// The owners of pods and the resources that worked in the control run. The run begins only when they do.
    pub healthy: BTreeSet<String>,
    /// What the control run has seen of each probe, and of the client.
    pub control: Vec<Tally>,
    /// The values that a control run has written just before, with no restore since. They must stay too.
    pub earlier_writes: Vec<u64>,
    /// If not, the run saves the time to look for faults of earlier drills.
    pub may_have_leftovers: bool,
    pub contention: Contention,
    pub progress: Progress,
}

/// Receives each progress line, and what it is about.
pub type Progress = Arc<dyn Fn(Stage, &str) + Send + Sync>;

/// What a progress line is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
    /// The checks before the drill begin.
    Precheck,
    TargetsChosen,
    /// The targets no longer matched the drill's rule, so others were chosen.
    TargetsChanged,
    BaselineMeasured,
    /// This act begins.
    Act(Act),
    /// The fault stays active for this long.
    Hold(Duration),
    Other,
}

/// Why a run returned no record. Except for the last four variants, no fault was injected.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("no fault was injected: {0}")]
    NoTarget(#[from] NoTarget),
    #[error("no fault was injected: the cluster is not healthy: {0}")]
    Unhealthy(String),
    #[error("no fault was injected: the earlier drill {drill} (run {run}) is still active or was not repaired")]
    Active { drill: String, run: String },
    #[error("no fault was injected: found {0}, probably left by an earlier drill")]
    Leftovers(String),
    #[error("no fault was injected: {0}")]
    Injector(#[from] FaultError),
    /// The drill names something that the cluster does not have, or the API did not answer.
    #[error("no fault was injected: {0}")]
    Unusable(Failure),
    #[error("no fault was injected: the application does not work before the fault: {failure}")]
    ApplicationDown { failure: Failure, logs: BTreeMap<String, Vec<String>> },
    #[error(transparent)]
    Log(#[from] FaultLogError),
    #[error("interrupted; no fault was injected")]
    NotStarted,
    #[error("interrupted; the fault was repaired")]
    Interrupted,
    /// The fault stays in the journal. The record covers the run up to the failed repair.
    #[error("the fault could not be repaired: {why}")]
    NotRepaired { why: String, record: Option<Box<Record>> },
    /// The next repair finds nothing to undo and clears it.
    #[error("the fault was repaired, but could not be cleared from the journal: {why}")]
    NotCleared { why: FaultLogError, record: Option<Box<Record>> },
}

/// Begins the progress line of `Stage::Hold`.
pub const HOLDING: &str = "keeping the fault active for";
