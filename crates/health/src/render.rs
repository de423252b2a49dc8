//! Formats a report as text or JSON.

use super::report::{Group, HealthCheck, HealthReport};
use anstyle::{AnsiColor, Style};
use ktcw_model::event::Verdict;
use ktcw_model::spec::NodeName;
use std::borrow::Cow;
use std::fmt::Write as _;

/// How much to show.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Show {
    /// Show every check on its own line, with evidence.
    pub all: bool,
    /// Use terminal colours.
    pub colour: bool,
}

/// The report as one indented JSON object with a final newline.
pub fn json(report: &HealthReport) -> String {
    // A report consists of text, numbers and enums, which always serialize.
    let mut text = serde_json::to_string_pretty(report).unwrap_or_default();
    text.push('\n');
    text
}

/// The table with terminal colours. The caller removes them if the output is not a terminal.
pub fn table(report: &HealthReport) -> String {
    text(report, Show { all: false, colour: true })
}

/// A table by group. Nodes that passed the same check share a line. Checks that did not pass, or passed with a hint, have their
/// own, except that many unknown checks of one node share a line if they have the same reason. With `show.all`, no line is
/// shared.
pub fn text(report: &HealthReport, show: Show) -> String {
    let rows = rows(&report.checks, show);
    let id_width = rows.iter().map(|row| row.id.chars().count()).max().unwrap_or(0);
    let nodes_width = rows.iter().map(|row| row.nodes.chars().count()).max().unwrap_or(0);
    let mut out = String::new();
    for group in rows.chunk_by(|left, right| left.first.group == right.first.group) {
        let _ = writeln!(out, "{}{}{}", bold(show), group[0].first.group, reset(show));
        for row in group {
            let verdict = row.first.verdict;
            let line = format!("{:id_width$}  {:nodes_width$}  {}", row.id, row.nodes, row.summary);
            let _ = writeln!(out, "  {}{verdict:7}{}  {}", paint(verdict, show), reset(show), line.trim_end());
            if verdict != Verdict::Pass || show.all {
                for line in row.first.evidence.lines() {
                    let _ = writeln!(out, "             {line}");
                }
            }
            if let Some(hint) = &row.first.hint {
                let _ = writeln!(out, "             hint: {hint}");
            }
        }
    }
    let verdict = report.verdict();
    let seconds = report.elapsed.as_secs_f64();
    let _ = writeln!(out, "{}{verdict}{}: {} in {seconds:.1} s", paint(verdict, show), reset(show), totals(report));
    out
}

/// Counts the checks by verdict, as in `1 failed, 96 passed`.
fn totals(report: &HealthReport) -> String {
    let mut totals = Vec::new();
    for (verdict, word) in [(Verdict::Fail, "failed"), (Verdict::Unknown, "unknown"), (Verdict::Pass, "passed")] {
        let count = report.count(verdict);
        if count > 0 {
            totals.push(format!("{count} {word}"));
        }
    }
    if totals.is_empty() { "no checks".to_owned() } else { totals.join(", ") }
}

/// One line of the table, which stands for one or more checks.
struct Row<'a> {
    /// The first of those checks supplies the verdict, the evidence and the hint.
    first: &'a HealthCheck,
    id: Cow<'a, str>,
    nodes: String,
    summary: Cow<'a, str>,
}

/// Checks of one node that are unknown for the same reason share a line if there are at least this many.
const MIN_SAME_REASON: usize = 3;

