//! Removes the shared cluster and checks that nothing is left.

use crate::cluster::with_one_controller::ready;
use crate::rig::{command, libvirt_names};
use serde_json::{Value, json};

#[test]
fn a_killed_down_is_repeated_and_leaves_nothing() {
    let cluster = ready();
    cluster.run(&["snapshot", "delete", "golden"]).exits(0);
    assert_eq!(cluster.snapshots(), Vec::<Value>::new());
    for disk in cluster.disks() {
        let kept = command("qemu-img", &["snapshot", "-l", "-U", &disk]).exits(0).out;
        assert!(!kept.contains("ktcw."), "{disk}: {kept}");
    }
    // `down` prints the network's name when it gets to the network, after the VMs.
    cluster.killed_at(&["down", "--yes"], &format!("ktcw-{}", cluster.cluster));
    cluster.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), cluster.creation().names_before);
    assert!(!cluster.dir().exists());
    let again = cluster.run_json(&["down", "--yes"]).exits(0).json();
    assert!(["domains", "networks", "pools"].iter().all(|kind| again[*kind] == json!([])), "{again}");
    cluster.removed();
}
