//! Reads the versions of a member's program, cluster and data, which differ during an upgrade.

use crate::ssh::{Cmd, Guest, run_ok};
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

/// Runs curl on the member's node.
///
/// # Errors
/// The reason if the node or the member does not answer within `deadline`, or the answer lacks a version.
pub async fn versions(guest: &dyn Guest, member: &NodeName, deadline: Duration) -> Result<MemberVersions, String> {
    let curl = "cd /etc/etcd/pki && curl --silent --show-error --fail --max-time 10 \
                --cacert ca.pem --cert client.pem --key client-key.pem https://127.0.0.1:2379/version";
    let output = run_ok(guest, member, Cmd::new(curl, deadline)).await;
    serde_json::from_slice(&output.map_err(|error| error.to_string())?.stdout).map_err(|error| format!("{member}: {error}"))
}
