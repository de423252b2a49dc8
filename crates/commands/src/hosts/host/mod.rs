//! `ktcw-vm host`: manages other physical hosts.

pub mod add;
pub mod evacuation;
pub mod list;
pub mod remove;

pub use ktcw_adapters::hosts::SshUri;
