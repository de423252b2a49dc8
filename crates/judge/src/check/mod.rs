//! The checkers. Each is a pure function from the record of a run to checks. A check without data is `unknown`, never `pass`.

pub mod availability;
pub mod backup;
pub mod coverage;
pub(crate) mod data;
pub mod etcd;
pub mod excuse;
pub(crate) mod fault;
pub(crate) mod host;
pub mod id;
pub mod incidents;
pub(crate) mod limit;
pub(crate) mod pods;
pub mod recovery_point;
pub mod restarts;
pub mod result;
