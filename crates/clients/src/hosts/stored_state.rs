//! The file on each host that holds the encrypted copy of a cluster's directory.

use super::Shell;
use crate::libvirt::{HostError, Owner};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ktcw_model::spec::ClusterName;

const DIRECTORY: &str = "/var/lib/libvirt/ktcw-vm";

fn path(mark: &Owner) -> String {
    format!("{DIRECTORY}/{}.{}.age", mark.cluster, mark.instance)
}

/// Replaces the copy atomically. If the connection breaks, the old copy stays.
pub fn write(shell: &Shell, mark: &Owner, bytes: &[u8]) -> Result<(), HostError> {
    let (path, length) = (path(mark), bytes.len());
    let script = format!(
        "umask 077; mkdir -p {DIRECTORY}; part={path}.$$; trap 'rm -f \"$part\"' EXIT\n\
         cat >\"$part\"; [ \"$(stat -c %s \"$part\")\" = {length} ]; sync \"$part\"; mv \"$part\" {path}; sync {DIRECTORY}"
    );
    shell.transfer("store the cluster's state", &script, bytes).map(drop)
}

/// The copies of all clusters that have had this name.
pub fn read_all(shell: &Shell, cluster: &ClusterName) -> Result<Vec<Vec<u8>>, HostError> {
    let script = format!("shopt -s nullglob; for file in {DIRECTORY}/{cluster}.*.age; do base64 --wrap=0 \"$file\"; echo; done");
    Ok(shell.run("read the cluster's state", &script)?.lines().filter_map(|line| STANDARD.decode(line).ok()).collect())
}

/// Idempotent. The directory goes with the last copy.
pub fn remove(shell: &Shell, mark: &Owner) -> Result<(), HostError> {
    let script = format!("rm -f {0} {0}.*; rmdir {DIRECTORY} 2>/dev/null || true", path(mark));
    shell.run("delete the cluster's state", &script).map(drop)
}
