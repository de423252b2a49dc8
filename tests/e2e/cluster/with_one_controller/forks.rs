//! A fork of the shared cluster. `full::forks` has the longer cases.

use super::{NODES, ready};
use crate::clocks::clocks_are_right;
use crate::evidence::Remove;
use crate::identities::{all_differ, of_vms};
use crate::rig::{Rig, command, host_seconds, libvirt_names, step};
use crate::writer::{get, put};

#[test]
fn a_fork_continues_from_memory_with_its_own_identities() {
    let (cluster, fork) = (ready(), Rig::native("copy"));
    let (_guard, before) = (Remove(&fork), libvirt_names());
    let forked = cluster.run(&["snapshot", "fork", "golden", "--as", "copy", "--format", "json"]).exits(0);
    step(&format!("forked and verified in {:.1} s", forked.took.as_secs_f64()));
    assert_eq!(forked.json()["from_memory"], true);
    let started = |rig: &Rig| rig.on("controller-0", "systemctl show --value --property InvocationID ktcw-memory");
    let invocation = started(&cluster);
    assert_ne!(invocation, "", "the unit has not run");
    assert_eq!(started(&fork), invocation, "the fork did not boot");

    all_differ([of_vms(&cluster, &NODES), of_vms(&fork, &NODES)].concat());
    clocks_are_right(&fork, &NODES);
    step("podman accepts the new boot ID");
    fork.on("worker-0", "systemctl restart kube-proxy && podman exec kube-proxy true");
    step("the fork's addresses would lead to the original, so `open` forwards a port");
    let seconds = host_seconds(5).to_string();
    let open = [seconds.as_str(), env!("CARGO_BIN_EXE_ktcw-vm"), "open", "-c", "copy", "front", "--format", "json"];
    fork.run(&["kubectl", "create", "service", "nodeport", "front", "--tcp", "80"]).exits(0);
    assert_eq!(command("timeout", &open).first_event()["forwarded"], true);
    put(&fork, "owner", "fork");
    assert_eq!((get(&fork, "owner"), get(&cluster, "owner")), ("fork".into(), String::new()));
    fork.run(&["down", "--yes"]).exits(0);
    assert_eq!(libvirt_names(), before);
    cluster.put_back();
}
