//! Runs drills that must pass, on a healthy cluster.

use super::body::{self, Cause};
use super::kernel_crashes::healthy;
use super::rig::{Finished, Rig, step};
use ktcw_fault::model::fault::Fault;
use ktcw_judge::verdict::DrillOutcome;
use serde_json::Value;

/// Runs a drill that must pass and returns its table row.
pub(crate) fn drilled(rig: &Rig, name: &str) -> String {
    in_figures(name, &passing_report(rig, name, &[])["judgement"]["figures"])
}

/// Runs a drill that must pass and returns its report.
pub(crate) fn passing_report(rig: &Rig, name: &str, flags: &[&str]) -> Value {
    healthy(rig);
    let ran = rig.run_json(&[&["drill", "run", name], flags].concat());
    // A run that exited before the drill started has no report.
    let report: Value = serde_json::from_str(&ran.out).unwrap_or_default();
    step(&format!("{name}: {} {}", report["judgement"]["result"], report["judgement"]["reasons"]));
    expect_verdict(&ran, DrillOutcome::Pass);
    assert_eq!(report["judgement"]["result"], "pass", "{name}");
    assert_eq!(report["judgement"]["figures"]["lost_acknowledged_writes"], 0, "{name}");
    assert_eq!(report["record"]["environment"]["cluster"], rig.cluster);
    report
}

/// Formats a run's figures as a table row.
pub(crate) fn in_figures(name: &str, figures: &Value) -> String {
    let ms = |value: Option<u64>| value.map_or("–".to_owned(), |us| format!("{} ms", us / 1000));
    let gap = &figures["longest_write_gap"];
    let length = gap["to"].as_u64().zip(gap["from"].as_u64()).map(|(to, from)| to - from);
    format!(
        "{name:24} gap {:>9}, new leader {:>9}, all back {:>9}, lost {}",
        ms(length),
        ms(figures["time_to_new_leader_us"].as_u64()),
        ms(figures["time_to_full_membership_us"].as_u64()),
        figures["lost_acknowledged_writes"]
    )
}

/// Asserts the exit code of a verdict. The runner repeats the test once if the run was INVALID instead.
#[track_caller]
pub(crate) fn expect_verdict(run: &Finished, verdict: DrillOutcome) {
    let code = match verdict {
        DrillOutcome::Pass => 0,
        DrillOutcome::Fail => 3,
        DrillOutcome::Invalid => 4,
    };
    if run.code != code {
        body::note_cause(Cause::of_exit("ktcw-vm drill", code, run.code));
    }
    assert_eq!(run.code, code, "the verdict should be {verdict:?}: {}", run.err);
}

/// Its `type` in a drill file.
pub(crate) fn kind_of(fault: &Fault) -> String {
    serde_json::to_value(fault).expect("JSON")["type"].as_str().expect("a type").to_owned()
}
