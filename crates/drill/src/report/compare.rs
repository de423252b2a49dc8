//! Shows two reports side by side: the key figures, and every check with a different verdict.
//! Warns about differences that make the comparison unfair, such as different drills or timers.

use super::data::Report;
use super::text::key_figures;
use crate::check::id::CheckId;
use crate::check::result::Check;
use serde_json::json;
use std::fmt::Write as _;

/// Plain text with a column for each report, headed A and B, followed by the checks whose verdicts differ.
pub fn compare(a: &Report, b: &Report) -> String {
    let mut out = String::new();
    let title = |report: &Report| format!("{} {}", report.record.drill.name, report.record.started);
    let _ = writeln!(out, "A  {}\nB  {}\n", title(a), title(b));
    for difference in differences(a, b) {
        let _ = writeln!(out, "  warning: different {difference}");
    }
    let _ = writeln!(out, "  {:26} {:>14} {:>14}", "", "A", "B");
    let _ = writeln!(out, "  {:26} {:>14} {:>14}", "verdict", a.judgement.result.as_str(), b.judgement.result.as_str());
    let of_b = key_figures(b);
    for (name, left, _) in key_figures(a) {
        let right = of_b.iter().find(|(other, ..)| *other == name).map_or("–", |(_, right, _)| right);
        let _ = writeln!(out, "  {name:26} {left:>14} {right:>14}");
    }
    if let (Some(a), Some(b)) = (&a.judgement.etcd, &b.judgement.etcd) {
        let (a, b) = (&a.figures, &b.figures);
        let _ = writeln!(out, "  {:26} {:>14} {:>14}", "acknowledged writes", a.acked_writes, b.acked_writes);
        let _ = writeln!(out, "  {:26} {:>14} {:>14}", "writes without response", a.unknown_writes, b.unknown_writes);
    }
    // Checks of A, then those that only B has.
    let find_check = |report: &Report, wanted: &Check| {
        // All probes have the same IDs.
        let is_of_a_probe = [CheckId::Baseline, CheckId::Recovery, CheckId::Gap, CheckId::Failures].contains(&wanted.id);
        let is_same = |check: &&Check| check.id == wanted.id && (check.title == wanted.title || !is_of_a_probe);
        report.judgement.checks.iter().find(is_same).cloned()
    };
    let only_b = b.judgement.checks.iter().filter(|check| find_check(a, check).is_none());
    let describe = |check: Option<&Check>| check.map_or(" (no such check)".to_owned(), |c| format!(" {}: {}", c.verdict, c.seen));
    for check in a.judgement.checks.iter().chain(only_b) {
        let (left, right) = (find_check(a, check), find_check(b, check));
        if left.as_ref().map(|check| check.verdict) != right.as_ref().map(|check| check.verdict) {
            let (left, right) = (describe(left.as_ref()), describe(right.as_ref()));
            let _ = writeln!(out, "\n  {} {}\n    A{left}\n    B{right}", check.id, check.title);
        }
    }
    out
}

fn differences(a: &Report, b: &Report) -> Vec<String> {
    let (left, right) = (&a.record, &b.record);
    let version = |report: &Report| report.judgement.etcd.as_ref().map_or("none".to_owned(), |etcd| etcd.etcd_version.clone());
    let pairs = [
        ("drills", left.drill.name.clone(), right.drill.name.clone()),
        ("faults", json!(left.drill.fault).to_string(), json!(right.drill.fault).to_string()),
        ("etcd versions", version(a), version(b)),
        ("acceleration", left.environment.acceleration.clone(), right.environment.acceleration.clone()),
        (
            "election timeouts (ms)",
            left.environment.timing.election_ms.to_string(),
            right.environment.timing.election_ms.to_string(),
        ),
        ("time dilation", left.environment.time_dilation.to_string(), right.environment.time_dilation.to_string()),
        ("numbers of members", left.members.len().to_string(), right.members.len().to_string()),
    ];
    pairs.into_iter().filter(|(_, a, b)| a != b).map(|(what, a, b)| format!("{what}: {a} and {b}")).collect()
}
