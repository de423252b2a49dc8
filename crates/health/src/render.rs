//! Formats a report as text or JSON.

use super::report::{Check, Report};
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
pub fn json(report: &Report) -> String {
    // A report consists of text, numbers and enums, which always serialize.
    let mut text = serde_json::to_string_pretty(report).unwrap_or_default();
    text.push('\n');
    text
}

/// The table with terminal colours. The caller removes them if the output is not a terminal.
pub fn table(report: &Report) -> String {
    text(report, Show { all: false, colour: true })
}

/// A table by group. Nodes that passed the same check share a line. Checks that did not pass, or passed with a hint, have their own.
pub fn text(report: &Report, show: Show) -> String {
    let rows = rows(&report.checks, show);
    let id = rows.iter().map(|row| row.id.chars().count()).max().unwrap_or(0);
    let nodes = rows.iter().map(|row| row.nodes.chars().count()).max().unwrap_or(0);
    let mut out = String::new();
    let mut group = None;
    for row in &rows {
        if group != Some(row.first.group) {
            group = Some(row.first.group);
            let _ = writeln!(out, "{}{}{}", bold(show), row.first.group, reset(show));
        }
        let verdict = row.first.verdict;
        let line = format!("{:id$}  {:nodes$}  {}", row.id, row.nodes, row.summary);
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
    let verdict = report.verdict();
    let counts = [(Verdict::Fail, "failed"), (Verdict::Unknown, "unknown"), (Verdict::Pass, "passed")]
        .map(|(verdict, word)| (report.count(verdict), word));
    let counts: Vec<String> = counts.iter().filter(|(n, _)| *n > 0).map(|(n, word)| format!("{n} {word}")).collect();
    let _ = writeln!(
        out,
        "{}{verdict}{}: {} in {:.1} s",
        paint(verdict, show),
        reset(show),
        if counts.is_empty() { "no checks".to_owned() } else { counts.join(", ") },
        report.elapsed.as_secs_f64()
    );
    out
}

struct Row<'a> {
    first: &'a Check,
    id: Cow<'a, str>,
    nodes: String,
    summary: Cow<'a, str>,
}

/// Minimum number of checks of one node that share a line if they are unknown for the same reason.
const MIN_SAME_REASON: usize = 3;

/// Rows in the order of groups, then of the first appearance of each ID.
fn rows(checks: &[Check], show: Show) -> Vec<Row<'_>> {
    let mut ids: Vec<(super::Group, &str)> = Vec::new();
    for check in checks {
        if !ids.contains(&(check.group, check.id.as_str())) {
            ids.push((check.group, &check.id));
        }
    }
    ids.sort_by_key(|(group, _)| *group);
    let mut rows = Vec::new();
    let mut shown_reasons: Vec<(&NodeName, &str)> = Vec::new();
    for (group, id) in ids {
        let same: Vec<&Check> = checks.iter().filter(|check| check.group == group && check.id == id).collect();
        let (passed, rest): (Vec<&Check>, Vec<&Check>) =
            same.into_iter().partition(|check| check.verdict == Verdict::Pass && check.hint.is_none() && !show.all);
        match passed.as_slice() {
            [] => {}
            [first, ..] if passed.iter().all(|check| check.summary == first.summary) => {
                rows.push(row(&passed, id, &first.summary))
            }
            // The summaries differ in details: show the first one, with its node.
            [first, ..] => {
                let node = first.node.as_ref().map_or_else(|| "cluster".to_owned(), NodeName::to_string);
                rows.push(row(&passed, id, format!("{node}: {}; …", first.summary)));
            }
        }
        for check in rest {
            let (1.., Some(node)) = (if show.all { 0 } else { same_reason(checks, check) }, &check.node) else {
                rows.push(row(&[check], id, &check.summary));
                continue;
            };
            let reason = (node, check.summary.as_str());
            if !shown_reasons.contains(&reason) {
                shown_reasons.push(reason);
                rows.push(row(&[check], format!("{} checks", same_reason(checks, check)), &check.summary));
            }
        }
    }
    rows
}

fn row<'a>(checks: &[&'a Check], id: impl Into<Cow<'a, str>>, summary: impl Into<Cow<'a, str>>) -> Row<'a> {
    Row { first: checks[0], id: id.into(), nodes: node_ranges(checks), summary: summary.into() }
}

/// Number of checks of the same node that are unknown for the same reason; 0 if they are too few to share a line.
fn same_reason(checks: &[Check], one: &Check) -> usize {
    let same = |check: &&Check| check.verdict == Verdict::Unknown && check.node == one.node && check.summary == one.summary;
    let count = if one.verdict == Verdict::Unknown && one.node.is_some() { checks.iter().filter(same).count() } else { 0 };
    if count < MIN_SAME_REASON { 0 } else { count }
}

/// `controller-0…2, worker-0`: consecutive nodes are shown as a range.
fn node_ranges(checks: &[&Check]) -> String {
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
