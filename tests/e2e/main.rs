//! The VM suite: the real program and real machines. `setup/e2e.sh` starts it in a network namespace with a libvirt of its own,
//! and selects tests by the names of their modules:
//!
//! - `smoke`: one machine, in `make test`.
//! - `cluster`: one test per case on a shared cluster, in `make e2e`; `down` removes it, `bad_input` needs none.
//! - `hosts`: a cluster on three simulated hosts, in `make e2e`.
//! - `image_kernel`: one emulated machine, in `make e2e`. `without_kvm` goes further, and runs only if KVM does not work.
//! - `upgrade`: a cluster with older versions, in `make e2e`.
//! - `full` and `cluster::full`: long runs and other clusters, only in `make e2e-full`, which runs everything else too.
//! - `bench` and `emulated`: `make bench`; `soak`: `make soak`.
//!
//! All other modules are helpers.

#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a test may fail loudly, says what it does, and waits for real machines"
)]

mod bad_input;
mod bench;
mod cluster;
mod down;
mod drill_runs;
mod emulated;
mod evidence;
mod excuses;
mod full;
mod hosts;
mod identities;
mod image_archives;
mod image_kernel;
mod killed_drills;
mod lab_runs;
mod lan;
mod random;
mod rig;
mod running_drill;
mod shop;
mod smoke;
mod soak;
mod upgrade;
mod without_kvm;
mod writer;
