//! The output of the commands in `ktcw_commands::state`.

pub mod backup;
pub mod fork;
pub mod snapshot;
