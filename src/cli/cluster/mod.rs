//! The output of the commands in `ktcw_commands::cluster`.

pub mod addon;
pub mod certs;
pub mod down;
pub mod node;
pub mod plan;
pub mod power;
pub mod up;
pub mod upgrade;
