//! The path of every user without KVM: emulation, the image's own kernel, staged starts.

use crate::cluster;
use crate::excuses::healthy;
use crate::rig::{Remove, Rig, mode, step, suite_is};
use crate::writer::{get, put};

#[test]
fn a_small_cluster_comes_up_under_emulation_with_the_images_own_kernel() {
    cluster::remove();
    let rig = Rig::emulated("solo-tcg");
    let _guard = Remove(&rig);
    let up = rig.up(&["--etcd", "1", "--workers", "0", "--timings"]).exits(0);
    step(&up.out);
    step(&format!("up took {:.1} s", up.took.as_secs_f64()));
    let plan = rig.plan();
    assert_eq!(plan["resolved"]["accel"]["type"], "tcg");
    assert!(plan["resolved"]["kernel"].is_null(), "the image's own kernel");
    assert_eq!(plan["timers"]["staged"], true);
    assert_eq!(rig.on("controller-0", "swapon --show=name --noheadings"), "/dev/zram0");
    let verify = rig.run(&["verify", "--format", "json"]).exits(0);
    step(&format!("verify under TCG took {:.1} s", verify.took.as_secs_f64()));
    step("a drill whose target is not there is refused");
    rig.run(&["drill", "run", "leader-kill"]).exits(2).says("no fault was injected").says("needs 3 etcd members");
    rig.run(&["drill", "run", "kubelet-stop"]).exits(2).says("no fault was injected").says("needs 1 worker");
    // With KVM, clusters of three members show all of this and more.
    if mode() == "tcg" && !suite_is("full") {
        nothing_to_do_frozen_and_rewound(&rig);
    }
    rig.run(&["down", "--yes"]).exits(0);
}

/// What can be had in minutes of the life of a lab whose machines are emulated.
fn nothing_to_do_frozen_and_rewound(rig: &Rig) {
    step("a second up has nothing to do");
    rig.up(&["--etcd", "1", "--workers", "0"]).exits(0).says("nothing to do");
    step("frozen and woken");
    rig.run(&["pause"]).exits(0).says("1 VM paused");
    rig.run(&["verify"]).exits(3).says("the VM is paused").says("ktcw-vm resume");
    rig.run(&["resume"]).exits(0);
    healthy(rig);
    step("what is written after a save is gone after its restore");
    put(rig, "lab", "before");
    let saved = rig.run(&["snapshot", "save", "one"]).exits(0);
    put(rig, "lab", "after");
    let restored = rig.run(&["snapshot", "restore", "one"]).exits(0);
    assert_eq!(get(rig, "lab"), "before");
    step(&format!("saved in {:.0} s, restored and verified in {:.0} s", saved.took.as_secs_f64(), restored.took.as_secs_f64()));
}
