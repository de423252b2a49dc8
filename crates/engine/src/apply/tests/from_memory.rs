//! `up` with memory images: their capture, their use, and crashes during both.

use super::killed::{MEMORY_IMAGES, TestHost, owner, planned};
use ktcw_adapters::libvirt::{Domains, Snapshots};
use ktcw_state::crash::{entries, for_each_point, summary, temp_dir};
use std::path::Path;

fn host_with_memory_images(at: &Path) -> TestHost {
    let test_host = TestHost::fresh(at);
    std::fs::create_dir(at.join(MEMORY_IMAGES)).expect("a directory");
    test_host
}

/// The content of the captured disks.
fn images(test_host: &TestHost) -> Vec<String> {
    let files = entries(&test_host.0.join(MEMORY_IMAGES));
    files.iter().map(|file| std::fs::read_to_string(file).expect("a fake disk")).collect()
}

/// Asserts that no VM has kept the command line or the snapshot of a capture.
fn assert_ordinary_vms(test_host: &TestHost, about: &str) {
    let host = test_host.lab().host.clone();
    let plan = planned();
    let owner = owner(&test_host.dir());
    for node in &plan.nodes {
        assert!(host.console_tail(&plan.storage, &node.domain, 1).expect(about).ends_with("login:"), "{about}: {}", node.name);
        assert!(host.snapshots(&node.domain, &owner).expect(about).is_empty(), "{about}: {}", node.name);
    }
}

#[test]
fn with_a_damaged_image_vms_boot_and_the_next_cluster_captures_a_new_one() {
    let place = temp_dir();
    let test_host = host_with_memory_images(&place.path().join("host"));
    test_host.comes_up("with a capture");
    assert_eq!(images(&test_host).len(), 5, "three disks of the controller, two of the worker");
    test_host.down().expect("deleted");

    entries(&test_host.0.join(MEMORY_IMAGES)).iter().for_each(|file| std::fs::write(file, "damaged").expect("written"));
    test_host.comes_up("with damaged images");
    assert_ordinary_vms(&test_host, "with damaged images");
    assert_eq!(images(&test_host), [""; 0]);
    test_host.down().expect("deleted");

    test_host.comes_up("with another capture");
    assert_eq!(images(&test_host).len(), 5);
}

#[test]
fn after_a_crash_during_a_capture_or_load_up_completes_and_down_deletes_the_cluster() {
    let place = temp_dir();
    let fresh = host_with_memory_images(&place.path().join("fresh"));
    let before = fresh.lab().host_seen();
    let mut points = fresh.copied(&place.path().join("counted")).points("up");
    // Skip file writes: they are keys and plans, which the tests in `killed` cover.
    points.retain(|point| !point.starts_with("file:"));
    assert!(points.len() > 60, "{}", points.len());
    for_each_point(&points, |point, at| {
        let cut = fresh.copied(&at.join("cut"));
        let about = format!("up killed at {point}");
        assert!(cut.killed("up", point), "up passes {point}");
        cut.copied(&at.join("down")).goes_down(&before, &about);
        cut.comes_up(&about);
        assert_ordinary_vms(&cut, &about);
    });
    println!("{}", summary("up from memory", &points));
}
