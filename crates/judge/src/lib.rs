//! Judges the run of a drill. This crate reaches no cluster, so the same record always gets the same verdict.
//!
//! ```text
//! file ─► (a run, in ktcw_drill) ─► history ─► check ─► verdict ─► report
//! ```

pub mod check;
pub mod file;
pub mod history;
pub mod report;
pub mod verdict;
