//! Clusters of other sizes.

use crate::support::kernel_crashes::Consoles;
use crate::support::rig::{Rig, eventually, step, virsh};
use ktcw_engine::Reason;
use std::time::Duration;

/// Brings the cluster up and verifies it.
fn comes_up(rig: &Rig, flags: &[&str]) {
    let before = Consoles::of(rig).crashes();
    let mut up = rig.up(flags);
    if up.code == 1 && Consoles::of(rig).crashes() > before {
        step("a guest's test kernel crashed: running up again to continue, as its error suggests");
        up = rig.up(flags);
    }
    let up = up.exits(0);
    step(&format!("{flags:?}: up took {:.1} s", up.took.as_secs_f64()));
    // All checks passed at the end of `up`, but eight VMs on two cores may stall briefly afterwards.
    eventually("verify is green", Duration::from_secs(180), || rig.not_passing().0 == 0);
}

pub(crate) fn five_controllers_come_up_and_a_third_worker_is_added() {
    let rig = Rig::native("ha5");
    let size = ["--etcd", "5", "--controller-mem", "1152", "--workers"];
    comes_up(&rig, &[&size[..], &["2"]].concat());
    let boots = |rig: &Rig| ["controller-0", "worker-1"].map(|node| rig.on(node, "cat /proc/sys/kernel/random/boot_id"));
    let before = boots(&rig);
    comes_up(&rig, &[&size[..], &["3"]].concat());
    assert_eq!(boots(&rig), before, "adding a worker must not reboot other nodes");
    let nodes = rig.run(&["kubectl", "get", "nodes", "-o", "name"]).exits(0).out;
    assert_eq!(nodes.lines().count(), 3, "{nodes}");
    rig.refuses(&[&["up"], &size[..], &["2"]].concat(), Reason::CannotChange).exits(2).mentions("node remove worker-2");
    rig.run(&["down", "--yes"]).exits(0);
}

pub(crate) fn one_control_plane_on_three_etcd_members_isolated_and_interrupted() {
    let rig = Rig::native("cp1");
    let size = ["--etcd", "3", "--control-planes", "1", "--workers", "1", "--isolated"];
    step("up is killed when the first VM answers SSH, and again when etcd starts");
    let up: Vec<&str> = [&["up"], &size[..], &rig.accel().iter().map(String::as_str).collect::<Vec<_>>()].concat();
    rig.killed_at(&up, "✓ ssh ");
    rig.killed_at(&up, "✓ etcd ");
    comes_up(&rig, &size);
    let xml = virsh(&["net-dumpxml", "ktcw-cp1"]).exits(0).out;
    assert!(!xml.contains("<forward"), "{xml}");
    rig.run(&["down", "--yes"]).exits(0);
}
