//! Backups that outlive a cluster: `snapshot export` writes one encrypted file, and `snapshot import` creates a cluster from it.
//! A backup has data, not VMs, so it does not depend on the host's CPU, QEMU or networks.

mod archive;
mod export;
mod import;
#[cfg(test)]
mod stored;
mod volumes;

pub use export::export;
pub use import::import;
