//! The output of the commands in `ktcw_commands::state`.

pub(crate) mod backup;
pub(crate) mod fork;
pub(crate) mod snapshot;
