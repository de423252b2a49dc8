//! Errors of saving, restoring and deleting snapshots.

use crate::error::OpError;
use crate::error::reason::Reason;
use crate::power::error::PowerError;
use crate::records::snapshot::{Name, listed};
use ktcw_model::host::HostError;
use ktcw_model::spec::{ClusterName, NodeName};
use ktcw_state::StoreError;
use ktcw_state::journal::JournalError;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Power(#[from] PowerError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the journal could not be written: {0}")]
    Journal(#[from] JournalError),
    #[error("snapshot {name} cannot be restored: it does not include the current VM of {}", listed(nodes))]
    MissingParts { cluster: ClusterName, name: Name, nodes: Vec<NodeName> },
}

impl From<SnapshotError> for OpError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Power(error) => error.into(),
            SnapshotError::Host(error) => error.into(),
            SnapshotError::Store(error) => error.into(),
            SnapshotError::Journal(error) => error.into(),
            SnapshotError::MissingParts { ref cluster, ref name, .. } => {
                OpError::host(&error).reason(Reason::Incompatible).left("No changes were made.").hint(format!("ktcw-vm snapshot list -c {cluster} shows which can be restored; ktcw-vm snapshot delete {name} -c {cluster} deletes \
                     this one"))
            }
        }
    }
}
