//! Shows two reports side by side: the key figures, and every check with a different verdict.
//! Warns about differences that make the comparison unfair, such as different drills or timers.

use super::data::Report;
use super::figures::{NO_VALUE, key_figures};
use crate::check::result::Check;
use serde_json::json;
use std::fmt::{Display, Write as _};

/// Returns plain text with a column for each report, headed A and B, followed by the checks whose verdicts differ.
pub fn compare(a: &Report, b: &Report) -> String {
    let mut out = String::new();
    let _ = writeln!(out, "A  {} {}", a.record.drill.name, a.record.started);
    let _ = writeln!(out, "B  {} {}\n", b.record.drill.name, b.record.started);
    for ((what, in_a), (_, in_b)) in conditions(a).into_iter().zip(conditions(b)) {
        if in_a != in_b {
            let _ = writeln!(out, "  warning: different {what}: {in_a} and {in_b}");
        }
    }
    write_figures(&mut out, a, b);
    write_different_checks(&mut out, a, b);
    out
}

/// The conditions of a run that must be the same for a fair comparison, each with its name.
fn conditions(Report { record, judgement, .. }: &Report) -> [(&'static str, String); 7] {
    [
        ("drills", record.drill.name.clone()),
        ("faults", json!(record.drill.fault).to_string()),
        ("etcd versions", judgement.etcd.as_ref().map_or("none".to_owned(), |etcd| etcd.etcd_version.clone())),
        ("acceleration", record.environment.acceleration.clone()),
        ("election timeouts (ms)", record.environment.timing.election_ms.to_string()),
        ("time dilation", record.environment.time_dilation.to_string()),
        ("numbers of members", record.members.len().to_string()),
    ]
}

fn write_figures(out: &mut String, a: &Report, b: &Report) {
    write_row(out, "", "A", "B");
    write_row(out, "verdict", a.judgement.result.as_str(), b.judgement.result.as_str());
    let figures_of_b = key_figures(b);
    for figure in key_figures(a) {
        let in_b = figures_of_b.iter().find(|other| other.name == figure.name).map_or(NO_VALUE, |other| &other.measured);
        write_row(out, figure.name, &figure.measured, in_b);
    }
    if let (Some(a), Some(b)) = (&a.judgement.etcd, &b.judgement.etcd) {
        write_row(out, "acknowledged writes", a.figures.acked_writes, b.figures.acked_writes);
        write_row(out, "writes without response", a.figures.unknown_writes, b.figures.unknown_writes);
    }
}

fn write_row(out: &mut String, name: &str, a: impl Display, b: impl Display) {
    let _ = writeln!(out, "  {name:26} {a:>14} {b:>14}");
}

/// Goes through the checks of A, and then through those that only B has.
fn write_different_checks(out: &mut String, a: &Report, b: &Report) {
    let only_in_b = b.judgement.checks.iter().filter(|check| counterpart(a, check).is_none());
    for check in a.judgement.checks.iter().chain(only_in_b) {
        let in_a = counterpart(a, check);
        let in_b = counterpart(b, check);
        if in_a.map(|check| check.verdict) != in_b.map(|check| check.verdict) {
            let _ = writeln!(out, "\n  {} {}\n    A {}\n    B {}", check.id, check.title, describe(in_a), describe(in_b));
        }
    }
}

/// Finds the check that answers the same question. All probes have the same IDs, and a saved check names its probe only in its title.
fn counterpart<'a>(report: &'a Report, wanted: &Check) -> Option<&'a Check> {
    report
        .judgement
        .checks
        .iter()
        .find(|check| check.id == wanted.id && (!wanted.id.is_per_probe() || check.title == wanted.title))
}

fn describe(check: Option<&Check>) -> String {
    check.map_or("(no such check)".to_owned(), |check| format!("{}: {}", check.verdict, check.seen))
}
