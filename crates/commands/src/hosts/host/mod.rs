//! `ktcw-vm host`: manages other physical hosts.

pub mod add;
pub mod evacuate;
pub mod list;
mod lost;

pub use ktcw_clients::hosts::SshUri;
