//! Typed adapters for external systems: libvirt, other hosts, SSH on the nodes, etcd, and the Kubernetes API.
//! Includes fakes for the tests of other crates.

#![cfg_attr(test, expect(clippy::disallowed_methods, reason = "tests start processes, sleep and read the clock"))]

pub mod etcd;
pub mod faketime;
pub mod hosts;
pub mod ksm;
pub mod kube;
pub mod libvirt;
pub mod netns;
pub mod ssh;
pub mod tls;
