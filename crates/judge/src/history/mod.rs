//! Everything that a run has done and observed, without any verdict, and pure queries on it.

pub mod application;
pub mod attempts;
pub mod backup;
pub mod contacts;
pub mod etcd;
pub mod failure;
pub mod host;
pub mod kube;
pub mod log;
pub mod marks;
pub mod note;
mod obstacles;
pub mod ops;
pub mod pods;
pub mod record;
#[cfg(any(test, feature = "testing"))]
pub mod samples;
pub mod step;
pub mod upgrade;
pub mod write_pod;
pub mod writes;
