//! The report as plain text: verdict, key figures with their limits, a timeline in one line, and the checks that did not pass.

use super::causes;
use super::data::Report;
use super::notes::notes;
use super::table::table;
use crate::check::availability::Availability;
use crate::check::etcd::EtcdResults;
use crate::check::id::CheckId;
use crate::check::restarts;
use crate::check::result::Check;
use crate::history::etcd::Baseline;
use crate::history::failure::Blame;
use crate::history::log::shape;
use crate::history::ops::Outcome;
use crate::history::record::Record;
use crate::verdict::DrillOutcome;
use ktcw_fault::kube::ApiEndpoint;
use ktcw_fault::model::clock::{At, human};
use ktcw_model::event::Verdict;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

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

fn render(report: &Report, listed: Listed) -> String {
    let (record, judgement) = (&report.record, &report.judgement);
    let mut out = String::new();
    let id = if record.drill.id.is_empty() { String::new() } else { format!(" ({})", record.drill.id) };
    let Record { environment, baseline, .. } = record;
    let _ = writeln!(out, "{}", format!("{}{id}: {}", record.drill.name, title(record)).trim_end_matches(": "));
    // A built-in drill has a title that names its fault.
    if let Some(hold) = &record.drill.hold
        && record.drill.id.is_empty()
        && record.upgrade.is_none()
        && !record.steps.is_empty()
    {
        let rounds = if record.has_rounds() { format!(" · {} rounds", record.rounds()) } else { String::new() };
        let _ = writeln!(out, "  fault     {} · hold {hold}{rounds}", record.first_step().title);
    }
    for (index, step) in record.steps.iter().enumerate() {
        let _ = match index {
            0 if record.drill.fault.is_none() => writeln!(out, "  first     {}", step.title),
            0 => writeln!(out, "  target    {} · seed {}", targets(record), record.seed),
            _ if record.has_rounds() => Ok(()),
            _ => writeln!(out, "  then      {}", step.title),
        };
    }
    if let Some(coverage) = &judgement.coverage {
        let _ = writeln!(out, "  hit       {}", coverage.describe_hit());
    }
    let mut facts = vec![environment.cluster.clone(), environment.describe_acceleration()];
    if let Some(etcd) = &judgement.etcd {
        facts.insert(1, format!("etcd {}", etcd.etcd_version));
        facts.push(format!("election {}", human(environment.timing.election())));
    }
    let _ = writeln!(
        out,
        "  cluster   {} · host load {:.1} on {} CPUs",
        facts.join(" · "),
        environment.host_load,
        environment.host_cpus
    );
    if judgement.etcd.is_some() {
        let _ = writeln!(out, "  baseline  {}", describe_baseline(baseline));
    }
    for note in notes(report) {
        let _ = writeln!(out, "  note      {note}");
    }
    for warning in record.application.iter().flat_map(|application| &application.warnings) {
        let _ = writeln!(out, "  warning   {warning}");
    }
    out.push('\n');
    let _ = writeln!(out, "  {}", headline(report));
    for reason in &judgement.reasons {
        let _ = writeln!(out, "    {reason}");
    }
    if let (DrillOutcome::Invalid, Some(blame)) = (judgement.result, judgement.blame) {
        let _ = writeln!(out, "    the cause is in {}", culprit(blame, record));
    }
    if judgement.checks.is_empty() {
        return out;
    }
    // A PASS should show how many writes were checked. A loss is among the reasons.
    for check in judgement.checks.iter().filter(|check| check.id == CheckId::Lost && judgement.result == DrillOutcome::Pass) {
        let _ = writeln!(out, "    {}: {}", check.title, check.seen);
    }
    out += &block("just before the cut", &causes::files(report));
    out += &block("new in its logs", &causes::log_lines(report));
    out += &availability_table(report);
    if judgement.etcd.is_some() {
        let _ = writeln!(out, "\n  {:26} {:>12}  expected", "", "measured");
    }
    for (name, measured, expected) in etcd_figures(report) {
        let _ = writeln!(out, "  {name:26} {measured:>12}  {expected}");
    }
    if let Some(latency) = latency(report) {
        let _ = writeln!(out, "  {:26} {:>12}  latency = {latency}", "", "");
    }
    for line in api_table(report) {
        let _ = writeln!(out, "  {line}");
    }
    for (heading, rows) in upgrade_tables(report) {
        let _ = writeln!(out, "\n  {heading}");
        for (name, value) in rows {
            let _ = writeln!(out, "  {value:>9}  {name}");
        }
    }
    if judgement.etcd.is_some() {
        let _ = writeln!(out, "\n  {}", timeline(report, 72));
    }
    out.push('\n');
    let shown = |check: &&Check| listed == Listed::All || check.verdict != Verdict::Pass && !check.decides;
    for check in judgement.checks.iter().filter(shown) {
        let not_counted = match (check.waived, judgement.result, check.verdict) {
            (true, ..) => " (not counted: this drill violates it by design)",
            (false, DrillOutcome::Invalid, Verdict::Fail) => " (not counted: the run is invalid)",
            _ => "",
        };
        let _ = writeln!(out, "  {:7} {:13} {}: {}{not_counted}", check.verdict, check.id, check.title, check.finding());
    }
    let passed = judgement.checks.iter().filter(|check| check.verdict == Verdict::Pass).count();
    let _ = writeln!(out, "  {passed} of {} checks passed", judgement.checks.len());
    for restart in restarts::describe(&judgement.restarts) {
        let _ = writeln!(out, "  a restart that no fault caused: {restart}");
    }
    let is_down = |check: &Check| {
        check.verdict != Verdict::Pass
            && [CheckId::Baseline, CheckId::Recovery, CheckId::Pods, CheckId::Client].contains(&check.id)
    };
    if let Some(application) = record.application.as_ref().filter(|_| judgement.checks.iter().any(is_down)) {
        let shown = out.lines().map(shape).collect();
        out += &quote_new_logs(&application.logs, shown);
    }
    out
}

