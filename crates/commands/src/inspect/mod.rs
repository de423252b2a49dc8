//! Inspect a cluster.

pub mod doctor;
pub mod list;
pub mod logs;
pub mod status;
pub mod support;
pub mod top;
pub mod verify;
