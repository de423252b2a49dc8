//! Installs the user's application in a cluster (`setup`), and reaches it.
//!
//! A run knows only the trait in `interface`. `access` implements it for VMs, and `network` carries the connections of the user's programs.

pub mod access;
pub mod interface;
pub mod network;
pub mod secrets;
pub mod setup;
mod user_program;
pub mod working;
mod yaml_errors;
