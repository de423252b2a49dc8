//! Failure drills: selecting, running and repairing them, and a watchdog that repairs if the run dies.

pub mod choose;
pub mod context;
mod for_real;
pub mod reports;
pub mod run;
pub mod watch;