/// A heading with indented lines. Empty without any.
fn block(heading: &str, lines: &[String]) -> String {
    if lines.is_empty() { String::new() } else { format!("\n  {heading}:\n    {}\n", lines.join("\n    ")) }
}

fn culprit(blame: Blame, record: &Record) -> &'static str {
    match blame {
        Blame::Application if record.application.is_some() => "the application",
        Blame::Application => "the cluster",
        Blame::KtcwVm => "this host or in ktcw-vm",
        Blame::User => "the drill: its file, its target, its commands or its client",
    }
}

/// The nodes of the first fault, and why they were chosen. For `each-data-node`, those of each turn.
pub(crate) fn targets(record: &Record) -> String {
    let turns = record.steps.iter().take(record.data_turns.max(1)).map(|step| &step.chosen);
    let targets: Vec<String> =
        turns.filter(|chosen| !chosen.nodes.is_empty()).map(|chosen| format!("{} ({})", chosen.names(), chosen.why)).collect();
    if targets.is_empty() { "none".to_owned() } else { targets.join(", then ") }
}

pub(crate) fn title(record: &Record) -> &str {
    if record.is_control { "control run without a fault" } else { &record.drill.title }
}

/// The verdict. Even a PASS may have had a long outage, so that comes right after it. After FAIL, it would look like the reason.
pub fn headline(report: &Report) -> String {
    let Report { judgement, record, .. } = report;
    match (judgement.result, judgement.longest_outage()) {
        (DrillOutcome::Invalid, _) => {
            format!(
                "INVALID: this run says nothing about the {}",
                if record.application.is_some() { "application" } else { "cluster" }
            )
        }
        (DrillOutcome::Pass, Some(series)) => {
            let caveat = judgement.caveat().map(|caveat| format!(", but {caveat}")).unwrap_or_default();
            format!("PASS{caveat} · longest outage: {} ({})", human(series.outage.length()), series.name)
        }
        (result, _) => result.as_str().to_owned(),
    }
}

pub(crate) fn describe_baseline(baseline: &Baseline) -> String {
    let [p50, p99, interval] = [baseline.p50, baseline.p99, baseline.interval].map(human);
    let Baseline { acked, writes, .. } = baseline;
    format!("{acked} of {writes} writes succeeded, median {p50}, 99 % within {p99}; each client writes every {interval}")
}

/// A heading, and a row for each probe and for the client's writes. Empty without those.
pub(crate) fn availability_rows(report: &Report) -> Vec<[String; 6]> {
    let row = |series: &Availability| {
        let never = if report.record.is_control { "–" } else { "never" };
        let recovery = series.recovery.map_or(never.to_owned(), |took| human(took.length()));
        let [usual, during, after] = [series.usual, series.during, series.after].map(|tally| tally.to_string());
        [series.name.clone(), human(series.outage.length()), recovery, usual, during, after]
    };
    let heading = [
        "",
        "longest\noutage",
        "time to\nrecover",
        "failed attempts\nwithout a fault",
        "failed attempts\nuntil recovery",
        "failed attempts\nafter recovery",
    ]
    .map(str::to_owned);
    report
        .judgement
        .availability
        .first()
        .map(|_| heading)
        .into_iter()
        .chain(report.judgement.availability.iter().map(row))
        .collect()
}

fn availability_table(report: &Report) -> String {
    let rows = availability_rows(report);
    let Some((header, rows)) = rows.split_first() else { return String::new() };
    table(header, rows, 1..header.len()).lines().map(|line| format!("\n  {line}")).collect::<String>() + "\n"
}

