//! The file on each host that holds the encrypted copy of a cluster's directory.

use super::Shell;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::host::HostError;
use ktcw_model::host::Owner;
use ktcw_model::spec::ClusterName;

const DIRECTORY: &str = "/var/lib/libvirt/ktcw-vm";

fn path(owner: &Owner) -> String {
    format!("{DIRECTORY}/{}.{}.age", owner.cluster, owner.instance)
}

/// How often the cluster has been adopted, as far as this host knows.
///
/// # Errors
/// The errors of [`Shell::run`]. A missing or unreadable counter counts as 0.
pub fn adoptions(shell: &Shell, owner: &Owner) -> Result<u32, HostError> {
    let script = format!("cat {}.adoptions 2>/dev/null || echo 0", path(owner));
    Ok(shell.run("read the cluster's state", &script)?.trim().parse().unwrap_or(0))
}

/// Replaces the copy atomically.
///
/// # Errors
/// [`HostError::Script`] if the host knows of more `adoptions`, because another computer has adopted the cluster; nothing changes then.
/// Also the errors of [`Shell::run`]. An incomplete transfer keeps the old copy, but may have updated the number of adoptions.
pub fn write(shell: &Shell, owner: &Owner, adoptions: u32, bytes: &[u8]) -> Result<(), HostError> {
    let variables = format!("directory={DIRECTORY} path={} adoptions={adoptions} length={}", path(owner), bytes.len());
    let script = format!("{variables}\n{}", include_str!("write_state.sh"));
    shell.transfer("store the cluster's state", &script, bytes).map(drop)
}

/// The copies of all clusters that have had this name. They are still encrypted.
///
/// # Errors
/// The errors of [`Shell::run`]. A host without a copy is not an error.
pub fn read_all(shell: &Shell, cluster: &ClusterName) -> Result<Vec<Vec<u8>>, HostError> {
    let script = format!("shopt -s nullglob; for file in {DIRECTORY}/{cluster}.*.age; do base64 --wrap=0 \"$file\"; echo; done");
    Ok(shell.run("read the cluster's state", &script)?.lines().filter_map(|line| STANDARD.decode(line).ok()).collect())
}

/// Deletes the cluster's copy, and the directory if it was the last one.
///
/// # Errors
/// The errors of [`Shell::run`]. A missing copy is not an error.
pub fn remove(shell: &Shell, owner: &Owner) -> Result<(), HostError> {
    let script = format!("rm -f {0} {0}.*; rmdir {DIRECTORY} 2>/dev/null || true", path(owner));
    shell.run("delete the cluster's state", &script).map(drop)
}
