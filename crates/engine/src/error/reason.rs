//! Why an operation failed, for scripts and tests: unlike the message, a reason is never reworded.

use serde::{Deserialize, Serialize};

/// The cause of an error. It is general where the exit code and the names in the message tell the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The cluster, node, snapshot, file or other thing that was named does not exist.
    NotFound,
    /// The name is already in use.
    AlreadyExists,
    /// The command must ask a question, and has no terminal.
    NeedsTerminal,
    /// Too few etcd members would be left.
    WouldLoseQuorum,
    /// Data that exists only on the node would be deleted.
    WouldLoseData,
    /// The cluster cannot do without the node, or another node is joining or leaving.
    NotRemovable,
    /// An option or a setting of the config file is not accepted.
    InvalidSettings,
    /// `up` cannot make this change to an existing cluster.
    CannotChange,
    /// The host lacks memory or disk space for the cluster, or its names or addresses are in use.
    HostUnfit,
    /// libvirt, a host or a registry does not answer.
    Unreachable,
    /// A host's SSH key is not the expected one.
    HostKeyChanged,
    /// Another computer manages the cluster now.
    Adopted,
    /// The cluster is in another libvirt than the one that was named.
    OtherLibvirt,
    /// A version is not published, or cannot be downloaded.
    Unavailable,
    /// The new version is older than the running one, or too far ahead of it.
    VersionSkew,
    /// A file is incomplete, or its content has changed.
    Damaged,
    /// The snapshot or image is intact, but does not suit this cluster or command.
    Incompatible,
    /// The passphrase does not decrypt the backup, or the recovery key the copy of the state.
    WrongPassphrase,
    /// The command does not work on a fork.
    IsFork,
    /// Only the golden snapshot of the cluster is left.
    GoldenOnly,
    /// VMs are paused or off.
    NotRunning,
    /// An earlier command was interrupted, and must be finished or undone first.
    Unfinished,
    /// The cluster has a fault that `fault repair` removes.
    ActiveFault,
    /// A lab is open.
    LabOpen,
    /// The cluster must be healthy first.
    Unhealthy,
    /// The drill needs more etcd members or control planes.
    TooFewControllers,
    /// The drill needs more workers.
    TooFewWorkers,
    /// The drill needs a cluster on more hosts.
    TooFewHosts,
}
