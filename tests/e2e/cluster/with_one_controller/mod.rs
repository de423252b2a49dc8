//! The cases that do not depend on the number of controllers. They share a cluster of one controller and two workers, because
//! controllers use most of the CPU time of a small host. `full::forks` and `make conformance` use three.

mod addons;
mod application;
mod conformance;
mod forks;
mod images;
mod services;
mod workloads;

use super::{Cluster, Shape};
use crate::rig::ALL_ADDONS;

const SMALL: Shape = Shape { name: "small", size: &["--etcd", "1", "--workers", "2", ALL_ADDONS] };
const NODES: [&str; 3] = ["controller-0", "worker-0", "worker-1"];

/// Like `cluster::ready`, for the small cluster.
pub(crate) fn ready() -> Cluster {
    Cluster::ready(SMALL)
}
