//! Disk space and time that a restore of etcd from a snapshot needs.

use std::time::Duration;

/// The space needed in addition to the snapshot and the restored database: two files of etcd's write-ahead log, which are
/// preallocated with 64 MiB each, and some growth while the revisions are increased.
const EXTRA_BYTES: u64 = 192 << 20;
/// The assumed transfer rate to the slowest node, in bytes per second.
const MIN_BYTES_PER_SECOND: u64 = 4 << 20;
const MIB: u64 = 1 << 20;

/// There is not enough disk space to restore the database. All sizes are in MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "restoring an etcd database of {database} MiB needs {needed} MiB of disk space, but a member has only {available} MiB; accepted: up to {max_database} MiB"
)]
pub struct InsufficientSpace {
    /// The current size of the database, rounded up.
    pub database: u64,
    /// The space for the snapshot, the restored database and a new write-ahead log, rounded up.
    pub needed: u64,
    /// The space that the restore can use, rounded down.
    pub available: u64,
    /// The largest database that would fit.
    pub max_database: u64,
}

/// Checks whether a database of `database` bytes can be restored on a disk with `available` free bytes.
///
/// # Errors
/// [`InsufficientSpace`] if `available` is less than twice the database plus 192 MiB.
pub fn restorable(database: u64, available: u64) -> Result<(), InsufficientSpace> {
    let needed = database.saturating_mul(2).saturating_add(EXTRA_BYTES);
    if needed <= available {
        return Ok(());
    }
    let max_database = available.saturating_sub(EXTRA_BYTES) / 2 / MIB;
    Err(InsufficientSpace {
        database: database.div_ceil(MIB),
        needed: needed.div_ceil(MIB),
        available: available / MIB,
        max_database,
    })
}

/// The timeout for an operation that transfers `bytes`, if it may take `base` for a few bytes.
pub(crate) fn restore_timeout(base: Duration, bytes: u64) -> Duration {
    base + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::restore::ensure_restorable;
    use crate::model::target::NoTarget;

    #[test]
    fn a_restore_needs_twice_the_database_size_and_space_for_the_log() {
        let check = |database: u64, available: u64| restorable(database * MIB, available * MIB);
        // 1900 MiB are free on the default disk of 2 GiB.
        assert_eq!(check(20, 1900), Ok(()));
        assert_eq!(check(854, 1900), Ok(()));
        assert_eq!(check(855, 1900), Err(InsufficientSpace { database: 855, needed: 1902, available: 1900, max_database: 854 }));
        // On a larger disk, the largest database that the quota allows.
        assert_eq!(check(2048, 9000), Ok(()));
        assert_eq!(check(1, 100).expect_err("full").max_database, 0);
        assert!(restorable(u64::MAX, u64::MAX - 1).is_err());
    }

    #[test]
    fn an_unknown_disk_size_is_accepted() {
        assert_eq!(ensure_restorable("disaster-restore", 900 << 20, None), Ok(()));
        assert_eq!(ensure_restorable("disaster-restore", 900 << 20, Some(3 << 30)), Ok(()));
        let error = ensure_restorable("disaster-restore", 900 << 20, Some(1 << 30)).expect_err("no room");
        let why = InsufficientSpace { database: 900, needed: 1992, available: 1024, max_database: 416 };
        assert_eq!(error, NoTarget::NotRestorable { drill: "disaster-restore".to_owned(), why });
        insta::assert_snapshot!(error.to_string());
    }

    #[test]
    fn the_timeout_grows_with_the_size() {
        let base = Duration::from_secs(30);
        assert_eq!(restore_timeout(base, 7), base);
        assert_eq!(restore_timeout(base, 800 << 20), Duration::from_secs(230));
    }
}
