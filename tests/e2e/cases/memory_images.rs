//! What `up` does if the memory image for new VMs cannot be used.

use crate::support::rig::{JSON, Rig, image_programs, mode};
use ktcw_runner::Mode;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

fn memory_images() -> BTreeSet<PathBuf> {
    let directory = Path::new(&image_programs()).with_file_name("memory");
    std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.expect("an entry").path()).collect()
}

/// Creates and deletes a cluster. Returns whether its VM started from memory.
fn starts_from_memory(rig: &Rig) -> bool {
    // No other test uses this disk size, so the VM has a memory image of its own. The image also depends on the factor.
    let factor = if mode() == Mode::Tcg { "4" } else { "1" };
    let flags = ["--etcd", "1", "--workers", "0", "--root-disk", "11", "--time-dilation", factor, "--timings"];
    let summary = rig.up(&[&flags[..], &JSON].concat()).exits(0).last_event();
    rig.run(&["down", "--yes"]).exits(0);
    let has_step = |name: &str| summary["timings"].as_array().expect("timings").iter().any(|timing| timing["step"] == name);
    let loaded = has_step("load memory image controller-0");
    assert_ne!(loaded, has_step("no usable memory image, booting controller-0"), "{summary}");
    loaded
}

/// Deletes all memory images but these, so that a failed run does not spoil the next one.
struct KeepOnly(BTreeSet<PathBuf>);

impl Drop for KeepOnly {
    fn drop(&mut self) {
        memory_images().difference(&self.0).for_each(|file| drop(std::fs::remove_file(file)));
    }
}

pub(crate) fn a_damaged_memory_image_is_deleted_and_the_vm_boots() {
    let rig = Rig::native("damaged");
    let others = KeepOnly(memory_images());
    assert!(starts_from_memory(&rig));

    let own: Vec<PathBuf> = memory_images().difference(&others.0).cloned().collect();
    let root = own.iter().max_by_key(|file| file.metadata().expect("a file").len()).expect("a new memory image");
    // The disk stays valid, and only QEMU notices that the saved state has lost its magic number.
    let magic = std::fs::read(root).expect("read").windows(8).position(|bytes| bytes == b"QEVM\0\0\0\x03").expect("saved state");
    std::fs::File::options().write(true).open(root).and_then(|file| file.write_all_at(b"none", magic as u64)).expect("written");

    assert!(!starts_from_memory(&rig));
    assert_eq!(memory_images(), others.0);
}
