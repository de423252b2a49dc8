//! Labs: exercises in which the user repairs a cluster that was broken on purpose, with hints and graded checks. Labs are TOML files in
//! `labs/`, and users can add their own. A `lesson` is a lab that shows its solution step by step. `class` and `board` serve a teacher.
//! The `tour` is a guided walk through a cluster.
//!
//! ```text
//! catalogue ─► draw ─► start ─► inject ─► (the learner repairs) ─► check ─► debrief ─► reset
//!                        └─► attendant: shop, changes ─► logbook ───┴─ quick_checks, harm, trial ─► grade
//! ```
//!
//! # Errors
//! The commands share the errors of all operations on a cluster, which [`OpError`](ktcw_engine::error::OpError) describes.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod attendant;
pub mod board;
pub mod briefing;
pub mod catalogue;
mod changes;
pub mod check;
pub mod class;
mod cluster;
pub mod debrief;
pub mod draw;
pub mod format;
pub mod grade;
mod harm;
pub mod help;
mod inject;
mod inventory;
pub mod lesson;
mod logbook;
pub mod lookup;
pub mod needs;
mod overload;
mod pairs;
pub mod proof;
mod quick_checks;
pub mod records;
pub mod reset;
mod scripts;
pub mod sections;
pub mod shop;
pub mod start;
pub mod templates;
pub mod tour;
mod trial;
mod unattended;
mod validate;

pub use cluster::ensure_attended;