/// An indented block of lines for each container in `logs`. Leaves out those that have printed nothing new.
pub fn quote_logs(logs: &BTreeMap<String, Vec<String>>) -> String {
    quote_new_logs(logs, BTreeSet::new())
}

/// Replicas and restarts repeat the same lines. `shown`: the shapes of those that the reader has seen.
fn quote_new_logs(logs: &BTreeMap<String, Vec<String>>, mut shown: BTreeSet<String>) -> String {
    let quote = |(container, lines): (&String, &Vec<String>)| {
        let new: Vec<&str> = lines.iter().map(String::as_str).filter(|line| shown.insert(shape(line))).collect();
        (!new.is_empty()).then(|| format!("  last log lines of {container}:\n    {}\n", new.join("\n    ")))
    };
    logs.iter().filter_map(quote).collect()
}

/// The key figures: name, measured value, limit.
pub(crate) fn key_figures(report: &Report) -> Vec<(&'static str, String, String)> {
    let mut rows = Vec::new();
    if let Some(series) = report.judgement.longest_outage() {
        let limits = report.record.drill.series().into_iter().find(|limits| limits.name == series.name);
        let limit = limits.and_then(|limits| limits.max_gap).map_or("–".to_owned(), |bound| format!("≤ {bound}"));
        rows.push(("longest outage", human(series.outage.length()), limit));
    }
    if let (Some(data), Some(application)) = (&report.judgement.data, &report.record.application) {
        let (lost, writes) = (data.lost.len() + data.intermittent.len(), &application.writes);
        rows.push((
            if data.intermittent.is_empty() { "the client's lost writes" } else { "writes missing from reads" },
            format!("{lost} of {}", writes.count(Outcome::Ok) + writes.existing.len()),
            "0".to_owned(),
        ));
    }
    [rows, etcd_figures(report)].concat()
}

/// Those of the [`key_figures`] that describe etcd and Kubernetes.
pub(crate) fn etcd_figures(report: &Report) -> Vec<(&'static str, String, String)> {
    let mut rows = Vec::new();
    let Some(EtcdResults { figures, .. }) = &report.judgement.etcd else { return rows };
    let gate = |id: CheckId| {
        let check = report.judgement.checks.iter().find(|check| check.id == id);
        check.and_then(|check| check.expected.clone()).unwrap_or_else(|| "–".to_owned())
    };
    let us = |us: Option<u64>| us.map_or_else(|| "–".to_owned(), |us| human(Duration::from_micros(us)));
    let lost = figures.lost_acknowledged_writes.map_or_else(|| "unknown".to_owned(), |lost| lost.to_string());
    // Losing writes after the restored snapshot is expected, but should be visible.
    let lost = match figures.lost_after_snapshot {
        0 => lost,
        since => format!("{lost} (+{since} after the snapshot)"),
    };
    rows.push(("longest write gap", human(figures.longest_write_gap.length()), gate(CheckId::WriteGap)));
    rows.extend(match &figures.upgrade {
        Some(upgrade) => {
            let pods = upgrade.restarted_pods.as_ref().map_or_else(|| "unknown".to_owned(), |pods| pods.len().to_string());
            [
                ("longest API watch gap", human(upgrade.watch_gap.length()), "–".to_owned()),
                ("pods restarted or replaced", pods, "–".to_owned()),
            ]
        }
        None => [
            ("time to new leader", us(figures.time_to_new_leader_us), gate(CheckId::NewLeader)),
            ("time to full membership", us(figures.time_to_full_membership_us), gate(CheckId::Membership)),
        ],
    });
    let suspended = report.record.upgrade.as_ref().and_then(|upgrade| upgrade.suspended_ms).map(Duration::from_millis);
    rows.extend(suspended.map(|time| ("suspended for the snapshot", human(time), "–".to_owned())));
    let takeover = report.judgement.checks.iter().find(|check| check.id == CheckId::Takeover && check.verdict == Verdict::Pass);
    rows.extend(takeover.map(|check| ("time to take over", check.seen.clone(), gate(CheckId::Takeover))));
    rows.push(("lost acknowledged writes", lost, "0".to_owned()));
    rows.push(("order of reads and writes", figures.checker.to_string(), "pass".to_owned()));
    rows
}

/// The tables that only the report of an upgrade has: a heading, and rows with a name and a value.
pub(crate) fn upgrade_tables(report: &Report) -> Vec<(&'static str, Vec<(String, String)>)> {
    let (Some(upgrade), Some(figures)) =
        (&report.record.upgrade, report.judgement.etcd.as_ref().and_then(|etcd| etcd.figures.upgrade.as_ref()))
    else {
        return Vec::new();
    };
    let steps = upgrade.steps.iter().map(|step| (step.what.clone(), human(step.time.length())));
    let errors = figures.errors.iter().map(|(kind, count)| (kind.clone(), count.to_string()));
    let mut tables = vec![("time for each node", steps.collect::<Vec<_>>()), ("failed requests", errors.collect())];
    tables.retain(|(_, rows)| !rows.is_empty());
    tables
}

