//! The power state of a cluster's VMs: stop, pause, resume and clock correction.
//! Does not create or delete VMs.

pub mod clocks;
pub mod error;
pub(crate) mod pods;
pub mod state;
pub mod stop;
pub(crate) mod stopped_by_user;
pub mod vms;

pub use clocks::{
    Shift, clocks_lines, fractional_millis, mark_clocks_synced, nodes_to_sync, pending_clock_sync, sync_clocks,
    sync_clocks_after_boot,
};
pub use error::PowerError;
pub(crate) use stop::finish_stops;
pub use stop::{StopMethod, Stopped, interrupted_stops, stop};
pub(crate) use stopped_by_user::stopped_or_paused;
pub use vms::{Span, Vms};

#[cfg(test)]
mod tests;
