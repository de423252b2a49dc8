//! Tests of drills on real etcd processes in network namespaces. They need root and an etcd binary.
//! Also tests how the host's firewall and routes affect a cluster's network (`host_network`).
//!
//! `tests/drills_native/run.sh` runs everything, with the tests that measure times first. To run a single drill:
//! `KTCW_DRILL=leader-kill cargo test --test drills_native -- --ignored one`.

#![expect(clippy::disallowed_methods, reason = "tests wait for processes")]

mod caught;
mod checker_speed;
mod cluster;
mod crashes;
mod distribution;
mod driver;
mod faulty_injector;
mod faulty_store;
mod host_network;
mod injector;
mod passes;
mod process;
mod refused;
mod repaired;
mod report_page;
mod runs;
