//! Failure drills: selecting, running, sweeping, searching and shrinking them, and a watchdog that repairs if the run dies.

pub mod choose;
mod connection;
mod control;
pub mod create;
pub mod exec;
mod for_real;
mod inputs;
mod install;
mod manifests;
pub mod progress;
mod python;
pub mod rehearse;
pub mod reports;
pub mod run;
mod runner;
pub mod search;
mod series;
pub mod setup;
pub mod shrink;
pub mod sweep;
pub mod watchdog;
