//! Runs the drills in `examples/`. `setup/e2e.sh` builds their images.

use crate::rig::{Rig, step};
use ktcw_drill::report::{Report, text};

pub fn example(name: &str) -> String {
    format!("{}/examples/{name}.toml", env!("CARGO_MANIFEST_DIR"))
}

/// The report of a run that has passed or failed, after a control run that has passed.
pub fn valid_run(rig: &Rig, file: &str, flags: &[&str]) -> Report {
    let run = rig.run_json(&[&["drill", "run", file, "--yes"], flags].concat());
    let report: Report = serde_json::from_str(&run.out).unwrap_or_else(|_| panic!("no report: {}{}", run.out, run.err));
    step(&text(&report, false));
    assert_eq!(run.code, if report.judgement.reasons.is_empty() { 0 } else { 3 }, "{}", text(&report, false));
    report
}

pub fn has_lost_writes(report: &Report) -> bool {
    report.judgement.data.as_ref().is_some_and(|data| !data.lost.is_empty())
}
