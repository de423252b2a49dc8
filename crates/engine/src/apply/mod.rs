//! Brings a cluster to the state of its plan: `observe` it, compute the missing `steps`, and `run` them. `remove` deletes it.
//! Every step is idempotent and journalled before it changes anything.

mod action;
mod debian;
mod etcd_member;
mod file_rollout;
mod inventory;
mod membership_steps;
pub mod outcome;
mod perform;
pub mod remove;
pub mod render;
mod rollout_effects;
mod run;
mod seeds;
pub mod slow_host;
mod step;
#[cfg(test)]
mod tests;
mod world;

pub use action::{Action, Step};
pub use file_rollout::{await_unit_script, edited_files, observe_files};
pub use inventory::{Inventory, ObservedLeavingNode, ObservedNode, observe};
pub use membership_steps::{etcd_data_lost, seed_steps, steps_before_change};
pub use remove::{Kept, Removed, remove, remove_from_member};
pub use rollout_effects::ensure_registered;
pub use run::{Applied, ApplyError, Failure, mark_finished_steps, run};
pub use seeds::{seed_documents, update_seeds};
pub use step::{only, steps};
pub use world::{StepError, World};
