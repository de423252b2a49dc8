//! Tests that are scripts or other test programs. They create their own namespaces.

use crate::support::rig::{ROOT, image_programs, mode};
use ktcw_runner::Mode;
use std::path::Path;
use std::process::Command;

#[track_caller]
fn succeeds(command: &mut Command) {
    let status = command.current_dir(ROOT).status().expect("it starts");
    assert!(status.success(), "{command:?} ended with {status}");
}

fn script(path: &str) -> Command {
    Command::new(Path::new(ROOT).join(path))
}

/// `tests/libvirt_real.rs`, with a libvirtd that it kills.
pub(crate) fn the_libvirt_client_works_with_a_real_daemon() {
    let mut cargo = Command::new("cargo");
    cargo.args(["test", "--locked", "--workspace", "--offline", "--test", "libvirt_real", "--", "--ignored", "--nocapture"]);
    cargo.env("KTCW_TEST_KERNEL_TCG", Path::new(&image_programs()).with_file_name("vmlinuz")).env_remove("KTCW_TEST_KERNEL");
    if mode() == Mode::KvmTestKernel {
        cargo.env("KTCW_TEST_KERNEL", std::env::var(Mode::KERNEL_VARIABLE).expect("set by the runner"));
    }
    succeeds(&mut cargo);
}

pub(crate) fn drills_work_on_etcd_processes() {
    succeeds(script("tests/drills_native/run.sh").arg("test"));
}

pub(crate) fn the_clients_work_with_their_real_servers() {
    succeeds(&mut script("tests/clients/run.sh"));
}

pub(crate) fn the_package_works_without_a_checkout() {
    succeeds(&mut script("tests/e2e/installed.sh"));
}

pub(crate) fn builds_are_reproducible() {
    succeeds(&mut script("tests/e2e/rebuild.sh"));
}
