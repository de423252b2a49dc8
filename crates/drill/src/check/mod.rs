//! The checkers. Each is a pure function from the record of a run to checks. A check without data is `unknown`, never `pass`.

pub mod availability;
pub mod data;
pub mod etcd;
pub mod fault;
pub mod host;
pub mod limit;
pub mod pods;
pub mod restarts;
pub mod result;
