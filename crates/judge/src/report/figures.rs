//! The figures of a report as rows of formatted values, which the text, the HTML page and the comparison share.

use super::data::Report;
use crate::check::availability::Availability;
use crate::check::etcd::api_windows::ApiWindow;
use crate::check::etcd::figures::Figures;
use crate::check::id::CheckId;
use crate::check::result::Check;
use crate::history::etcd::Baseline;
use crate::history::host::ON_A_BUSY_HOST;
use crate::history::record::Record;
use ktcw_fault::kube::ApiEndpoint;
use ktcw_fault::model::clock::human;
use ktcw_fault::model::time_bounds::DurationExpr;
use ktcw_model::event::Verdict;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

/// Stands in for a value that was not measured, or a limit that is not set.
pub(super) const NO_VALUE: &str = "–";

const AVAILABILITY_HEADING: [&str; 6] = [
    "",
    "longest\noutage",
    "time to\nrecover",
    "failed attempts\nwithout a fault",
    "failed attempts\nuntil recovery",
    "failed attempts\nafter recovery",
];

/// One measurement, and what the drill expects of it.
pub(super) struct KeyFigure {
    pub name: &'static str,
    pub measured: String,
    pub expected: String,
}

impl KeyFigure {
    fn new(name: &'static str, measured: impl Display, expected: impl Display) -> KeyFigure {
        KeyFigure { name, measured: measured.to_string(), expected: expected.to_string() }
    }
}

/// The longest time without a response from one API endpoint, for each kind of probe.
pub(super) struct ApiRow {
    pub endpoint: String,
    pub new_connections: String,
    pub open_connection: String,
    pub writes: String,
}

/// A table that only the report of an upgrade has.
pub(super) struct UpgradeTable {
    pub heading: &'static str,
    /// A name and a value for each row.
    pub rows: Vec<(String, String)>,
}

/// The nodes of the first fault, and why they were chosen. For `each-data-node`, it lists those of each turn.
pub(super) fn targets(record: &Record) -> String {
    // The loss follows its backup.
    let faults = record.steps.iter().skip(usize::from(record.drill.backup.is_some()));
    let turns = faults.take(record.data_turns.max(1)).map(|step| &step.chosen);
    let targets: Vec<String> =
        turns.filter(|chosen| !chosen.nodes.is_empty()).map(|chosen| format!("{} ({})", chosen.names(), chosen.why)).collect();
    if targets.is_empty() { "none".to_owned() } else { targets.join(", then ") }
}

pub(super) fn describe_baseline(baseline: &Baseline) -> String {
    let [p50, p99, interval] = [baseline.p50, baseline.p99, baseline.interval].map(human);
    let Baseline { acked, writes, .. } = baseline;
    format!("{acked} of {writes} writes succeeded, median {p50}, 99 % within {p99}; each client writes every {interval}")
}

/// The longest outage of a series, with a mark if the host can explain it.
pub(super) fn outage(series: &Availability) -> String {
    let length = human(series.outage.length());
    if series.host_delay_us.is_some() { format!("{length} {ON_A_BUSY_HOST}") } else { length }
}

/// Returns a heading, and a row for each probe and for the client's writes. Without such rows, there is no heading either.
pub(super) fn availability_rows(report: &Report) -> Vec<[String; 6]> {
    if report.judgement.availability.is_empty() {
        return Vec::new();
    }
    let never = if report.record.is_control { NO_VALUE } else { "never" };
    let mut rows = vec![AVAILABILITY_HEADING.map(str::to_owned)];
    for series in &report.judgement.availability {
        let recovery = series.recovery.map_or(never.to_owned(), |took| human(took.length()));
        let [usual, during, after] = [series.usual, series.during, series.after].map(|tally| tally.to_string());
        rows.push([series.name.clone(), outage(series), recovery, usual, during, after]);
    }
    rows
}

