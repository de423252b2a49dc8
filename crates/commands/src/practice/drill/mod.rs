//! The subcommands of `drill` that work with a cluster. What they share is in `ktcw_drill`, above all its `runner`.

pub mod exec;
pub mod rehearse;
pub mod reports;
pub mod run;
pub mod watch;
