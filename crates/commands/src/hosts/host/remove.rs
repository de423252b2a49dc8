//! `ktcw-vm host remove`: forgets a host that no cluster needs.

use super::evacuation::{UNCHANGED, is_being_deleted, is_lost_in};
use ktcw_engine::env::Env;
use ktcw_engine::error::OpError;
use ktcw_engine::error::reason::Reason;
use ktcw_engine::records::host_registry;
use ktcw_engine::records::host_registry::Registry;
use ktcw_model::spec::HostName;

/// Removes a host from the registry, and changes nothing on the host itself.
///
/// # Errors
/// `Reason::NotFound` for an unknown host, `Reason::NotRemovable` if a cluster still needs it, `Kind::Failed` if the registry cannot be
/// read or written.
pub fn forget(env: &Env, host: &HostName) -> Result<(), OpError> {
    let entry = Registry::load(&env.state_dir)?.get(host)?.clone();
    for dir in host_registry::placed_clusters(&env.state_dir)? {
        if host_registry::uses_host(&dir, host) && !(is_lost_in(&dir, host) && is_being_deleted(&dir)?) {
            return Err(OpError::usage(format!("cluster {} uses host {host}", dir.name()))
                .reason(Reason::NotRemovable)
                .left(UNCHANGED)
                .hint(format!("ktcw-vm host drain {host}; if it is gone for good: ktcw-vm host remove {host} --lost")));
        }
    }
    Registry::edit(&env.state_dir, |registry| registry.hosts.retain(|other| other.name != *host))?;
    for (path, ..) in entry.ssh_files(&host_registry::ensure_ssh_dir(&env.state_dir)?) {
        // They are harmless, and exist only if the host was used.
        let _ = std::fs::remove_file(path);
    }
    Ok(())
}
