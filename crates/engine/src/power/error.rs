//! Errors of stopping, pausing and resuming VMs.

use crate::error::OpError;
use ktcw_model::host::HostError;
use ktcw_state::journal::JournalError;

#[derive(Debug, thiserror::Error)]
pub enum PowerError {
    #[error(transparent)]
    Host(#[from] HostError),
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
