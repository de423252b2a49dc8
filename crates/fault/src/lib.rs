//! Faults: how to choose their targets, inject them, prove that they took effect, and undo them even after a crash.
//! Drills, labs, upgrades and restores of etcd all use them.
//!
//! ```text
//! fault + target ─► choose ─► script ─► journal ─► inject ─► prove ─► repair
//!     `model`                 `kinds`
//! ```

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod active;
#[cfg(test)]
mod catalogue;
pub mod choose;
pub mod etcd;
pub mod harm;
pub mod help;
pub mod inject;
pub mod journal;
pub mod kinds;
pub mod kube;
pub mod model;
pub mod vms;
