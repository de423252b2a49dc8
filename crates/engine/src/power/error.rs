//! Errors of stopping, pausing and resuming VMs.

use crate::error::OpError;
use ktcw_model::host::HostError;
use ktcw_state::journal::JournalError;

/// Why an operation on several VMs failed. Some of them may already be in the new state.
#[derive(Debug, thiserror::Error)]
pub enum PowerError {
    /// A host is unreachable, or a call to libvirt failed.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The start or end of a step could not be recorded, for example on a full disk.
    #[error("the journal could not be written: {0}")]
    Journal(#[from] JournalError),
}

impl From<PowerError> for OpError {
    fn from(error: PowerError) -> Self {
        match error {
            PowerError::Host(error) => error.into(),
            PowerError::Journal(error) => error.into(),
        }
    }
}
