//! Finds snapshots by name, and formats their times and durations.

use crate::cluster::locked::LockedCluster;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::records::golden_record;
use crate::records::snapshot::{Name, SnapshotRecord, chosen, invalidation_warning};
use crate::snapshot::vms::SnapshotContext;
use jiff::Timestamp;
use ktcw_state::ClusterDir;
use ktcw_state::journal::Journal;
use std::time::Duration;

/// What a failed save left behind. The snapshot is complete if only resuming the VMs failed.
pub(crate) fn failed_save_leftovers(dir: &ClusterDir, name: &Name) -> String {
    match named(dir, name) {
        Ok(_) => format!("Snapshot {name} was saved"),
        Err(_) => "No snapshot was saved".to_owned(),
    }
}

/// The context for saving and restoring snapshots of a locked cluster.
pub fn context<'a>(
    opened: &'a LockedCluster,
    journal: &'a Journal,
    on_progress: &'a (dyn Fn(&str) + Sync),
) -> SnapshotContext<'a> {
    SnapshotContext { vms: &opened.vms, dir: &opened.session.dir, lock: &opened.lock, journal, on_progress }
}

/// The record of the complete snapshot of that name. Snapshots of etcd alone do not count.
///
/// # Errors
/// `Reason::NotFound`, with the existing names, if it is missing or incomplete. `Kind::Failed` if its record cannot be read.
pub fn named(dir: &ClusterDir, name: &Name) -> Result<SnapshotRecord, OpError> {
    let mut records = Vec::new();
    for (file, record) in dir.load_snapshots::<SnapshotRecord>()? {
        match record {
            Ok(record) => records.push(record),
            Err(error) if file == name.as_str() => {
                let solution = format!("ktcw-vm snapshot delete {name} -c {} deletes it", dir.name());
                return Err(OpError::from(error).hint(solution));
            }
            Err(_) => {}
        }
    }
    let hint = format!("ktcw-vm snapshot list -c {}", dir.name());
    chosen(&records, name).cloned().map_err(|message| OpError::usage(message).reason(Reason::NotFound).hint(hint))
}

/// Formats a time as in `2025-03-01 14:05:09 UTC`.
pub fn shown_time(at: Timestamp) -> String {
    at.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

pub(crate) fn seconds(millis: u64) -> f64 {
    f64::from(u32::try_from(millis).unwrap_or(u32::MAX)) / 1000.0
}

/// Whole milliseconds, rounded down and limited to `u64::MAX`.
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Warns about the snapshots that adding or removing a node makes useless. If the golden snapshot is `renewed` afterwards, it
/// does not count.
///
/// # Errors
/// `Kind::Failed` if the snapshots cannot be listed. Unreadable records are skipped.
pub fn node_change_warning(dir: &ClusterDir, renewed: bool) -> Result<Option<String>, OpError> {
    let records: Vec<SnapshotRecord> = dir.load_snapshots()?.into_iter().filter_map(|(_, record)| record.ok()).collect();
    Ok(invalidation_warning(&records, renewed.then_some(golden_record::NAME)))
}
