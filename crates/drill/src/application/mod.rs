//! Drills that judge the user's application instead of etcd. They use the same faults, proofs, journal and repair as all drills.
//!
//! ```text
//! probes and client ── through `access` ──► the application ◄── `timeline` of faults and commands
//!                      `run` records all of it ─► `judge` ─► `report`
//! ```

pub mod access;
mod client;
pub mod judge;
pub mod lost_writes;
pub mod probes;
pub mod record;
pub mod report;
pub mod run;
#[cfg(any(test, feature = "testing"))]
pub mod sample;
pub mod sweep;
pub mod targets;
#[cfg(test)]
mod tests;
mod timeline;
pub mod watch;

/// What `drill new` writes.
pub const TEMPLATE: &str = include_str!("template.toml");
