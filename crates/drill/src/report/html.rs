//! The report as a single HTML page that loads nothing from the network. The template is `templates/drill.html`, which escapes
//! all values except the two drawings.

use super::data::{Report, ReportError};
use super::svg;
use super::text::{api_rows, key_figures, latency, upgrade_tables, verdict};
use crate::judge::DrillOutcome;
use crate::model::clock::human;
use askama::Template;

#[derive(Template)]
#[template(path = "drill.html")]
struct Page<'a> {
    title: String,
    story: &'a str,
    verdict: &'static str,
    class: &'static str,
    reasons: &'a [String],
    facts: Vec<(&'static str, String)>,
    figures: Vec<Row>,
    /// Longest time without a response for each API endpoint: new connections, an open connection, writes.
    api: Vec<(String, [String; 3])>,
    upgrade: Vec<(&'static str, Vec<(String, String)>)>,
    timeline: String,
    latency: String,
    checks: Vec<CheckRow>,
    notes: Vec<(String, String)>,
}

struct Row {
    name: &'static str,
    measured: String,
    expected: String,
}

struct CheckRow {
    verdict: String,
    id: String,
    title: String,
    seen: String,
    expected: String,
}

pub fn html(report: &Report) -> Result<String, ReportError> {
    let (record, judgement) = (&report.record, &report.judgement);
    let targets: Vec<String> = record.chosen.nodes.iter().map(|node| node.to_string()).collect();
    let environment = &record.environment;
    let mut facts = vec![
        ("run", format!("{} · {}", record.run, record.started)),
        ("cluster", format!("{} · {} etcd members", environment.cluster, record.members.len())),
        ("target", format!("{} ({})", targets.join(", "), record.chosen.why)),
        ("seed", record.seed.to_string()),
        (
            "versions",
            format!(
                "etcd {} · Kubernetes {} · ktcw-vm {}",
                judgement.etcd_version,
                or_none(&environment.kubernetes),
                or_none(&record.ktcw_vm)
            ),
        ),
        ("acceleration", environment.describe_acceleration()),
        (
            "timers",
            format!(
                "heartbeat {} ms, election {} ms, lease {} ms",
                environment.timing.heartbeat_ms, environment.timing.election_ms, environment.timing.lease_ms
            ),
        ),
        (
            "baseline",
            format!(
                "{} of {} writes succeeded, median {}, 99 % within {}; each client writes every {}",
                record.baseline.acked,
                record.baseline.writes,
                human(record.baseline.p50),
                human(record.baseline.p99),
                human(record.baseline.interval)
            ),
        ),
        ("host", format!("load {:.1} on {} CPUs", environment.host_load, environment.host_cpus)),
    ];
    facts.extend(latency(report).map(|what| ("latency", format!("in the limits: {what}"))));
    let check = |check: &crate::judge::invariants::Check| CheckRow {
        verdict: if check.waived { "waived".to_owned() } else { check.verdict.to_string() },
        id: check.id.clone(),
        title: check.title.clone(),
        seen: check.seen.clone(),
        expected: check.expected.clone().unwrap_or_default(),
    };
    let page = Page {
        title: format!("{}: {}", record.drill.name, record.drill.title),
        story: &record.drill.story,
        verdict: verdict(judgement.result),
        class: match judgement.result {
            DrillOutcome::Pass => "pass",
            DrillOutcome::Fail => "fail",
            DrillOutcome::Invalid => "unknown",
        },
        reasons: &judgement.reasons,
        facts,
        figures: key_figures(report).into_iter().map(|(name, measured, expected)| Row { name, measured, expected }).collect(),
        api: api_rows(report),
        upgrade: upgrade_tables(report),
        timeline: svg::timeline(report),
        latency: svg::latency(report),
        checks: judgement.checks.iter().map(check).collect(),
        notes: record.notes.iter().map(|note| (format!("{:.3} s", note.at.seconds()), note.text.clone())).collect(),
    };
    page.render().map_err(|error| ReportError::Page(error.to_string()))
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "none" } else { text }
}
