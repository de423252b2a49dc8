//! Failure drills: inject faults into a running cluster, prove that they took effect, measure the effects and judge them.
//! One engine runs the catalogue, users' files, sweeps and searches. Data flows one way:
//!
//! ```text
//! file, sweep, search ─► schedule ─► run ─┬─ faults (ktcw_fault) ─┬─► history ─► check ─► verdict ─► report
//!                          data           └─ workload ────────────┘     data      pure
//! ```
//!
//! A run reaches the cluster only through the traits `Injector`, `Kube` and `Application`, so tests can simulate it.
//! `access`, `network` and `runs` connect it to real VMs. The commands drive a `runner`, which does the `setup` of an application, the
//! control run and the runs with faults. `series` has what sweeps, searches and shrinking add to that.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod access;
pub mod check;
pub mod choose;
#[cfg(test)]
mod fake;
pub mod file;
pub mod history;
pub mod network;
pub mod report;
mod roles;
pub mod run;
pub mod runner;
pub mod runs;
pub mod scaffold;
pub mod search;
pub mod series;
pub mod setup;
#[cfg(test)]
mod simulation;
pub mod sweep;
mod user_program;
pub mod verdict;
pub mod workload;