/// Arranges the checks in rows. Unless `show.all` is set, plain passes of the same check share a row, and so do many checks of one
/// node that are unknown for the same reason.
fn rows(checks: &[HealthCheck], show: Show) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    let mut shown_reasons: Vec<(&Option<NodeName>, &str)> = Vec::new();
    for (group, id) in ids_in_display_order(checks) {
        let with_this_id = checks.iter().filter(|check| check.group == group && check.id == id);
        let (plain_passes, others): (Vec<&HealthCheck>, Vec<&HealthCheck>) =
            with_this_id.partition(|check| check.verdict == Verdict::Pass && check.hint.is_none() && !show.all);
        rows.extend(shared_row(&plain_passes));
        for check in others {
            let with_same_reason = count_with_same_reason(checks, check);
            let reason = (&check.node, check.summary.as_str());
            if show.all || with_same_reason < MIN_SAME_REASON {
                rows.push(row(&[check], id, &check.summary));
            } else if !shown_reasons.contains(&reason) {
                shown_reasons.push(reason);
                rows.push(row(&[check], format!("{with_same_reason} checks"), &check.summary));
            }
        }
    }
    rows
}

/// The distinct IDs, in the order of their groups, and then of their first appearance.
fn ids_in_display_order(checks: &[HealthCheck]) -> Vec<(Group, &str)> {
    let mut ids: Vec<(Group, &str)> = Vec::new();
    for check in checks {
        if !ids.contains(&(check.group, check.id.as_str())) {
            ids.push((check.group, &check.id));
        }
    }
    ids.sort_by_key(|(group, _)| *group);
    ids
}

/// One row for the passes of the same check. If their summaries differ in details, it shows the first one with its node.
fn shared_row<'a>(passes: &[&'a HealthCheck]) -> Option<Row<'a>> {
    let first = *passes.first()?;
    if passes.iter().all(|check| check.summary == first.summary) {
        return Some(row(passes, &first.id, &first.summary));
    }
    let node = first.node.as_ref().map_or_else(|| "cluster".to_owned(), NodeName::to_string);
    Some(row(passes, &first.id, format!("{node}: {}; …", first.summary)))
}

fn row<'a>(checks: &[&'a HealthCheck], id: impl Into<Cow<'a, str>>, summary: impl Into<Cow<'a, str>>) -> Row<'a> {
    Row { first: checks[0], id: id.into(), nodes: node_ranges(checks), summary: summary.into() }
}

/// If `check` is an unknown check of a node, counts the checks of that node that are unknown for the same reason. Otherwise returns 0.
fn count_with_same_reason(checks: &[HealthCheck], check: &HealthCheck) -> usize {
    if check.verdict != Verdict::Unknown || check.node.is_none() {
        return 0;
    }
    checks
        .iter()
        .filter(|other| other.verdict == Verdict::Unknown && other.node == check.node && other.summary == check.summary)
        .count()
}

/// Lists the nodes of the checks, with consecutive ones as a range: `controller-0…2, worker-0`.
fn node_ranges(checks: &[&HealthCheck]) -> String {
    let nodes: Vec<&NodeName> = checks.iter().filter_map(|check| check.node.as_ref()).collect();
    let mut runs: Vec<(NodeName, u8)> = Vec::new();
    for node in nodes {
        match runs.last_mut() {
            Some((first, last)) if first.role() == node.role() && last.checked_add(1) == Some(node.index()) => {
                *last = node.index()
            }
            _ => runs.push((node.clone(), node.index())),
        }
    }
    let shown =
        runs.iter().map(|(first, last)| if first.index() == *last { first.to_string() } else { format!("{first}…{last}") });
    let shown: Vec<String> = shown.collect();
    if shown.is_empty() { "cluster".to_owned() } else { shown.join(", ") }
}

fn style(verdict: Verdict) -> Style {
    let colour = match verdict {
        Verdict::Pass => AnsiColor::Green,
        Verdict::Fail => AnsiColor::Red,
        Verdict::Unknown => AnsiColor::Yellow,
    };
    Style::new().fg_color(Some(colour.into()))
}

fn paint(verdict: Verdict, show: Show) -> String {
    if show.colour { style(verdict).render().to_string() } else { String::new() }
}

fn bold(show: Show) -> String {
    if show.colour { Style::new().bold().render().to_string() } else { String::new() }
}

fn reset(show: Show) -> &'static str {
    if show.colour { "\u{1b}[0m" } else { "" }
}
