//! Connects runs to the VMs of a cluster.

pub mod options;
pub mod watchdog;
