//! Looks inside a running cluster: what etcd stores, who wrote it, and who must act next.
//!
//! - `store` reads and watches etcd, and decodes its values. It needs no API server.
//! - `write`, `diff`, `writer` and `summary` say what one revision has changed, and who did that.
//! - `awaited` says who must act next on an object.
//! - `show`, `trace` and `proof` are `etcd show`, `trace`, and the new workload of `verify`.
//! - `mirror` keeps the keys, the pods and the latest writes current, for `ui`.

pub mod awaited;
pub mod diff;
pub mod key;
pub mod mirror;
pub mod object;
pub mod proof;
pub mod show;
mod store;
mod summary;
pub mod trace;
pub mod value;
mod write;
pub mod writer;
