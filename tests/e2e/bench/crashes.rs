//! How many more cuts an hour rounds of `crash` give than repeated runs of `power-off`.

use super::judged;
use crate::support::examples::{copy_with_crashes, example};
use crate::support::rig::{Rig, step};
use serde_json::json;

const ROUNDS: u16 = 20;
const RUNS: u16 = 3;

/// Each time includes the restores and the final observations, but not the setup. Redis must pass every cut.
pub(crate) fn rounds_of_crashes_give_six_times_as_many_cuts_as_power_off(rig: &Rig) {
    let place = tempfile::tempdir().expect("a directory");
    let power_off = example("redis/always");
    let crash = copy_with_crashes("redis/always", place.path(), ROUNDS);
    let seconds_for_each = |file: &str, runs: u16, cuts: u16| {
        rig.run(&["drill", "try", file, "--yes"]).exits(0);
        let run = rig.run(&["drill", "run", file, "--yes", "--repeat", &runs.to_string()]);
        step(&run.out);
        run.exits(0).took.as_secs_f64() / f64::from(cuts)
    };
    let crash_s = seconds_for_each(&crash, 1, ROUNDS);
    let power_off_s = seconds_for_each(&power_off, RUNS, RUNS);
    let measured = json!({ "crash_s": crash_s, "power_off_s": power_off_s, "time_dilation": rig.dilation() });
    step(&measured.to_string());
    judged("crashes", measured, &[("time of a crash / time of a power cut", crash_s / power_off_s, 1.0 / 6.0, "")]);
}
