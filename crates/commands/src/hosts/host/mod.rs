//! `ktcw-vm host`: manages other physical hosts.

pub mod add;
pub mod drain_and_remove;
pub mod list;
mod open_operations;

pub use ktcw_adapters::hosts::SshUri;
