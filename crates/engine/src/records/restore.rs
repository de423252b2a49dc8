//! What the journal knows about restores of snapshots.

use jiff::Timestamp;
use ktcw_model::step::ClusterStep;
use ktcw_state::journal::{Entry, History, Phase};
use serde_json::Value;
use std::fmt;

/// An unfinished restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenRestore {
    /// Name of the snapshot that was being restored; `?` if the journal does not have it.
    pub snapshot: String,
    /// Only etcd's data is restored, not the VMs.
    pub etcd_only: bool,
}

impl fmt::Display for OpenRestore {
    /// Says what state it may have left.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = if self.etcd_only {
            "API servers may be stopped, and etcd members may have no data"
        } else {
            "VMs may be at different snapshot states"
        };
        write!(f, "the restore of snapshot {} was interrupted: {left}", self.snapshot)
    }
}

/// The last restore, if it is unfinished.
pub fn open_restore(history: &History) -> Option<OpenRestore> {
    let mut open = None;
    for record in &history.records {
        match &record.entry {
            Entry::Step { step, phase: Phase::Begin, detail, .. } if *step == ClusterStep::Restore => {
                let snapshot = detail.get("snapshot").and_then(|name| name.as_str()).unwrap_or("?").to_owned();
                open = Some(OpenRestore { snapshot, etcd_only: is_etcd_only(detail) });
            }
            Entry::Step { step, phase: Phase::Done, .. } if *step == ClusterStep::Restore => open = None,
            _ => {}
        }
    }
    open
}

/// Time of the last restore of all VMs. A restore of etcd's data alone does not count.
pub fn last_restore(history: &History) -> Option<Timestamp> {
    let mut last = None;
    let mut etcd_only = false;
    for record in &history.records {
        match &record.entry {
            Entry::Step { step, phase: Phase::Begin, detail, .. } if *step == ClusterStep::Restore => {
                etcd_only = is_etcd_only(detail)
            }
            Entry::Step { step, phase: Phase::Done, .. } if *step == ClusterStep::Restore && !etcd_only => last = Some(record.at),
            _ => {}
        }
    }
    last
}

/// Reads from the first journal record of a restore whether it concerns etcd only.
fn is_etcd_only(detail: &Value) -> bool {
    detail.get("etcd_only").and_then(Value::as_bool).unwrap_or(false)
}
