//! Reads a running cluster, and changes nothing.

pub mod addon_warnings;
pub mod extensions;
pub mod headline;
pub mod health;
pub mod host_data;
pub mod node_memory;
pub mod observer;
pub mod pending;
pub mod quorum;
pub mod vitals;
