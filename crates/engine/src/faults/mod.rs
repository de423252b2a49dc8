//! Connects `ktcw_drill` to a cluster. Every operation that changes a cluster first repairs the fault of an interrupted drill.

pub mod context;
pub mod runs;
