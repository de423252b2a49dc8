//! Runs drills: injects faults into a running cluster, proves that they took effect, and records what follows. `ktcw_judge` judges that.
//!
//! ```text
//! runner ─► run ─┬─ faults (ktcw_fault) ─┬─► the record of the run
//!                └─ workload ────────────┘
//! ```
//!
//! `run` is a single run. It reaches the cluster only through the traits `Injector`, `Kube` and `Application`, so tests can simulate it.
//! The `runner` decides what comes before and after it: the setup of an application, snapshots, and a `control` run. It knows the
//! cluster only as a `testbed`, which `vms` implements.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod control;
pub mod explain;
#[cfg(test)]
mod fake;
pub mod reports;
pub mod run;
pub mod runner;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod testbed;
pub mod vms;
pub mod workload;
