//! The output of the commands in `ktcw_commands::access`.

pub(crate) mod image;
pub(crate) mod open;
pub(crate) mod proxy;
pub(crate) mod ssh;
pub(crate) mod tools;
