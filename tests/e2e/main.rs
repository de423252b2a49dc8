//! The VM suite: the real program and real VMs. `setup/e2e.sh` starts it in a network namespace with a libvirt of its own,
//! and selects tests by the names of their modules:
//!
//! - `emulated`: the cluster that `make up` creates without KVM. `power_cuts`: Redis on a small one. `kvm`: one VM with KVM.
//!   `bad_input` needs no VM. All are in `make e2e`.
//! - `make e2e-full` adds `cluster` (cases on a shared cluster, which `down` removes), `hosts` (three simulated hosts), `upgrade` (older
//!   versions) and `full` (long runs and other clusters).
//! - `bench`: `make bench`; `soak`: `make soak`.
//!
//! All other modules are helpers. `parts.txt` divides the tests into the parts of `make e2e-full`.

#![expect(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a test may fail loudly, says what it does, and waits for real VMs"
)]

mod bad_input;
mod bench;
mod clocks;
mod cluster;
mod down;
mod drill_runs;
mod emulated;
mod evidence;
mod examples;
mod full;
mod hosts;
mod identities;
mod image_archives;
mod kernel_crashes;
mod kvm;
mod lan;
mod power_cuts;
mod random;
mod registry;
mod rig;
mod running_drill;
mod shop;
mod soak;
mod upgrade;
mod writer;
