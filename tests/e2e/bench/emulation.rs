//! The processor time that an idle cluster takes without KVM.

use super::{SIZE, judged, qemu_processes, usage};
use crate::support::rig::Rig;
use serde_json::json;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

pub(crate) fn an_idle_cluster_takes_a_quarter_of_a_core() {
    let rig = Rig::emulated("bench");
    let up_s = rig.up_with_golden(&SIZE).exits(0).took.as_secs_f64();
    // The load is defined as that of the second and third minute.
    std::thread::sleep(MINUTE);
    let cpu_s = || qemu_processes("bench-", 5).into_iter().map(|pid| usage(pid).expect("it runs").0).sum::<f64>();
    let before = cpu_s();
    std::thread::sleep(MINUTE * 2);
    let idle_cores = (cpu_s() - before) / (MINUTE * 2).as_secs_f64();
    judged("emulation", json!({ "up_s": up_s, "time_dilation": rig.dilation() }), &[("idle 3 + 2", idle_cores, 0.25, " cores")]);
}
