//! The end of the shared cluster: nothing of it is left.

use crate::cluster::{disks, ready};
use crate::rig::{command, libvirt_names};

#[test]
fn a_killed_down_is_repeated_and_leaves_nothing() {
    let cluster = ready();
    cluster.run(&["snapshot", "delete", "golden"]).exits(0);
    cluster.run(&["snapshot", "list"]).exits(0).says("no snapshots");
    for disk in disks() {
        let kept = command("qemu-img", &["snapshot", "-l", "-U", &disk]).exits(0).out;
        assert!(!kept.contains("ktcw."), "{disk}: {kept}");
    }
    cluster.killed_at(&["down", "--yes"], "deleting network");
    cluster.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), cluster.creation().names_before);
    assert!(!cluster.dir().exists());
    cluster.run(&["down", "--yes"]).exits(0).says("nothing to do");
    cluster.removed();
}