/// Explains the unit `latency`. `None` if no limit of this run uses it.
pub(crate) fn latency(report: &Report) -> Option<String> {
    let uses_latency = |expected: &String| expected.split_whitespace().any(|word| word.trim_end_matches(')') == "latency");
    let bound = report.judgement.checks.iter().filter_map(|check| check.expected.as_ref()).any(uses_latency);
    let ms = report.record.environment.timing.latency_ms;
    bound.then(|| format!("{ms} ms: the time of 99 % of the writes before the fault, at most 0.1 election"))
}

/// Longest time without a response for each API endpoint: new connections, an open connection, writes.
pub(crate) fn api_rows(report: &Report) -> Vec<(String, [String; 3])> {
    let windows = report.judgement.etcd.as_ref().map_or(&[][..], |etcd| &etcd.figures.api);
    let endpoints: std::collections::BTreeSet<_> = windows.iter().map(|window| window.endpoint.clone()).collect();
    let cell = |endpoint: &ApiEndpoint, fresh: bool, write: bool| {
        let window = windows.iter().find(|w| w.endpoint == *endpoint && w.fresh == fresh && w.write == write);
        match window {
            None => "–".to_owned(),
            Some(window) if !window.back => format!("> {}", human(window.gap.length())),
            Some(window) => human(window.gap.length()),
        }
    };
    let row = |endpoint: ApiEndpoint| {
        let cells = [cell(&endpoint, true, false), cell(&endpoint, false, false), cell(&endpoint, false, true)];
        (endpoint.to_string(), cells)
    };
    endpoints.into_iter().map(row).collect()
}

fn api_table(report: &Report) -> Vec<String> {
    let rows = api_rows(report);
    if rows.is_empty() {
        return vec![];
    }
    let head = format!("\n  {:26} {:>12} {:>12} {:>12}", "API without response for", "new conn.", "open conn.", "writes");
    let line =
        |(endpoint, [fresh, kept, write]): (String, [String; 3])| format!("{endpoint:26} {fresh:>12} {kept:>12} {write:>12}");
    std::iter::once(head).chain(rows.into_iter().map(line)).collect()
}

/// The run in one line: which share of the writes succeeded at each moment, and the phases.
pub(crate) fn timeline(report: &Report, width: usize) -> String {
    let record = &report.record;
    let (start, end) = (record.marks.measured().from, record.marks.measured().to);
    let length = end.since(start).as_secs_f64();
    if length <= 0.0 || width == 0 {
        return "no timeline: the run ended before any client wrote".to_owned();
    }
    let column = |at: At| ((at.since(start).as_secs_f64() / length * width as f64) as usize).min(width - 1);
    let (mut acked, mut tried) = (vec![0u32; width], vec![0u32; width]);
    for op in record.ops.iter().filter(|op| op.is_write() && op.inv >= start && op.inv <= end) {
        // Count writes by their start. A slow write does not count as success.
        let quick = op.latency() < Duration::from_millis(200).max(record.baseline.p99 * 5);
        if let Some(tried) = tried.get_mut(column(op.inv)) {
            *tried += 1;
        }
        if let Some(acked) = acked.get_mut(column(op.inv))
            && op.outcome == Outcome::Ok
            && quick
        {
            *acked += 1;
        }
    }
    let mut line: Vec<char> = acked
        .iter()
        .zip(&tried)
        .map(|(acked, tried)| match (acked, tried) {
            (_, 0) => ' ',
            (0, _) => '█',
            (acked, tried) if acked * 10 >= tried * 9 => '·',
            _ => '▒',
        })
        .collect();
    let (first, last, legend) = match record.upgrade {
        Some(_) => ('B', 'E', "B begin, L new leader, E end"),
        None => ('F', 'R', "F fault, L new leader, R repair"),
    };
    let marks = [(record.marks.settled, 'S'), (record.marks.repair, last), (record.marks.inject, first)];
    let leader = report.judgement.etcd.as_ref().and_then(|etcd| etcd.figures.new_leader).map(|at| (at, 'L'));
    for (at, mark) in leader.into_iter().chain(marks.into_iter().filter_map(|(at, mark)| Some((at?, mark)))) {
        if let Some(place) = line.get_mut(column(at)) {
            *place = mark;
        }
    }
    let line: String = line.into_iter().collect();
    format!("[{line}] {length:.1} s   {legend}, S settled; █ no write succeeded, ▒ some did")
}
