//! What the runner needs from a cluster. `vms` implements it, and the simulation has a cluster of its own.
//!
//! A testbed only does what it is told. The runner decides what is saved, restored, deleted and run, and in which order.

#![expect(async_fn_in_trait, reason = "a runner stays on its thread, so its futures need not be Send")]

use crate::control::Control;
use crate::reports::RunObserver;
use crate::run::options::{Options, RunError};
use jiff::Timestamp;
use ktcw_engine::error::OpError;
use ktcw_engine::records::snapshot::{Keeper, Name};
use ktcw_engine::snapshot::save::SaveRequest;
use ktcw_judge::file::application::Setup;
use ktcw_judge::file::drill::Drill;
use ktcw_judge::history::record::Record;
use ktcw_judge::report::{Report, RunSummary};
use ktcw_model::plan::Plan;
use std::collections::BTreeMap;

/// A locked cluster on which drills run.
pub trait Testbed: SnapshotStore + Setups {
    /// The cluster's plan.
    fn plan(&self) -> &Plan;

    /// Runs a drill once, from the current state. An error means that the run has not begun.
    async fn run(&self, drill: &Drill, order: RunOrder<'_>) -> Result<Ended, OpError>;

    /// Shows a report to `observer`, and saves it.
    fn publish(&self, observer: &mut dyn RunObserver, report: &Report) -> RunSummary;
}

/// The snapshots of a cluster.
pub trait SnapshotStore {
    /// The complete snapshot with this name, if there is one. Fails if its record is damaged.
    fn find(&self, name: &Name) -> Result<Option<Snapshot>, OpError>;

    /// All snapshots whose records can be read.
    fn list(&self) -> Result<Vec<Snapshot>, OpError>;

    /// The name `wanted` or, if that is in use, the same with a number.
    fn free_name(&self, wanted: &str) -> Result<Name, OpError>;

    /// Whether this snapshot is the last one that any command has saved or restored.
    fn is_latest(&self, name: &Name) -> Result<bool, OpError>;

    /// Readies the cluster for a snapshot from which runs start. Fails if a fault has left something, which would spoil every run.
    async fn prepare_start(&self) -> Result<(), OpError>;

    /// Saves the cluster.
    async fn save(&self, request: &SaveRequest) -> Result<(), OpError>;

    /// Checks that a snapshot can be restored now. Fails with `Reason::Incompatible` if it no longer fits the cluster.
    async fn check_restore(&self, name: &Name) -> Result<Restorable, OpError>;

    /// Restores a snapshot, which discards the current state.
    async fn restore(&self, name: &Name) -> Result<AfterRestore, OpError>;

    /// Deletes a snapshot.
    async fn delete(&self, name: &Name) -> Result<(), OpError>;

    /// Says what the user has changed since the last [`record_no_unsaved_work`](Self::record_no_unsaved_work), if anything.
    async fn unsaved_work(&self) -> Result<Option<String>, OpError>;

    /// Records that the snapshot `origin` has all of the user's work that the cluster has now.
    async fn record_no_unsaved_work(&self, origin: &Name);
}

/// Installs the applications of drills.
pub trait Setups {
    /// Everything that a setup needs from this computer and from the network.
    type Inputs;

    /// Reads the files and the images of a setup. It changes nothing in the cluster.
    async fn read_inputs(&self, drill: &Drill, setup: &Setup) -> Result<Self::Inputs, OpError>;

    /// Deletes the copies of images that `read_inputs` has made.
    fn discard_inputs(&self) -> Result<(), OpError>;

    /// A digest of everything that decides what the setup installs on a snapshot that was `taken` at this time.
    fn digest(&self, inputs: &Self::Inputs, taken: Timestamp) -> Result<String, OpError>;

    /// A digest of the user's loaded images, or `None` if a snapshot that was `taken` at this time has them all.
    fn digest_of_newer_images(&self, taken: Timestamp) -> Result<Option<String>, OpError>;

