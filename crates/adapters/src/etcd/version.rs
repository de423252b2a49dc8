//! Reads the versions of a member's program, cluster and data, which differ during an upgrade.

use crate::ssh::{Cmd, Guest, GuestError, run_ok};
use ktcw_model::spec::NodeName;
use ktcw_model::version::Version;
use serde::Deserialize;
use std::time::Duration;

/// The answer of `GET /version`.
#[derive(Deserialize)]
pub struct MemberVersions {
    /// The version of the running program.
    #[serde(rename = "etcdserver")]
    pub server: Version,
    /// The oldest minor version among the members. It rises a few seconds after the last member is upgraded.
    #[serde(rename = "etcdcluster")]
    pub cluster: Version,
    /// The format of the member's data. It follows the cluster version.
    pub storage: Version,
}

/// Why the versions of a member are unknown.
#[derive(Debug, thiserror::Error)]
pub enum VersionsError {
    /// The node or its member did not answer in time.
    #[error(transparent)]
    Guest(#[from] GuestError),
    /// The answer lacks a version.
    #[error("{member}: {source}")]
    Invalid {
        /// The member that answered.
        member: NodeName,
        /// The parser's error.
        source: serde_json::Error,
    },
}

/// Asks a member for its versions, with curl on its node.
pub async fn versions(guest: &dyn Guest, member: &NodeName, deadline: Duration) -> Result<MemberVersions, VersionsError> {
    let curl = "cd /etc/etcd/pki && curl --silent --show-error --fail --max-time 10 \
                --cacert ca.pem --cert client.pem --key client-key.pem https://127.0.0.1:2379/version";
    let output = run_ok(guest, member, Cmd::new(curl, deadline)).await?;
    serde_json::from_slice(&output.stdout).map_err(|source| VersionsError::Invalid { member: member.clone(), source })
}
