//! Labs: exercises in which the user repairs a cluster that was broken on purpose, with hints and graded checks. Labs are TOML files in
//! `labs/`, and users can add their own. The `tour` is a guided walk through a cluster.
//!
//! # Errors
//! The commands share the errors of all operations on a cluster, which [`OpError`](ktcw_engine::error::OpError) describes.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod catalogue;
pub mod check_and_hint;
pub mod format;
pub mod grade;
mod inject;
pub mod lookup;
pub mod records;
pub mod reset;
mod scripts;
pub mod start;
pub mod templates;
pub mod tour;
mod validate;
