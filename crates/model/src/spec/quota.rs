//! etcd's quota must fit its disk. A database that reaches the quota only raises an alarm, but a full disk ends the member.

use super::ranges::ETCD_DISK;
use super::sizes::{self, GIB};
use super::{ClusterSpec, Component, Problem, Settings};

/// The argument of etcd that sets the quota.
pub(super) const ARGUMENT: &str = "quota-backend-bytes";

/// What etcd uses if the argument is 0.
const ETCD_DEFAULT: u64 = 2 * GIB;

/// The largest quota for a disk, in bytes. The other 20 % are for the write-ahead log and the file system.
pub(crate) fn largest_etcd_quota(disk_gib: u16) -> u64 {
    u64::from(disk_gib) * GIB / 5 * 4
}

/// The argument's value for etcd, which knows no units.
pub(super) fn in_bytes(value: String) -> String {
    sizes::bytes(&value).map_or(value, |bytes| (bytes as u64).to_string())
}

/// Refuses a quota that does not fit. One that the `existing` cluster already has stays valid, because its disk cannot grow.
pub(super) fn problem(settings: &Settings, disk_gib: u16, existing: Option<&ClusterSpec>) -> Option<Problem> {
    let value = settings.arg(Component::Etcd, ARGUMENT)?;
    if existing.is_some_and(|old| old.vms.etcd_disk_gib == disk_gib && old.settings.arg(Component::Etcd, ARGUMENT) == Some(value))
    {
        return None;
    }
    let largest = largest_etcd_quota(disk_gib);
    let accepted = format!("accepted: up to {largest} ({} MiB)", largest >> 20);
    let message = match value.parse::<u64>() {
        // For etcd, a negative number means that there is no quota.
        Err(_) => format!("--{ARGUMENT} is not a size above 0, such as 1073741824 or \"1GiB\"; {accepted}"),
        Ok(bytes) => {
            let bytes = if bytes == 0 { ETCD_DEFAULT } else { bytes };
            if bytes <= largest {
                return None;
            }
            format!(
                "a quota of {} MiB (--{ARGUMENT}) does not fit etcd's disk of {disk_gib} GiB, which would be full before etcd \
                 raises its alarm; {accepted}, {}",
                bytes >> 20,
                disk_for(bytes)
            )
        }
    };
    Some(Problem { field: Component::Etcd.table(), message })
}

/// Names the smallest disk for a quota.
fn disk_for(quota_bytes: u64) -> String {
    let mut sizes = (ETCD_DISK.low..=ETCD_DISK.high).filter_map(|gib| u16::try_from(gib).ok());
    match sizes.find(|gib| largest_etcd_quota(*gib) >= quota_bytes) {
        Some(gib) => format!("or a new cluster with --etcd-disk {gib}"),
        None => format!("and even the largest disk (--etcd-disk {}) is too small for this one", ETCD_DISK.high),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{RawSpec, parse_config, validate_existing};

    fn with_quota(quota: &str, disk: u16, existing: Option<&ClusterSpec>) -> Result<ClusterSpec, String> {
        let raw = parse_config(&format!("etcd-disk = {disk}\netcd.args.{ARGUMENT} = {quota}")).0;
        validate_existing(&raw, existing).map_err(|problems| problems[0].message.clone())
    }

    #[test]
    fn a_quota_that_does_not_fit_is_refused_with_the_smallest_disk_that_would() {
        for (quota, disk) in [("8589934592", 10), ("'8GiB'", 10), ("'1639Mi'", 3), ("0", 3), ("'50G'", 63)] {
            let error = with_quota(quota, 2, None).expect_err(quota);
            assert!(error.contains("up to 1717986916") && error.ends_with(&format!("--etcd-disk {disk}")), "{error}");
            assert!(with_quota(quota, disk, None).is_ok() && with_quota(quota, disk - 1, None).is_err(), "{quota}");
        }
        assert!(with_quota("1717986916", 2, None).is_ok());
        assert!(with_quota("'1TiB'", 64, None).expect_err("too large").contains("even the largest disk"));
        for unlimited in ["-1", "'much'"] {
            assert!(with_quota(unlimited, 64, None).expect_err(unlimited).contains("not a size above 0"));
        }
    }

    #[test]
    fn etcd_gets_a_quota_in_bytes() {
        let spec = with_quota("'1.5 GiB'", 2, None).expect("fits");
        assert_eq!(spec.settings.args[&Component::Etcd], ["--quota-backend-bytes=1610612736"]);
    }

    #[test]
    fn a_cluster_that_already_has_such_a_quota_keeps_working() {
        let mut stored = with_quota("8589934592", 10, None).expect("fits");
        stored.vms.etcd_disk_gib = 2;
        assert_eq!(validate_existing(&RawSpec::from(&stored), Some(&stored)).as_ref(), Ok(&stored));
        assert_eq!(with_quota("8589934592", 2, Some(&stored)).as_ref(), Ok(&stored));
        assert!(with_quota("'1GiB'", 2, Some(&stored)).is_ok());
        assert!(with_quota("'9GiB'", 2, Some(&stored)).is_err());
    }
}
