//! Data types of drills: the catalogue, targets, scripts of actions, request histories, and the record of a run.
//! Also declares the traits for injecting faults (`injector`) and for observing Kubernetes (`kube`).

pub mod application;
pub mod catalogue;
pub mod clock;
pub mod drill;
#[cfg(test)]
mod files_tests;
pub mod history;
pub mod hosts;
pub mod injector;
pub mod kube;
pub mod packets;
pub mod record;
pub mod restore_limits;
#[cfg(any(test, feature = "testing"))]
pub mod sample_record;
pub mod script;
pub mod script_actions;
pub mod target;
pub mod target_recheck;
pub mod time_bounds;
pub mod upgrade;
pub mod validate;
