//! Finds snapshots by name, and formats their times and durations.

use crate::cluster::locked::LockedCluster;
use crate::error::OpError;
use crate::error::reason::Reason;
use crate::records::snapshot::{Name, SnapshotRecord, chosen, invalidation_warning};
use crate::records::{etcd_snapshot, golden_record};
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

/// Whether a snapshot of the VMs or of etcd has this name, even if its record is incomplete or unreadable.
pub(crate) fn is_in_use(dir: &ClusterDir, name: &str) -> Result<bool, OpError> {
    Ok(dir.load_snapshots::<SnapshotRecord>()?.iter().any(|(known, _)| known == name) || etcd_snapshot::exists(dir, name)?)
}

/// The name `wanted` or, if that is in use, the first free one of `wanted-2`, `wanted-3` and so on.
///
/// # Errors
/// `Kind::Failed` if the snapshots cannot be listed, or the name is not valid.
pub fn free_name(dir: &ClusterDir, wanted: &str) -> Result<Name, OpError> {
    let mut name = wanted.to_owned();
    let mut number = 1;
    while is_in_use(dir, &name)? {
        number += 1;
        name = format!("{wanted}-{number}");
    }
    Name::parse(&name).map_err(OpError::failed)
}

/// Says how far back a time is, as in `2025-03-01 14:05:09 UTC (44 min ago)`.
pub fn how_far_back(then: Timestamp, now: Timestamp) -> String {
    format!("{} ({} ago)", shown_time(then), shown_age(seconds_since(now, then)))
}

/// The whole seconds from `then` to `now`, or 0 if `then` is later.
pub fn seconds_since(now: Timestamp, then: Timestamp) -> i64 {
    now.as_second().saturating_sub(then.as_second()).max(0)
}

/// An age in a readable unit, such as `40 s`, `12 min`, `5 h` or `3 days`.
pub fn shown_age(seconds: i64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7199 => format!("{} min", seconds / 60),
        7200..=172_799 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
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
