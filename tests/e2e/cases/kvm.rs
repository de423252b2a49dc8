//! Shows that KVM still works, with one VM.

use crate::support::rig::{Rig, libvirt_names, mode, step};

pub(crate) fn one_controller_comes_up_is_verified_and_leaves_nothing() {
    let before = libvirt_names();
    let rig = Rig::native("smoke");
    step(&format!("up --etcd 1 --workers 0 ({})", mode().name()));
    let up = rig.up(&["--etcd", "1", "--workers", "0", "--timings"]).exits(0);
    step(&up.out);
    step(&format!("up took {:.1} s", up.took.as_secs_f64()));
    assert_eq!(rig.plan()["resolved"]["accel"]["type"], "kvm");
    assert_eq!(rig.status()["time_dilation"], 1);
    rig.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), before);
    assert!(!rig.dir().exists());
}
