//! Manage the computers that run VMs.

pub mod adopt;
pub mod host;
pub mod private_libvirt;
