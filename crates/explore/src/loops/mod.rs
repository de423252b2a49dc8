//! Does the runs of a sweep, a search or a shrinker one after another, all from the same snapshot.

mod budget;
mod observation;
pub mod progress;
mod schedule;
pub mod search;
pub mod shrink;
pub mod sweep;
