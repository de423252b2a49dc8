//! One module for each command, in the groups of `ktcw-vm --help`. No command imports another: what they share is in `ktcw_engine`.
//! They print nothing: progress and questions go to a `Frontend`, and results are returned.
//!
//! # Errors
//! Commands return an [`OpError`](ktcw_engine::error::OpError). Its [`Kind`](ktcw_engine::error::Kind) decides the exit code, its
//! [`Reason`](ktcw_engine::error::reason::Reason) names the cause, and `left` says what a failure has left behind. Each function lists
//! its own errors. These are common to many:
//!
//! | when a command | it can fail with |
//! |---|---|
//! | opens a cluster | `Reason::NotFound` for an unknown cluster or node; `Kind::Failed` if its plan, keys or records cannot be read |
//! | locks it | `Kind::Busy` if another command has the lock; `Reason::Adopted` if another computer manages the cluster now |
//! | checks its state | `Reason::Unfinished`, `GoldenOnly`, `NotRunning`, `ActiveFault` or `LabOpen`, as listed in `docs/states.md` |
//! | asks libvirt | `Reason::Unreachable`; `Reason::HostKeyChanged`; `Reason::OtherLibvirt` if `--connect` names the wrong one |
//! | asks the user | `Reason::NeedsTerminal` without a terminal and without `--yes` |
//! | does its work | `Kind::Failed` if libvirt, a node, the API or a write fails; `Kind::Interrupted` after Ctrl-C |
//!
//! A function that returns a report also returns `Ok` if checks in it have failed. The caller must look at the verdict.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod access;
pub mod cluster;
pub mod hosts;
pub mod inspect;
pub mod practice;
pub mod state;
