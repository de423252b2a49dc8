//! Other physical hosts, reached with the user's own `ssh`. libvirt manages their VMs; the shell scripts here do what libvirt cannot.

mod inspect;
pub mod links;
pub mod overlay;
mod resume_guard;
pub mod route;
mod shell;
mod speed;
mod ssh;
pub mod stored_state;
pub mod subnet;

pub use inspect::{SystemFacts, inspect};
pub use resume_guard::ResumeGuard;
pub use shell::Shell;
pub use speed::Cpus;
pub use ssh::{HostKey, SshUri};

use ktcw_model::host::HostError;
use ktcw_model::spec::HostName;
use serde::{Deserialize, Serialize};
use std::net::Ipv4Addr;

/// A host as `host add` has recorded it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct HostEntry {
    /// The name that the user has chosen. It need not be the host's name in DNS.
    pub name: HostName,
    /// How to log in to the host and reach its libvirt.
    pub uri: SshUri,
    /// The pinned key. `ssh` refuses a host that presents another one.
    pub host_key: HostKey,
    /// Where the other hosts and this computer send its VXLAN packets.
    pub address: Ipv4Addr,
    /// The failure domain. Without one, the host is its own zone.
    pub zone: Option<HostName>,
    /// A shell command on this computer that cuts the host's power, for `drill run --for-real`.
    pub power_off: Option<String>,
    /// The command that undoes `power_off`.
    pub power_on: Option<String>,
    /// Whether the host gets no new nodes. `host drain` sets this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
}

impl HostEntry {
    /// The failure domain: the configured zone, or else the host's own name.
    pub fn zone(&self) -> &HostName {
        self.zone.as_ref().unwrap_or(&self.name)
    }
}

/// Deletes the default directory of the storage pools if it is empty. libvirt creates it with the first pool, but does not delete it.
///
/// # Errors
/// The errors of [`Shell::run`]. A directory that is missing or cannot be deleted is not an error.
pub fn remove_empty_pool_root(shell: &Shell) -> Result<(), HostError> {
    shell.run("delete an empty directory", "rmdir /var/lib/libvirt/images/ktcw 2>/dev/null || true").map(drop)
}

/// Runs `work` for all items at once, each on its own thread. Returns the results in the order of the items.
pub fn in_parallel<I: Send, T: Send>(items: impl IntoIterator<Item = I>, work: impl Fn(I) -> T + Sync) -> Vec<T> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}

/// Like [`in_parallel`], for work that can fail.
///
/// # Errors
/// The first error in the order of the items. The work for all other items has still run to its end.
pub fn try_in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T, HostError> + Sync,
) -> Result<Vec<T>, HostError> {
    in_parallel(items, work).into_iter().collect()
}
