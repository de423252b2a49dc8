//! Brings a cluster to the state of its plan: `observe` it, compute the missing `steps`, and `run` them. `remove` deletes it.
//! Every step is idempotent and journalled before it changes anything.

mod action;
mod debian;
mod etcd_member;
mod file_rollout;
mod inventory;
pub(crate) mod lost_data;
mod membership_steps;
pub mod outcome;
mod perform;
pub mod remove;
pub mod render;
mod rollout_effects;
mod run;
mod seeds;
pub(crate) mod slow_host;
mod step;
mod step_context;
mod step_error;
#[cfg(test)]
mod tests;
mod time_source;
mod world;

pub(crate) use action::Action;
pub use action::ApplyStep;
pub use file_rollout::{await_unit_script, edited_files, observe_files, replace_files};
pub(crate) use inventory::observe;
pub(crate) use inventory::observe_vms;
pub use inventory::{Inventory, ObservedNode};
pub(crate) use membership_steps::{etcd_data_lost, seed_steps, steps_before_change};
pub use remove::{Kept, Removed, remove, remove_from_member};
pub(crate) use rollout_effects::ensure_registered;
pub(crate) use run::mark_finished_steps;
pub use run::{Applied, ApplyError, FailedStep, run};
pub use seeds::{BuildSeedError, seed_documents, update_seeds};
pub(crate) use step::boot_steps;
pub(crate) use step::only;
pub use step::steps;
pub use step_error::StepError;
pub use world::World;