    /// Downloads what the setup needs, unless that has been done.
    async fn download(&self, inputs: &mut Self::Inputs) -> Result<(), OpError>;

    /// Runs the setup on the cluster as it is now, and waits until the application works.
    async fn install(&self, inputs: &Self::Inputs) -> Result<(), OpError>;

    /// Waits until the cluster is at rest.
    async fn settle(&self) -> Result<(), OpError>;

    /// Pulls the tags of the cluster's pods again, and returns those that may have changed.
    async fn changed_tags(&self, inputs: &Self::Inputs) -> Result<BTreeMap<String, TagChange>, OpError>;

    /// Pulls these tags again on the nodes that have them.
    async fn pull_again(&self, inputs: &Self::Inputs, tags: &[String]) -> Result<(), OpError>;

    /// One of the drill's namespaces that has pods, if there is any.
    async fn namespace_with_pods(&self, drill: &Drill) -> Result<Option<String>, OpError>;

    /// What the user should know about the installed application, one sentence each.
    async fn caveats(&self, drill: &Drill) -> Result<Vec<String>, OpError>;
}

/// What the runner knows about a snapshot.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// Its name in `snapshot list`.
    pub name: Name,
    /// What it was saved for.
    pub note: Option<String>,
    /// When it was saved.
    pub taken: Timestamp,
    /// Whether it is the user's or ours.
    pub keeper: Keeper,
}

/// A snapshot that fits the cluster.
pub struct Restorable {
    /// When it was saved.
    pub taken: Timestamp,
    /// Whether it has other versions of Kubernetes or etcd than the cluster has now.
    pub undoes_upgrade: bool,
}

/// The cluster after a restore.
pub enum AfterRestore {
    /// Runs can start from it.
    Healthy,
    /// It has the state of the snapshot, but also these problems.
    Unhealthy(Vec<String>),
}

/// Why a node's image may no longer be the one that its tag means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TagChange {
    /// The registry has another image under the tag.
    Pushed,
    /// The tag could not be checked.
    Unknown,
}

/// What a run is for.
pub enum Purpose<'a> {
    /// The run has no fault, and shows how the application behaves by itself.
    Control {
        /// Whether it must happen even if the drill's fault would have no effect.
        is_shared: bool,
    },
    /// The run has faults, and is compared with the control run, if there has been one.
    Fault(Option<&'a Control>),
}

/// What the runner has decided about one run.
pub struct RunOrder<'a> {
    /// Chooses the targets.
    pub seed: u64,
    /// Whether it has faults.
    pub purpose: Purpose<'a>,
    /// Whether it must first wait for the cluster, which an earlier run may have left in the middle of its recovery.
    pub must_settle: bool,
    /// Whether it starts from a snapshot. Each was checked for the leftovers of faults before it was saved.
    pub starts_from_snapshot: bool,
    /// What a control run has written just before, with no restore since. A run with faults must still find these values.
    pub earlier_writes: Vec<u64>,
    /// A sentence for the report, which says how to get lost volumes back.
    pub way_back: Option<String>,
}

impl RunOrder<'_> {
    /// Adds these decisions to the `options` that connect a run to its cluster.
    pub fn complete(self, mut options: Options) -> Options {
        options.seed = self.seed;
        options.warnings.extend(self.way_back);
        options.may_have_leftovers = !self.starts_from_snapshot;
        match self.purpose {
            Purpose::Control { is_shared } => {
                options.run.push_str("-control");
                options.is_control = true;
                options.is_shared = is_shared;
            }
            Purpose::Fault(None) => {}
            Purpose::Fault(Some(control)) => {
                options.control = control.tallies.clone();
                options.healthy = control.healthy.clone();
                options.earlier_writes = self.earlier_writes;
            }
        }
        options
    }
}

/// How a run has ended.
pub struct Ended {
    /// Its record, or why it has none.
    pub result: Result<Record, RunError>,
    /// Whether the files that it has needed on the host could be deleted.
    pub cleanup: Result<(), OpError>,
}
