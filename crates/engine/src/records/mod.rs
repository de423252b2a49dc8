//! What a cluster's directory records: snapshots, restores, upgrades, labs and unfinished changes. Nothing here connects to a VM.

pub mod adoptions;
pub mod etcd_snapshot;
pub mod golden_record;
pub mod host_registry;
pub mod lab;
pub mod restore;
pub mod snapshot;
pub mod unfinished;
pub mod upgrade;
