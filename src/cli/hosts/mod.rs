//! The output of the commands in `ktcw_commands::hosts`.

pub mod host;
pub mod libvirt;
