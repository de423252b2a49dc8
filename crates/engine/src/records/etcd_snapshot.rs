//! The records of snapshots that have only etcd's data.

use crate::error::OpError;
use crate::records::snapshot::Name;
use jiff::Timestamp;
use ktcw_model::version::Releases;
use ktcw_state::ClusterDir;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Record of one snapshot of etcd.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdSnapshot {
    /// Snapshots of etcd and of the VMs share one set of names.
    pub name: Name,
    /// A free-text description, if one was given.
    pub note: Option<String>,
    /// When it was saved, by this computer's clock.
    pub taken: Timestamp,
    /// Lowest revision of all members before the save: the snapshot has everything up to it.
    pub revision: i64,
    /// Size of the snapshot file.
    pub bytes: u64,
    /// Digest of the whole file in hex. A restore checks it before it deletes any data.
    pub sha256: String,
    /// The versions that wrote the data, if they were recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub releases: Option<Releases>,
    /// The SHA-256 in hex of the API servers' encryption configuration, if it was recorded. The key store has that version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<String>,
}

/// All readable records, sorted by name.
///
/// # Errors
/// `Kind::Failed` if the directory of the snapshots cannot be listed. For single records, see [`unreadable`].
pub fn all(dir: &ClusterDir) -> Result<Vec<EtcdSnapshot>, OpError> {
    Ok(dir.load_etcd_snapshots::<EtcdSnapshot>()?.into_iter().filter_map(|(_, record)| record.ok()).collect())
}

/// Returns a phrase such as `, 2 snapshots of etcd` for the confirmation before the directory is deleted. It is empty if there
/// are no such snapshots, or if they cannot be read.
pub fn count_suffix(dir: &ClusterDir) -> String {
    match dir.load_etcd_snapshots::<EtcdSnapshot>().map_or(0, |all| all.len()) {
        0 => String::new(),
        1 => ", 1 snapshot of etcd".to_owned(),
        n => format!(", {n} snapshots of etcd"),
    }
}

/// Names of unreadable records, each with the reason.
///
/// # Errors
/// `Kind::Failed` if the directory of the snapshots cannot be listed.
pub fn unreadable(dir: &ClusterDir) -> Result<Vec<(String, String)>, OpError> {
    let records = dir.load_etcd_snapshots::<EtcdSnapshot>()?;
    Ok(records.into_iter().filter_map(|(name, record)| Some((name, record.err()?.to_string()))).collect())
}

/// The readable record of that name.
///
/// # Errors
/// The errors of [`all`]. A missing or unreadable record is `Ok(None)`.
pub fn named(dir: &ClusterDir, name: &Name) -> Result<Option<EtcdSnapshot>, OpError> {
    Ok(all(dir)?.into_iter().find(|snapshot| snapshot.name == *name))
}

/// Whether there is a record of that name, readable or not.
///
/// # Errors
/// `Kind::Failed` if the directory of the snapshots cannot be listed.
pub fn exists(dir: &ClusterDir, name: &str) -> Result<bool, OpError> {
    Ok(dir.load_etcd_snapshots::<EtcdSnapshot>()?.iter().any(|(known, _)| known == name))
}

/// Turns a database file into a snapshot, as etcd does.
pub fn with_checksum(mut database: Vec<u8>) -> Vec<u8> {
    database.extend(Sha256::digest(&database));
    database
}

/// Checks the SHA-256 digest that etcd appends to a snapshot.
pub fn has_valid_checksum(bytes: &[u8]) -> bool {
    const PAGE_BYTES: usize = 512;
    const DIGEST_BYTES: usize = 32;
    let Some((data, digest)) = bytes.split_last_chunk::<DIGEST_BYTES>() else { return false };
    // The database consists of whole pages; the digest follows the last one.
    data.len() % PAGE_BYTES == 0 && Sha256::digest(data).as_slice() == digest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_or_changed_etcd_snapshot_is_detected() {
        let data = vec![7u8; 1024];
        let mut whole = data.clone();
        whole.extend(Sha256::digest(&data));
        assert!(has_valid_checksum(&whole));
        for cut in [0, 31, 512, whole.len() - 1] {
            assert!(!has_valid_checksum(&whole[..cut]), "{cut}");
        }
        whole[3] ^= 1;
        assert!(!has_valid_checksum(&whole));
    }
}
