//! VMs restored from a memory snapshot generate different random numbers each time.

use super::rig::{Rig, eventually, step};
use std::collections::BTreeMap;
use std::time::Duration;

/// For a minute, draws 16 random bytes every 2 ms into a file in memory, and notes there when the kernel logs that it has
/// reseeded.
const DRAW: &str = "systemd-run --quiet --unit=draw --property=StandardOutput=truncate:/run/draws python3 -u -c '\
import os, time
log = os.open(\"/dev/kmsg\", os.O_RDONLY | os.O_NONBLOCK)
os.lseek(log, 0, os.SEEK_END)
for _ in range(20000):
    try:
        if b\"reseeded due to virtual machine fork\" in os.read(log, 8192): print(\"reseeded\")
    except BlockingIOError:
        pass
    print(os.urandom(16).hex())
    time.sleep(0.002)'";

pub(crate) fn start_drawing(rig: &Rig, nodes: &[&str]) {
    for node in nodes {
        rig.on(node, DRAW);
    }
}

/// What each node has drawn since its kernel reseeded: at least 500 numbers, a second's worth.
pub(crate) fn drawn_since_restore(rig: &Rig, nodes: &[&str]) -> BTreeMap<String, Vec<String>> {
    let of = |node: &&str| {
        let mut values = Vec::new();
        eventually("500 numbers are drawn after the kernel reseeded", Duration::from_secs(40), || {
            let all = rig.on(node, "cat /run/draws");
            values = all.rsplit_once("reseeded\n").map_or_else(Vec::new, |(_, later)| later.lines().map(str::to_owned).collect());
            values.len() >= 500
        });
        ((*node).to_owned(), values)
    };
    nodes.iter().map(of).collect()
}

/// Asserts that two restores of one snapshot have no random number in common.
pub(crate) fn have_nothing_in_common(first: &BTreeMap<String, Vec<String>>, second: &BTreeMap<String, Vec<String>>) {
    for (node, values) in first {
        let again = second[node].iter().filter(|value| values.contains(value)).count();
        step(&format!("{node}: {again} of {} random numbers also appeared after the previous restore", second[node].len()));
        assert_eq!(again, 0, "{node} repeats its random numbers");
    }
}
