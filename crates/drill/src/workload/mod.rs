//! What runs beside the faults: load, probes and meters. Each runs until it is stopped, and only appends to its history.

pub(crate) mod api_load;
pub mod application;
pub(crate) mod client;
mod context;
pub(crate) mod etcd_keys;
pub(crate) mod etcd_load;
pub(crate) mod final_state;
pub mod host;
pub(crate) mod telemetry;
pub mod world;

pub use client::rehearsal;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, even if it is poisoned. Use it for values that no change leaves half done, such as a history that only grows.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
