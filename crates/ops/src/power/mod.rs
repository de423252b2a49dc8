//! The power state of a cluster's VMs: stop, pause, resume and clock correction.
//! Does not create or delete VMs.

pub mod clocks;
pub mod error;
pub mod machines;
pub mod pods;
pub mod rest;
pub mod state;
pub mod stop;

pub use clocks::{
    Shift, clocks_lines, mark_clocks_synced, micros, nodes_to_sync, pending_clock_sync, sync_clocks, sync_clocks_after_boot,
};
pub use error::PowerError;
pub use machines::{Machines, Span, window};
pub use rest::stopped_or_paused;
pub use stop::{
    ShutdownPhase, StopMethod, Stopped, check_quorum_without, finish_stops, interrupted_stops, shutdown_phases, stop,
};

#[cfg(test)]
mod tests;
