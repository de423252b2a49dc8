//! Errors of saving, restoring and deleting snapshots.

use crate::error::OpError;
use crate::error::reason::Reason;
use crate::power::error::PowerError;
use crate::records::snapshot::{Name, listed};
use ktcw_model::host::HostError;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_state::StoreError;
use ktcw_state::journal::JournalError;

/// Why a snapshot of the VMs could not be saved, restored, listed or deleted.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A call that is made for all VMs failed. It may have succeeded for some of them.
    #[error(transparent)]
    Power(#[from] PowerError),
    /// A host or its libvirt could not be asked, or a host may have resumed its VMs too early.
    #[error(transparent)]
    Host(#[from] HostError),
    /// A file in the cluster's directory could not be read, written or deleted.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The start or end of a step could not be recorded, for example on a full disk.
    #[error("the journal could not be written: {0}")]
    Journal(#[from] JournalError),
    /// Some VMs do not have the snapshot, for example because they were recreated. No VM was reverted.
    #[error("snapshot {name} cannot be restored: it does not include the current VM of {}", listed(nodes))]
    MissingParts {
        /// The cluster, which the commands in the hint name.
        cluster: ClusterName,
        /// The snapshot that was asked for.
        name: Name,
        /// The nodes whose VMs lack it; at least one.
        nodes: Vec<NodeName>,
    },
}

impl From<SnapshotError> for OpError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Power(error) => error.into(),
            SnapshotError::Host(error) => error.into(),
            SnapshotError::Store(error) => error.into(),
            SnapshotError::Journal(error) => error.into(),
            SnapshotError::MissingParts { ref cluster, ref name, .. } => {
                let hint = format!(
                    "ktcw-vm snapshot list -c {cluster} shows which can be restored; ktcw-vm snapshot delete {name} -c {cluster} \
                     deletes this one"
                );
                OpError::host(error).reason(Reason::Incompatible).left("No changes were made.").hint(hint)
            }
        }
    }
}
