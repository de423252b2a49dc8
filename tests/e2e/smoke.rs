//! Boots one VM: the smallest end-to-end test, for `make test`.

use crate::evidence::Remove;
use crate::rig::{Rig, eventually, libvirt_names, mode, step};
use std::time::Duration;

#[test]
fn one_controller_comes_up_is_verified_and_leaves_nothing() {
    let before = libvirt_names();
    let rig = Rig::native("smoke");
    let _guard = Remove(&rig);
    step(&format!("up --etcd 1 --workers 0 ({})", mode()));
    let up = rig.up(&["--etcd", "1", "--workers", "0", "--timings", "--no-verify"]).exits(0);
    step(&up.out);
    step(&format!("up took {:.1} s", up.took.as_secs_f64()));
    // On a busy host a check may report unknown at first, but `verify` must soon pass completely.
    eventually("verify is green", Duration::from_secs(180), || rig.not_passing().0 == 0);
    rig.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), before);
    assert!(!rig.dir().exists());
}
