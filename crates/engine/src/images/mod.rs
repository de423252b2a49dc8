//! Gets software onto nodes: add-ons, other versions of Kubernetes and etcd, and container images.

pub mod addons;
pub mod containers;
pub mod progress;
pub mod pull_policy;
pub mod reload;
pub mod sources;
pub mod versions;
