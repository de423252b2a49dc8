//! Failpoints: places where a test can abort the process, before and after every journal record, file write and effect of a fake.
//! Tests can also simulate a full disk or an exceeded quota. All of this needs the feature `testing`.
//!
//! Environment variables:
//! - `KTCW_FAIL_AT`: where to abort. `17` is the 17th journal failpoint, `file:17` the 17th file failpoint, `effect:17` the 17th
//!   effect of a fake, and `journal:NAME` or `file:NAME` the first failpoint with that name.
//! - `KTCW_FAIL_COUNT=PATH`: append a line `class:name` to this file for every failpoint reached, so that a test can list them.
//! - `KTCW_FAIL_LOOK=DIR`: add a tab and a fingerprint of this directory to each of those lines.

#[cfg(any(test, feature = "testing"))]
mod armed;
#[cfg(any(test, feature = "testing"))]
pub use armed::{at, full_from, over_quota_from, unwind_at, without_failpoints};

/// The kind of operation at a failpoint. Failpoints are numbered within their class.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The points before and after a record is appended to the journal.
    Journal,
    /// Between the steps of a change to files, such as before and after the rename of an atomic write.
    File,
    /// A change made by a fake, such as the fake libvirt. Only exists in tests.
    Effect,
}

/// Marks a failpoint.
#[cfg(not(any(test, feature = "testing")))]
pub fn at(_: Class, _: &str) {}

/// Call this before a write. Fails if a test simulates a full disk.
pub(super) fn check_space() -> std::io::Result<()> {
    #[cfg(any(test, feature = "testing"))]
    armed::check_space()?;
    Ok(())
}
