//! Work with a cluster.

pub mod image;
pub mod kubeconfig;
pub mod kubectl;
pub mod open;
pub mod proxy;
pub mod ssh;
