//! Failure drills: selecting, running and repairing them, and a watchdog that repairs if the run dies.

pub mod application;
pub mod choose;
mod for_real;
pub mod reports;
pub mod run;
pub mod watchdog;
