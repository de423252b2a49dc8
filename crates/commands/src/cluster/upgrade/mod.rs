//! `ktcw-vm upgrade`: changes the versions of a running cluster node by node, under the load of a drill.
//!
//! ```text
//! prepare (target, steps, obstacles) ─► run (snapshot, then `node` for each step, report, verify)
//! ```
//!
//! The stored plan has the versions of each node, and changes with every step. So `start`, `status` and `verify` also work on a cluster
//! that is partly upgraded, and the remaining steps follow from the plan.

mod apis;
mod etcd;
mod node;
mod obstacles;
mod prepare;
mod run;
mod steps;

pub use prepare::{Goal, Prepared, prepare, restore_snapshot};
pub use run::{RunOptions, Upgraded, run};
pub use steps::{UpgradeStep, Wanted};