/// The key figures of the application, followed by those of etcd.
pub(super) fn key_figures(report: &Report) -> Vec<KeyFigure> {
    let mut rows = Vec::new();
    if let Some(series) = report.judgement.longest_outage() {
        let limits = report.record.drill.series().into_iter().find(|limits| limits.name == series.name);
        let limit = limits.and_then(|limits| limits.max_gap).map_or(NO_VALUE.to_owned(), |bound| format!("≤ {bound}"));
        rows.push(KeyFigure::new("longest outage", outage(series), limit));
    }
    if let (Some(findings), Some(application)) = (&report.judgement.data, &report.record.application) {
        let name = if findings.intermittent.is_empty() { "the client's lost writes" } else { "writes missing from reads" };
        let missing = format!("{} of {}", findings.missing().count(), application.writes.count_with_earlier_runs());
        let rpo = report.record.drill.client.as_ref().and_then(|client| client.rpo.as_ref());
        rows.push(KeyFigure::new(name, missing, if rpo.is_some() { NO_VALUE } else { "0" }));
        let reach = report.judgement.loss.map_or(NO_VALUE.to_owned(), |loss| human(loss.reach()));
        rows.push(KeyFigure::new("the loss reaches back", reach, rpo.map_or(NO_VALUE.to_owned(), |rpo| format!("≤ {rpo}"))));
    }
    rows.extend(table_figures(report));
    rows
}

/// The figures for the table in the report of one run: those of a backup, or those of etcd.
pub(super) fn table_figures(report: &Report) -> Vec<KeyFigure> {
    backup_figures(report).into_iter().chain(etcd_figures(report)).collect()
}

/// The figures of the backup, in the order of its steps. There are none if the run has taken no backup.
fn backup_figures(Report { record, judgement, .. }: &Report) -> Vec<KeyFigure> {
    let Some((figures, backup)) = judgement.backup.as_ref().zip(record.drill.backup.as_ref()) else { return Vec::new() };
    let missing =
        figures.later_writes_missing.map_or(NO_VALUE.to_owned(), |missing| format!("{missing} of {}", figures.later_writes));
    let rto_limit = backup.rto.as_ref().map_or(NO_VALUE.to_owned(), |limit| format!("≤ {limit}"));
    vec![
        KeyFigure::new("time for the backup", human_micros(Some(figures.take_us)), NO_VALUE),
        KeyFigure::new("later writes missing", missing, "any"),
        KeyFigure::new("how far back they reach", human_micros(figures.missing_reach_us), NO_VALUE),
        KeyFigure::new("time for the restore", human_micros(figures.restore_us), NO_VALUE),
        KeyFigure::new("loss until it works (RTO)", human_micros(figures.rto_us), rto_limit),
    ]
}

/// The key figures of etcd and Kubernetes. An upgrade shows what its clients have noticed, instead of the times of an election.
fn etcd_figures(report: &Report) -> Vec<KeyFigure> {
    let Some(etcd) = &report.judgement.etcd else { return Vec::new() };
    let figures = &etcd.figures;
    let mut rows =
        vec![KeyFigure::new("longest write gap", human(figures.longest_write_gap.length()), limit(report, CheckId::WriteGap))];
    if let Some(upgrade) = &figures.upgrade {
        let pods = upgrade.restarted_pods.as_ref().map(Vec::len);
        rows.push(KeyFigure::new("longest API watch gap", human(upgrade.watch_gap.length()), NO_VALUE));
        rows.push(KeyFigure::new("pods restarted or replaced", count_or_unknown(pods), NO_VALUE));
    } else {
        let new_leader = human_micros(figures.time_to_new_leader_us);
        let full_membership = human_micros(figures.time_to_full_membership_us);
        rows.push(KeyFigure::new("time to new leader", new_leader, limit(report, CheckId::NewLeader)));
        rows.push(KeyFigure::new("time to full membership", full_membership, limit(report, CheckId::Membership)));
    }
    if let Some(ms) = report.record.upgrade.as_ref().and_then(|upgrade| upgrade.suspended_ms) {
        rows.push(KeyFigure::new("suspended for the snapshot", human(Duration::from_millis(ms)), NO_VALUE));
    }
    if let Some(takeover) = checks_with_id(report, CheckId::Takeover).find(|check| check.verdict == Verdict::Pass) {
        rows.push(KeyFigure::new("time to take over", &takeover.seen, limit(report, CheckId::Takeover)));
    }
    rows.push(KeyFigure::new("lost acknowledged writes", lost_writes(figures), 0));
    rows.push(KeyFigure::new("order of reads and writes", figures.checker, Verdict::Pass));
    rows
}

fn checks_with_id(report: &Report, id: CheckId) -> impl Iterator<Item = &Check> {
    report.judgement.checks.iter().filter(move |check| check.id == id)
}

/// The limit of a check, as the check itself states it.
fn limit(report: &Report, id: CheckId) -> &str {
    checks_with_id(report, id).next().and_then(|check| check.expected.as_deref()).unwrap_or(NO_VALUE)
}

