//! The image's own kernel, which users get. The other tests do not boot it on a host that needs the test kernel.

use crate::cluster;
use crate::evidence::Remove;
use crate::rig::Rig;
use ktcw_model::spec::NodeName;
use ktcw_model::step::NodeStep;

/// Stops before the control plane, which takes minutes under emulation. `without_kvm` waits for it.
#[test]
fn the_images_own_kernel_boots_under_emulation_and_runs_etcd() {
    cluster::remove();
    let rig = Rig::emulated("own-kernel");
    let _guard = Remove(&rig);
    rig.killed_in(&["up", "--etcd", "1", "--workers", "0", "--accel", "tcg"], NodeStep::Apiserver.of(&NodeName::controller(0)));
    assert!(rig.plan()["resolved"]["kernel"].is_null(), "the image's own kernel");
    assert_eq!(rig.on("controller-0", "podman inspect --format '{{.State.Status}}' etcd"), "running");
    assert_eq!(rig.on("controller-0", "swapon --show=name --noheadings"), "/dev/zram0");
    rig.run(&["down", "--yes"]).exits(0);
}
