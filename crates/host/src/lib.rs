//! This computer as a host of VMs: what it needs, how it gets that, and how an ordinary user borrows root's rights.
//!
//! The checkout, the package and `cargo install` all use this code, so they behave alike. Start reading at [`setup`] or at [`root`].

pub mod access;
pub mod apparmor;
pub mod distro;
pub mod error;
pub mod go;
pub mod mirror;
pub mod program;
pub mod qemu;
pub mod requirements;
pub mod root;
pub mod setup;
pub mod sudo;
