//! Runs drills that must pass, on a healthy cluster.

use crate::kernel_crashes::{Consoles, excuse, healthy};
use crate::rig::{Finished, Rig, step};
use serde_json::Value;

/// Runs a drill that must pass and returns its table row.
pub(crate) fn drilled(rig: &Rig, name: &str) -> String {
    in_figures(name, &passing_report(rig, name, &[])["judgement"]["figures"])
}

/// Runs a drill that must pass and returns its report. Repeats it once after a crash of the test kernel.
pub(crate) fn passing_report(rig: &Rig, name: &str, flags: &[&str]) -> Value {
    let consoles = Consoles::of(rig);
    let crashes = consoles.crashes();
    let mut ran = drill(rig, name, flags);
    // A run that exited before the drill started has no report.
    let report_of = |ran: &Finished| serde_json::from_str::<Value>(&ran.out).unwrap_or_default();
    if ran.code != 0
        && let Some(why) = excuse(&report_of(&ran)["judgement"], consoles.crashes() > crashes)
    {
        step(&format!("{name}: {why}; retrying"));
        ran = drill(rig, name, flags);
    }
    let report = report_of(&ran);
    assert!(ran.code == 0 && report["judgement"]["result"] == "pass", "{name}: {}\n{}", report["judgement"]["reasons"], ran.err);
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

fn drill(rig: &Rig, name: &str, flags: &[&str]) -> Finished {
    healthy(rig);
    rig.run(&[&["drill", "run", name, "--format", "json"], flags].concat())
}
