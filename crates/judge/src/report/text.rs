//! The report as plain text: verdict, key figures with their limits, a timeline in one line, and the checks that did not pass.

use super::causes;
use super::data::Report;
use super::figures::{
    ApiRow, KeyFigure, api_rows, availability_rows, describe_baseline, latency, outage, table_figures, targets, upgrade_tables,
};
use super::notes::notes;
use super::table_layout::table;
use super::text_timeline::timeline;
use crate::check::id::CheckId;
use crate::check::restarts;
use crate::check::result::Check;
use crate::history::failure::Blame;
use crate::history::log::shape;
use crate::history::record::Record;
use crate::verdict::{DrillOutcome, Judgement};
use ktcw_fault::model::clock::human;
use ktcw_model::event::Verdict;
use ktcw_model::plural::counted;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// The number of characters in the timeline, without its legend.
const TIMELINE_WIDTH: usize = 72;

/// Returns the report as text. Its list of checks has only those that did not pass.
pub fn text(report: &Report) -> String {
    render(report, Listed::NotPassed)
}

/// Returns the report as text, with a list of all checks.
pub fn full_text(report: &Report) -> String {
    render(report, Listed::All)
}

/// Which checks a text lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Listed {
    All,
    /// The checks that did not pass, except those that the text already shows as reasons of the verdict.
    NotPassed,
}

/// Writes the sections of the report one after another. A run that never started has only its circumstances and its verdict.
fn render(report: &Report, listed: Listed) -> String {
    let Report { record, judgement, .. } = report;
    let mut out = String::new();
    write_schedule(&mut out, record);
    write_circumstances(&mut out, report);
    out.push('\n');
    write_verdict(&mut out, report);
    if judgement.checks.is_empty() {
        return out;
    }
    // Only a run that has lost data has these two blocks: what was not flushed, and what the application has logged since.
    write_block(&mut out, "just before the cut", &causes::files(report));
    write_block(&mut out, "new in its logs", &causes::log_lines(report));
    write_availability(&mut out, report);
    write_key_figures(&mut out, report);
    write_api_table(&mut out, report);
    write_upgrade_tables(&mut out, report);
    if judgement.etcd.is_some() {
        let _ = writeln!(out, "\n  {}", timeline(report, TIMELINE_WIDTH));
    }
    out.push('\n');
    write_checks(&mut out, judgement, listed);
    for restart in restarts::describe(&judgement.restarts) {
        let _ = writeln!(out, "  a restart that no fault caused: {restart}");
    }
    if let Some(application) = &record.application
        && judgement.checks.iter().any(suggests_application_is_down)
    {
        let shown = out.lines().map(shape).collect();
        out += &quote_new_logs(&application.logs, shown);
    }
    out
}

/// Writes the name of the drill, its first fault with the targets, and the later steps.
fn write_schedule(out: &mut String, record: &Record) {
    let drill = &record.drill;
    let id = if drill.id.is_empty() { String::new() } else { format!(" ({})", drill.id) };
    let _ = writeln!(out, "{}", format!("{}{id}: {}", drill.name, title(record)).trim_end_matches(": "));
    let Some((first, later)) = record.steps.split_first() else { return };
    // A built-in drill has a title that names its fault.
    if let Some(hold) = &drill.hold
        && drill.id.is_empty()
        && record.upgrade.is_none()
    {
        let rounds = if record.has_rounds() { format!(" · {} rounds", record.rounds()) } else { String::new() };
        let _ = writeln!(out, "  fault     {} · hold {hold}{rounds}", first.title);
    }
    if drill.fault.is_some() {
        let _ = writeln!(out, "  target    {} · seed {}", targets(record), record.seed);
    } else {
        let _ = writeln!(out, "  first     {}", first.title);
    }
    if !record.has_rounds() {
        for step in later {
            let _ = writeln!(out, "  then      {}", step.title);
        }
    }
}

/// Writes what the reader needs to weigh the verdict: the pods that were hit, the cluster and its speed, notes and warnings.
fn write_circumstances(out: &mut String, report: &Report) {
    let Report { record, judgement, .. } = report;
    let environment = &record.environment;
    if let Some(coverage) = &judgement.coverage {
        let _ = writeln!(out, "  hit       {}", coverage.describe_hit());
    }
    let mut facts = vec![environment.cluster.clone(), environment.describe_acceleration()];
    if let Some(etcd) = &judgement.etcd {
        facts.insert(1, format!("etcd {}", etcd.etcd_version));
        facts.push(format!("election {}", human(environment.timing.election())));
    }
    facts.push(format!("host load {:.1} on {} CPUs", environment.host_load, environment.host_cpus));
    let _ = writeln!(out, "  cluster   {}", facts.join(" · "));
    if judgement.etcd.is_some() {
        let _ = writeln!(out, "  baseline  {}", describe_baseline(&record.baseline));
    }
    for note in notes(report) {
        let _ = writeln!(out, "  note      {note}");
    }
    for warning in record.application.iter().flat_map(|application| &application.warnings) {
        let _ = writeln!(out, "  warning   {warning}");
    }
}

fn write_verdict(out: &mut String, report: &Report) {
    let Report { record, judgement, .. } = report;
    let _ = writeln!(out, "  {}", headline(report));
    for reason in &judgement.reasons {
        let _ = writeln!(out, "    {reason}");
    }
    if let (DrillOutcome::Invalid, Some(blame)) = (judgement.result, judgement.blame) {
        let _ = writeln!(out, "    the cause is in {}", culprit(blame, record));
    }
    // A PASS should show how many writes were checked. After a FAIL, a loss is among the reasons.
    if judgement.result == DrillOutcome::Pass {
        for check in judgement.checks.iter().filter(|check| check.id == CheckId::Lost) {
            let accepted = check.expected.as_ref().map(|limit| format!("; accepted: {limit}")).unwrap_or_default();
            let _ = writeln!(out, "    {}: {}{accepted}", check.title, check.seen);
        }
    }
}

