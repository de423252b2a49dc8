//! Chooses what to run: the drills that the user names (`choose`), every kind of fault (`sweep`), or schedules of faults (`search`).
//! `scaffold` writes a new drill file.
//!
//! Those modules only decide. `loops` does the runs that they choose, and saves the progress.
//!
//! # Errors
//! The loops share the errors of all operations on a cluster, which [`OpError`](ktcw_engine::error::OpError) describes.

pub mod choose;
pub mod files;
pub mod loops;
mod roles;
pub mod scaffold;
pub mod search;
pub mod sweep;
