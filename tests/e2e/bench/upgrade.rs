//! An upgrade compared with a cold `up`, and its gaps compared with those of two drills.

use super::{SIZE, judged, median};
use crate::cases::upgrades::{OLD, upgrade_unless_crashed};
use crate::support::rig::{Rig, step};
use serde_json::{Value, json};

/// Exit code of a drill that proves nothing, for example on a busy host.
const INVALID: i32 = 4;
/// Rounds that may be repeated after a crash of the test kernel.
const CRASHES: usize = 3;

/// `KTCW_UPGRADE_ROUNDS`: how often to upgrade and go back (default: 20). A lost write fails the run.
pub(crate) fn upgrades_there_and_back() {
    let wanted: usize = std::env::var("KTCW_UPGRADE_ROUNDS").map_or(20, |rounds| rounds.parse().expect("a number"));
    let rig = Rig::native("bench");
    let up_s = rig.up(&SIZE).exits(0).took.as_secs_f64();
    let drill = |name| {
        let mut runs = (0..3).map(|_| rig.run_json(&["drill", "run", name]));
        runs.find(|run| run.code != INVALID).expect("a valid run").json()["judgement"]["figures"].take()
    };
    let move_leader_s = write_gap(&drill("move-leader"));
    let kill_s = api_gap(&drill("apiserver-kill"));
    step(&format!("up: {up_s:.1} s; write gap of move-leader: {move_leader_s:.2} s; API gap of apiserver-kill: {kill_s:.2} s"));
    rig.run(&["down", "--yes"]).exits(0);

    let old_up_s = rig.up(&[SIZE, OLD].concat()).exits(0).took.as_secs_f64();
    let round = |number| {
        let there = upgrade_unless_crashed(&rig, &[]);
        let back = rig.run(&["upgrade", "--back", "--yes"]).exits(0);
        let seconds =
            there.map(|there| [there.seconds, back.took.as_secs_f64(), write_gap(&there.figures), api_gap(&there.figures)]);
        step(&format!("round {number}: upgrade, back, write gap and API gap in seconds: {seconds:.2?}"));
        seconds
    };
    let rounds: Vec<[f64; 4]> = (1..=wanted + CRASHES).filter_map(round).take(wanted).collect();
    assert_eq!(rounds.len(), wanted, "the test kernel crashed too often");
    let column = |at: usize| median(&rounds.iter().map(|round| round[at]).collect::<Vec<_>>());
    let figures = [
        ("upgrade / cold up", column(0) / up_s, 1.5, ""),
        ("upgrade --back / cold up", column(1) / up_s, 0.2, ""),
        ("write gap / that of move-leader", column(2) / move_leader_s, 1.0, ""),
        ("API gap / that of apiserver-kill", column(3) / kill_s, 1.0, ""),
    ];
    let measured = json!({ "up_s": [up_s, old_up_s], "drill_gaps_s": [move_leader_s, kill_s], "rounds_s": rounds });
    step(&measured.to_string());
    judged("upgrade", measured, &figures);
}

fn write_gap(figures: &Value) -> f64 {
    seconds(&figures["longest_write_gap"])
}

/// The longest gap of all kinds of probes through the virtual address.
fn api_gap(figures: &Value) -> f64 {
    let windows = figures["api"].as_array().expect("probes").iter().filter(|window| window["endpoint"] == "vip");
    windows.map(|window| seconds(&window["gap"])).reduce(f64::max).expect("probes of the virtual address")
}

fn seconds(gap: &Value) -> f64 {
    let micros = |end: &str| gap[end].as_f64().expect("a time");
    (micros("to") - micros("from")) / 1e6
}
