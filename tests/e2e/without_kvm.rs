//! What every user without KVM gets: emulation, the image's own kernel and staged starts.

use crate::cluster;
use crate::evidence::Remove;
use crate::excuses::healthy;
use crate::rig::{Rig, mode, step, suite_is};
use crate::writer::{get, put};
use ktcw_ops::Reason;
use serde_json::json;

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
    step("a drill whose target does not exist is refused");
    rig.refuses(&["drill", "run", "leader-kill"], Reason::TooFewControllers).exits(2);
    rig.refuses(&["drill", "run", "kubelet-stop"], Reason::TooFewWorkers).exits(2);
    // With KVM, the tests on three-member clusters cover all of this and more.
    if mode() == "tcg" && !suite_is("full") {
        second_up_pause_and_restore_work(&rig);
    }
    rig.run(&["down", "--yes"]).exits(0);
}

/// The lifecycle operations that take only minutes on emulated VMs.
fn second_up_pause_and_restore_work(rig: &Rig) {
    step("a second up has nothing to do");
    rig.up_changes_nothing(&["--etcd", "1", "--workers", "0"]);
    step("pause and resume");
    assert_eq!(rig.run_json(&["pause"]).exits(0).json()["paused"], json!(["controller-0"]));
    rig.run_json(&["verify"]).exits(3).mentions("machine.running").mentions("ktcw-vm resume");
    rig.run(&["resume"]).exits(0);
    healthy(rig);
    step("a restore discards what was written after the save");
    put(rig, "lab", "before");
    let saved = rig.run(&["snapshot", "save", "one"]).exits(0);
    put(rig, "lab", "after");
    let restored = rig.run(&["snapshot", "restore", "one"]).exits(0);
    assert_eq!(get(rig, "lab"), "before");
    step(&format!("saved in {:.0} s, restored and verified in {:.0} s", saved.took.as_secs_f64(), restored.took.as_secs_f64()));
}