fn human_micros(us: Option<u64>) -> String {
    us.map_or_else(|| NO_VALUE.to_owned(), |us| human(Duration::from_micros(us)))
}

fn count_or_unknown(count: Option<usize>) -> String {
    count.map_or_else(|| "unknown".to_owned(), |count| count.to_string())
}

/// Losing the writes after a restored snapshot is expected, but should be visible.
fn lost_writes(figures: &Figures) -> String {
    let lost = count_or_unknown(figures.lost_acknowledged_writes);
    match figures.lost_after_snapshot {
        0 => lost,
        expected => format!("{lost} (+{expected} after the snapshot)"),
    }
}

/// The tables of an upgrade, without the empty ones.
pub(super) fn upgrade_tables(report: &Report) -> Vec<UpgradeTable> {
    let figures = report.judgement.etcd.as_ref().and_then(|etcd| etcd.figures.upgrade.as_ref());
    let Some((upgrade, figures)) = report.record.upgrade.as_ref().zip(figures) else { return Vec::new() };
    let steps = upgrade.steps.iter().map(|step| (step.what.clone(), human(step.time.length())));
    let errors = figures.errors.iter().map(|(kind, count)| (kind.clone(), count.to_string()));
    let mut tables = vec![
        UpgradeTable { heading: "time for each node", rows: steps.collect() },
        UpgradeTable { heading: "failed requests", rows: errors.collect() },
    ];
    tables.retain(|table| !table.rows.is_empty());
    tables
}

/// Explains the unit `latency`. Returns `None` if no limit in the report uses it.
pub(super) fn latency(report: &Report) -> Option<String> {
    let ms = report.record.environment.timing.latency_ms;
    let is_used = stated_limits(report).iter().any(DurationExpr::uses_latency);
    is_used.then(|| format!("{ms} ms: the time of 99 % of the writes before the fault, at most 0.1 election"))
}

/// The time limits of the drill that the report's checks state with their units.
fn stated_limits(report: &Report) -> Vec<DurationExpr> {
    let drill = &report.record.drill;
    let series = drill.series();
    // For each ID, the limits of its checks in their order. Each series has its own checks, but the clients share one.
    let limits_by_id = [
        (CheckId::WriteGap, vec![drill.expect.write_gap.as_ref()]),
        (CheckId::NewLeader, vec![drill.expect.new_leader.as_ref()]),
        (CheckId::Membership, vec![drill.expect.full_membership.as_ref()]),
        (CheckId::FirstWrite, vec![drill.expect.first_write.as_ref()]),
        (CheckId::GapTotal, vec![drill.expect.gap_total.as_ref()]),
        (CheckId::ApiGap, vec![drill.expect.api_gap.as_ref()]),
        (CheckId::Takeover, vec![drill.expect.takeover.as_ref()]),
        (CheckId::Recovery, series.iter().map(|limits| Some(&limits.recover)).collect()),
        (CheckId::Gap, series.iter().map(|limits| limits.max_gap.as_ref()).collect()),
    ];
    let mut stated = Vec::new();
    for (id, limits) in limits_by_id {
        for (check, limit) in checks_with_id(report, id).zip(limits) {
            if check.expected.is_some() {
                stated.extend(limit.cloned());
            }
        }
    }
    stated
}

/// Returns a row for each API endpoint that was probed.
pub(super) fn api_rows(report: &Report) -> Vec<ApiRow> {
    let Some(etcd) = &report.judgement.etcd else { return Vec::new() };
    let endpoints: BTreeSet<&ApiEndpoint> = etcd.figures.api.iter().map(|window| &window.endpoint).collect();
    let mut rows = Vec::new();
    for endpoint in endpoints {
        let windows = etcd.figures.api.iter().filter(|window| window.endpoint == *endpoint);
        rows.push(ApiRow {
            endpoint: endpoint.to_string(),
            new_connections: api_gap(windows.clone().find(|window| window.fresh && !window.write)),
            open_connection: api_gap(windows.clone().find(|window| !window.fresh && !window.write)),
            writes: api_gap(windows.clone().find(|window| !window.fresh && window.write)),
        });
    }
    rows
}

/// The gap of an endpoint that has not come back is only a lower bound.
fn api_gap(window: Option<&ApiWindow>) -> String {
    match window {
        None => NO_VALUE.to_owned(),
        Some(window) if window.back => human(window.gap.length()),
        Some(window) => format!("> {}", human(window.gap.length())),
    }
}
