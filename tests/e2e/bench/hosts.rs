//! What several hosts cost: `up` on three simulated hosts against `up` on this computer, and `status` with a dead host. The simulated
//! hosts share this computer's processors and disk, so they encrypt and write three copies of the image where real hosts write one each.

use super::{SIZE, judged, median};
use crate::support::lan::{Lan, THREE};
use crate::support::rig::{Rig, step};
use serde_json::json;

const ROUNDS: usize = 3;

pub(crate) fn three_hosts_are_nearly_as_fast_as_one() {
    let lan = Lan::of(3);
    let rig = Rig::native("bench");
    let timed_up = |hosts: &[&str]| {
        rig.run(&["down", "--yes"]).exits(0);
        rig.up(&[&SIZE[..], hosts].concat()).exits(0).took.as_secs_f64()
    };
    let mut one = Vec::new();
    let mut three = Vec::new();
    // Round 0 fills the caches: it tests KVM and creates the memory images.
    for round in 0..=ROUNDS {
        let local = timed_up(&[]);
        let spread = timed_up(&THREE);
        step(&format!("round {round}: one host {local:.1} s, three hosts {spread:.1} s"));
        one.push(local);
        three.push(spread);
    }
    lan.act("power-off", "nuc1");
    let status: Vec<f64> = (0..5).map(|_| rig.run(&["status"]).exits(0).mentions("nuc1").took.as_secs_f64()).collect();
    lan.act("power-on", "nuc1");
    let figures = [
        ("up on three hosts / up on one", median(&three[1..]) / median(&one[1..]), 1.2, ""),
        ("slowest status with a dead host", status.iter().copied().fold(0.0, f64::max), 5.0, " s"),
    ];
    judged("hosts", json!({ "one_host_s": one, "three_hosts_s": three, "status_s": status }), &figures);
}
