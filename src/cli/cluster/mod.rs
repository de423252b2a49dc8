//! The output of the commands in `ktcw_commands::cluster`.

pub(crate) mod addon;
pub(crate) mod certs;
pub(crate) mod down;
pub(crate) mod node;
pub(crate) mod plan;
pub(crate) mod power;
pub(crate) mod up;
pub(crate) mod upgrade;
pub(crate) mod versions;
