//! One module for each command, in the groups of `ktcw-vm --help`. No command imports another: what they share is in `ktcw_engine`.
//! They print nothing: progress and questions go to a `Frontend`, and results are returned.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod access;
pub mod cluster;
pub mod hosts;
pub mod inspect;
pub mod practice;
pub mod state;
