//! One sentence that sums up the sweep of a drill, and says what it has not tried.

use super::score::Score;
use super::{Depth, Entry};
use crate::search::damage::{Damage, LostWrites};
use crate::search::result::RunResult;
use ktcw_judge::verdict::DrillOutcome;
use ktcw_model::plural::counted;

/// Sums up the `entries` of one drill. The rest of its cells are `left_out`, because the user has not asked for them.
pub(super) fn summary(entries: &[Entry], left_out: &[Entry], failed_control: Option<&RunResult>) -> String {
    let scored: Vec<(&str, Score)> =
        entries.iter().filter_map(|entry| Some((entry.cell.fault.as_str(), Score::of(*entry)?))).collect();
    let stopped = |control: &RunResult| format!("stopped, because a control run did not pass ({})", control.reasons.join("; "));
    let mut clauses = Vec::from_iter(failed_control.map(stopped));
    clauses.push(verdicts(&scored));
    clauses.extend(worst_figures(&scored));
    clauses.push(format!("not tried: {}", not_tried(entries, left_out).join(", ")));
    clauses.join("; ") + "."
}

fn verdicts(scored: &[(&str, Score)]) -> String {
    let count = |verdict| scored.iter().filter(|(_, score)| score.verdict == verdict).count();
    let rows = counted(scored.len(), "row");
    let mut text = match count(DrillOutcome::Fail) {
        0 => format!("{} of {rows} passed", count(DrillOutcome::Pass)),
        failed => format!("{failed} of {rows} failed"),
    };
    match count(DrillOutcome::Invalid) {
        0 => {}
        invalid => text += &format!(", and {invalid} proved nothing"),
    }
    text
}

/// Names the longest outage and the worst loss, each with its fault. Of equal ones, it names the first.
fn worst_figures(scored: &[(&str, Score)]) -> Option<String> {
    let damages: Vec<(&str, Damage)> = scored.iter().rev().filter_map(|(fault, score)| Some((*fault, score.damage?))).collect();
    let outages = damages.iter().filter_map(|(fault, damage)| Some((fault, damage.outage?)));
    let (slowest, outage) = outages.max_by_key(|(_, outage)| *outage)?;
    let (fault, damage) = damages.iter().max_by_key(|(_, damage)| damage.lost)?;
    let loss = match damage.lost {
        LostWrites::NoClient => String::new(),
        LostWrites::Nothing => ", and no write was lost".to_owned(),
        LostWrites::Unknown => format!(", and the loss after {fault} is unknown"),
        lost => format!(", and the worst loss {lost} ({fault})"),
    };
    Some(format!("the longest outage was {outage} ({slowest}){loss}"))
}

fn not_tried(entries: &[Entry], left_out: &[Entry]) -> Vec<String> {
    let is_open = |entry: &&Entry| entry.not_applicable().is_none() && entry.worst_run().is_none();
    let is_wanted = |fault: &String| entries.iter().any(|entry| entry.cell.fault == *fault);
    let applicable_but_left_out = || left_out.iter().filter(|entry| entry.not_applicable().is_none()).map(|entry| entry.cell);
    let mut parts = Vec::new();
    match entries.iter().filter(is_open).count() {
        0 => {}
        open => parts.push(format!("{} still to run", counted(open, "row"))),
    }
    match entries.iter().filter(|entry| entry.not_applicable().is_some()).count() {
        0 => {}
        skipped => parts.push(format!("{} not applicable", counted(skipped, "row"))),
    }
    if applicable_but_left_out().any(|cell| !is_wanted(&cell.fault)) {
        parts.push("the faults outside --faults or --shard".to_owned());
    }
    if applicable_but_left_out().any(|cell| is_wanted(&cell.fault) && cell.only_at == Some(Depth::Full)) {
        parts.push("every fault on every replica (--all-replicas)".to_owned());
    }
    parts.push("several faults at once (drill search)".to_owned());
    parts
}
