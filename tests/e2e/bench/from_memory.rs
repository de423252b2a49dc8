//! What starting from memory saves: the time of `up` and of forks, and the host's memory.

use super::bare_qemu::floor;
use super::{ROUNDS, UP_TIMEOUT, judged, measured_up, median, qemu_memory_gib};
use crate::support::clocks::clocks_are_right;
use crate::support::rig::{Rig, step};
use crate::support::running_drill::CONTROLLERS;
use serde_json::json;
use std::time::Duration;

/// `KTCW_BENCH_ROUNDS`: how often to measure. The first `up` on a host also captures the memory images; the median leaves that
/// out.
pub(crate) fn a_cold_up_and_a_fork() {
    let rounds = std::env::var("KTCW_BENCH_ROUNDS").map_or(ROUNDS, |rounds| rounds.parse().expect("a number"));
    let clusters = ["bench", "copy"].map(Rig::native);
    let [rig, copy] = &clusters;
    let measure = |round| {
        let new = measured_up(rig, UP_TIMEOUT);
        rig.run(&["snapshot", "save", "one"]).exits(0);
        let fork = rig.run(&["fork", "one", "--as", copy.cluster]).exits(0);
        copy.run(&["down", "--yes"]).exits(0);
        let bare_qemu_s = floor(rig, round);
        rig.run(&["down", "--yes"]).exits(0);
        let seconds = json!({
            "ready": new.ready_s, "ssh": new.ssh_s,
            "up": new.whole_s, "fork": fork.took.as_secs_f64(), "bare_qemu": bare_qemu_s,
        });
        step(&seconds.to_string());
        seconds
    };
    let rounds: Vec<_> = (1..=rounds).map(measure).collect();
    let ratio = |of: &str, to: &str| {
        median(&rounds.iter().filter_map(|round| Some(round[of].as_f64()? / round[to].as_f64()?)).collect::<Vec<_>>())
    };
    let figures = [
        ("VMs until SSH / bare QEMU", ratio("ssh", "bare_qemu"), 0.4, ""),
        ("verified fork / cold up", ratio("fork", "up"), 0.2, ""),
    ];
    judged("from-memory", json!({ "rounds_s": rounds }), &figures);
}

/// The original and `clone-1` run; the other eight are paused.
pub(crate) fn ten_clusters() {
    let [rig, running] = ["bench", "clone-1"].map(Rig::native);
    rig.up_with_golden(&["--etcd", "3", "--workers", "0"]).exits(0);
    let first_gib = qemu_memory_gib("bench-", &["Pss:"], 3);
    let forking = rig.run(&["fork", "golden", "--count", "9", "--prefix", "clone-", "--paused"]).exits(0);
    running.run(&["resume"]).exits(0);
    // The measurement is defined at five minutes.
    std::thread::sleep(Duration::from_secs(300));
    let all_gib = qemu_memory_gib("bench-", &["Pss:"], 3) + qemu_memory_gib("clone-", &["Pss:"], 27);
    let running_gib = qemu_memory_gib("clone-1-", &["Private_Clean:", "Private_Dirty:"], 3);

    running.run(&["pause"]).exits(0);
    let resume = |clone: Rig| {
        let took = clone.run(&["resume"]).exits(0).took;
        clocks_are_right(&clone, &CONTROLLERS);
        clone.run(&["pause"]).exits(0);
        took.as_secs_f64()
    };
    let resumes = ["clone-2", "clone-4", "clone-6", "clone-8", "clone-9"].map(Rig::native).map(resume);
    let figures = [
        ("memory of a further clone / first, mean", (all_gib - first_gib) / 9.0 / first_gib, 0.4, ""),
        ("memory of the running clone / first", running_gib / first_gib, 0.4, ""),
        ("slowest verified resume", resumes.into_iter().fold(0.0, f64::max), 5.0, " s"),
    ];
    let measured = json!({
        "first_gib": first_gib, "all_gib": all_gib, "nine_forks_s": forking.took.as_secs_f64(), "resumes_s": resumes,
    });
    step(&measured.to_string());
    judged("ten-clusters", measured, &figures);
}
