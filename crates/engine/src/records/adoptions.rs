//! How often a cluster has been adopted. Its directory and its hosts both have the number, so a computer notices when another one has
//! taken over.

use crate::error::OpError;
use crate::error::reason::Reason;
use ktcw_adapters::hosts::stored_state;
use ktcw_adapters::libvirt::Host;
use ktcw_state::ClusterDir;

/// The file in the cluster's directory that has the number. A cluster that was never adopted has no such file.
pub(crate) const FILE: &str = "adoptions.json";

/// Reads the number from the content of [`FILE`]. A missing or unreadable file counts as zero.
pub(crate) fn parse(file: Option<&[u8]>) -> u32 {
    file.and_then(|bytes| serde_json::from_slice(bytes).ok()).unwrap_or(0)
}

pub(super) fn count(dir: &ClusterDir) -> u32 {
    parse(std::fs::read(dir.path().join(FILE)).ok().as_deref())
}

/// Refuses a cluster that another computer has adopted, because this directory may be outdated. Does nothing for a cluster on this
/// computer.
///
/// # Errors
/// `Reason::Adopted` if a host knows of more adoptions than the directory. `Reason::Unreachable` if a host does not answer, unless the
/// fleet skips such hosts.
pub fn ensure_not_adopted(dir: &ClusterDir, host: &dyn Host) -> Result<(), OpError> {
    let Some(fleet) = host.fleet() else { return Ok(()) };
    let own = count(dir);
    let owner = dir.owner();
    let (known, _) = fleet.on_all(|member| stored_state::adoptions(&member.shell, &owner))?;
    if known.values().all(|adoptions| *adoptions <= own) {
        return Ok(());
    }
    let name = dir.name();
    let path = dir.path().display();
    Err(OpError::usage(format!("another computer has adopted cluster {name}"))
        .reason(Reason::Adopted)
        .left("The cluster was not changed.")
        .hint(format!(
            "to forget it on this computer, delete {path}; after that, ktcw-vm adopt -c {name} --key FILE takes it back"
        )))
}
