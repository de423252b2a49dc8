//! The output of the commands in `ktcw_commands::access`.

mod console;
pub(crate) mod image;
pub(crate) mod kubectl;
pub(crate) mod open;
pub(crate) mod proxy;
pub(crate) mod ssh;
