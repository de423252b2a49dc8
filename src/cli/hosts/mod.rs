//! The output of the commands in `ktcw_commands::hosts`.

pub(crate) mod host;
pub(crate) mod libvirt;
pub(crate) mod setup;
