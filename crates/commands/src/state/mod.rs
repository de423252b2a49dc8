//! Save, restore and copy a cluster.

pub mod fork;
pub mod snapshot;
