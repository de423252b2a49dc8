//! Opens and locks an existing cluster, and checks whether an operation may run in its state.

pub mod background;
pub mod firewall;
pub mod fork_namespace;
pub mod isolation;
pub mod locked;
pub mod memory_sharing;
pub mod preconditions;
pub mod routes;
pub mod session;
pub mod state_copy;
pub mod tools;