/// Writes a heading with indented lines, or nothing if there are no lines.
fn write_block(out: &mut String, heading: &str, lines: &[String]) {
    if !lines.is_empty() {
        let _ = writeln!(out, "\n  {heading}:\n    {}", lines.join("\n    "));
    }
}

fn write_availability(out: &mut String, report: &Report) {
    let rows = availability_rows(report);
    let Some((header, rows)) = rows.split_first() else { return };
    out.push('\n');
    for line in table(header, rows, 1..header.len()).lines() {
        let _ = writeln!(out, "  {line}");
    }
}

fn write_key_figures(out: &mut String, report: &Report) {
    let figures = table_figures(report);
    if !figures.is_empty() {
        let _ = writeln!(out, "\n  {:26} {:>12}  expected", "", "measured");
    }
    for KeyFigure { name, measured, expected } in figures {
        let _ = writeln!(out, "  {name:26} {measured:>12}  {expected}");
    }
    if let Some(latency) = latency(report) {
        let _ = writeln!(out, "  {:26} {:>12}  latency = {latency}", "", "");
    }
}

fn write_api_table(out: &mut String, report: &Report) {
    let rows = api_rows(report);
    if !rows.is_empty() {
        let _ =
            writeln!(out, "  \n  {:26} {:>12} {:>12} {:>12}", "API without response for", "new conn.", "open conn.", "writes");
    }
    for ApiRow { endpoint, new_connections, open_connection, writes } in rows {
        let _ = writeln!(out, "  {endpoint:26} {new_connections:>12} {open_connection:>12} {writes:>12}");
    }
}

fn write_upgrade_tables(out: &mut String, report: &Report) {
    for table in upgrade_tables(report) {
        let _ = writeln!(out, "\n  {}", table.heading);
        for (name, value) in table.rows {
            let _ = writeln!(out, "  {value:>9}  {name}");
        }
    }
}

fn write_checks(out: &mut String, judgement: &Judgement, listed: Listed) {
    for check in &judgement.checks {
        if listed == Listed::NotPassed && (check.verdict == Verdict::Pass || check.decides) {
            continue;
        }
        let not_counted = if check.waived {
            " (not counted: this drill violates it by design)"
        } else if judgement.result == DrillOutcome::Invalid && check.verdict == Verdict::Fail {
            " (not counted: the run is invalid)"
        } else {
            ""
        };
        let _ = writeln!(out, "  {:7} {:13} {}: {}{not_counted}", check.verdict, check.id, check.title, check.finding());
    }
    let passed = judgement.checks.iter().filter(|check| check.verdict == Verdict::Pass).count();
    let _ = writeln!(out, "  {passed} of {} checks passed", judgement.checks.len());
}

/// Whether the application's last log lines may explain this check.
fn suggests_application_is_down(check: &Check) -> bool {
    check.verdict != Verdict::Pass
        && matches!(check.id, CheckId::Baseline | CheckId::Recovery | CheckId::Pods | CheckId::Client | CheckId::Restore)
}

fn culprit(blame: Blame, record: &Record) -> &'static str {
    match blame {
        Blame::Application if record.application.is_some() => "the application",
        Blame::Application => "the cluster",
        Blame::KtcwVm => "this host or in ktcw-vm",
        Blame::User => "the drill: its file, its target, its commands or its client",
    }
}

pub(super) fn title(record: &Record) -> &str {
    if record.is_control { "control run without a fault" } else { &record.drill.title }
}

/// The verdict. Even a PASS may have had a loss or a long outage, so these come right after it. After FAIL, they would look like
/// the reason.
pub fn headline(report: &Report) -> String {
    let Report { judgement, record, .. } = report;
    match (judgement.result, judgement.longest_outage()) {
        (DrillOutcome::Invalid, _) => {
            let subject = if record.application.is_some() { "application" } else { "cluster" };
            format!("INVALID: this run says nothing about the {subject}")
        }
        (DrillOutcome::Pass, Some(series)) => {
            let caveat = judgement.caveat().map(|caveat| format!(", but {caveat}")).unwrap_or_default();
            let loss =
                judgement.loss.map(|loss| format!(" with {}, {loss}", counted(loss.writes, "lost write"))).unwrap_or_default();
            let later_writes =
                judgement.backup.as_ref().and_then(|backup| backup.later_writes_missing).filter(|count| *count > 0);
            let restore = later_writes.map(|count| format!(" without {} from after the backup", counted(count, "write")));
            let restore = restore.unwrap_or_default();
            format!("PASS{loss}{restore}{caveat} · longest outage: {} ({})", outage(series), series.name)
        }
        (result, _) => result.as_str().to_owned(),
    }
}

/// Returns an indented block of lines for each container in `logs`. Leaves out those that have printed nothing new.
pub fn quote_logs(logs: &BTreeMap<String, Vec<String>>) -> String {
    quote_new_logs(logs, BTreeSet::new())
}

/// Replicas and restarts repeat the same lines, so this quotes only those whose shapes are not yet in `shown`.
fn quote_new_logs(logs: &BTreeMap<String, Vec<String>>, mut shown: BTreeSet<String>) -> String {
    let mut out = String::new();
    for (container, lines) in logs {
        let new: Vec<&str> = lines.iter().map(String::as_str).filter(|line| shown.insert(shape(line))).collect();
        if !new.is_empty() {
            let _ = writeln!(out, "  last log lines of {container}:\n    {}", new.join("\n    "));
        }
    }
    out
}
