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
    pub name: HostName,
    pub uri: SshUri,
    pub host_key: HostKey,
    /// Where the other hosts and this computer send its VXLAN packets.
    pub address: Ipv4Addr,
    /// The failure domain. `None`: the host is its own zone.
    pub zone: Option<HostName>,
    /// Shell commands on this computer that cut and restore the host's power, for `drill run --for-real`.
    pub power_off: Option<String>,
    pub power_on: Option<String>,
    /// Set by `host drain`: the host gets no new nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
}

impl HostEntry {
    pub fn zone(&self) -> &HostName {
        self.zone.as_ref().unwrap_or(&self.name)
    }
}

/// Deletes the default directory of the storage pools if it is empty. libvirt creates it with the first pool, but does not delete it.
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

/// Like `in_parallel`. Waits for all items, then returns the first error, if any.
pub fn try_in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> Result<T, HostError> + Sync,
) -> Result<Vec<T>, HostError> {
    in_parallel(items, work).into_iter().collect()
}
