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

pub use client::rehearsal;
