//! Tests the drills' runner, judge, sweeps and searches together, on simulated applications.

#[cfg(test)]
mod simulation;
