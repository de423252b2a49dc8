//! The report as a single HTML page that loads nothing from the network. The template is `templates/drill.html`, which escapes
//! all values except the drawings and the scene.

use super::causes;
use super::data::{Report, ReportError};
use super::figures::{
    ApiRow, KeyFigure, UpgradeTable, api_rows, availability_rows, describe_baseline, latency, table_figures, targets,
    upgrade_tables,
};
use super::lanes::attempt_bars;
use super::notes::notes;
use super::svg;
use super::text::{headline, title};
use crate::check::restarts;
use crate::check::result::Check;
use crate::file::application::SeriesLimits;
use crate::history::application::ApplicationHistory;
use crate::history::attempts::Attempt;
use crate::history::record::Record;
use crate::verdict::DrillOutcome;
use askama::Template;
use serde_json::{Value, json};

#[derive(Template)]
#[template(path = "drill.html")]
struct Page<'a> {
    title: String,
    story: &'a str,
    verdict: String,
    class: &'static str,
    reasons: &'a [String],
    /// What the application had not flushed before a loss.
    files: Vec<String>,
    facts: Vec<(&'static str, String)>,
    figures: Vec<KeyFigure>,
    api: Vec<ApiRow>,
    upgrade: Vec<UpgradeTable>,
    timeline: String,
    /// The plot of the latency of writes, if the run watched etcd.
    latency: Option<String>,
    availability: Vec<[String; 6]>,
    /// The application's history, and the JSON for `templates/cluster.js`.
    application: Option<(&'a ApplicationHistory, String)>,
    checks: Vec<CheckRow>,
    notes: Vec<(String, String)>,
}

struct CheckRow {
    verdict: String,
    id: String,
    title: String,
    seen: String,
    expected: String,
}

impl CheckRow {
    fn of(check: &Check) -> CheckRow {
        CheckRow {
            verdict: if check.waived { "waived".to_owned() } else { check.verdict.to_string() },
            id: check.id.to_string(),
            title: check.title.clone(),
            seen: check.seen.clone(),
            expected: check.expected.clone().unwrap_or_default(),
        }
    }
}

/// Returns the report as a complete page, with its drawings and scripts embedded.
///
/// # Errors
/// [`ReportError::Page`] if the template cannot format a value, which is a bug in ktcw-vm.
pub fn html(report: &Report) -> Result<String, ReportError> {
    let Report { record, judgement, .. } = report;
    let page = Page {
        title: format!("{}: {}", record.drill.name, title(record)),
        story: &record.drill.story,
        verdict: headline(report),
        class: match judgement.result {
            DrillOutcome::Pass => "pass",
            DrillOutcome::Fail => "fail",
            DrillOutcome::Invalid => "unknown",
        },
        reasons: &judgement.reasons,
        files: causes::files(report),
        facts: facts(report),
        figures: table_figures(report),
        api: api_rows(report),
        upgrade: upgrade_tables(report),
        timeline: svg::timeline(report),
        latency: judgement.etcd.as_ref().map(|_| svg::latency(report)),
        availability: availability_rows(report),
        application: record.application.as_ref().map(|application| (application, scene(record, application))),
        checks: judgement.checks.iter().map(CheckRow::of).collect(),
        notes: record.notes.iter().map(|note| (format!("{:.3} s", note.at.seconds()), note.text.clone())).collect(),
    };
    page.render().map_err(|error| ReportError::Page(error.to_string()))
}

/// The circumstances of the run for the list at the end of the page, each with its label.
fn facts(report: &Report) -> Vec<(&'static str, String)> {
    let Report { record, judgement, .. } = report;
    let environment = &record.environment;
    let timing = &environment.timing;
    let etcd_version = judgement.etcd.as_ref().map(|etcd| format!("etcd {} · ", etcd.etcd_version)).unwrap_or_default();
    let mut facts = vec![
        ("run", format!("{} · {}", record.run, record.started)),
        ("cluster", format!("{} · {} etcd members", environment.cluster, record.members.len())),
        ("target", targets(record)),
        ("seed", record.seed.to_string()),
        (
            "versions",
            format!("{etcd_version}Kubernetes {} · ktcw-vm {}", or_none(&environment.kubernetes), or_none(&record.ktcw_vm)),
        ),
        ("acceleration", environment.describe_acceleration()),
        (
            "timers",
            format!("heartbeat {} ms, election {} ms, lease {} ms", timing.heartbeat_ms, timing.election_ms, timing.lease_ms),
        ),
    ];
    facts.extend(judgement.etcd.iter().map(|_| ("baseline", describe_baseline(&record.baseline))));
    facts.push(("host", format!("load {:.1} on {} CPUs", environment.host_load, environment.host_cpus)));
    facts.extend(judgement.coverage.iter().map(|coverage| ("hit", coverage.describe_hit())));
    facts.extend(notes(report).into_iter().map(|note| ("note", note)));
    facts.extend(record.application.iter().flat_map(|history| &history.warnings).map(|warning| ("warning", warning.clone())));
    facts.extend(restarts::describe(&judgement.restarts).into_iter().map(|restart| ("restart that no fault caused", restart)));
    facts.extend(latency(report).map(|what| ("latency", format!("in the limits: {what}"))));
    facts
}

/// Returns the JSON from which `templates/cluster.js` draws the cluster at any position of the slider.
fn scene(record: &Record, application: &ApplicationHistory) -> String {
    let begun = record.steps.iter().filter(|step| step.has_begun());
    let steps: Vec<Value> =
        begun.map(|step| json!({ "from": step.inject, "to": step.repaired, "acts": step.script.inject })).collect();
    let series = record.drill.series();
    let probes: Vec<Value> =
        series.iter().zip(&application.attempts).map(|(limits, attempts)| probe_states(limits, attempts)).collect();
    let logs: Vec<Value> = application.followed_logs.iter().map(|line| json!([line.at, line.source, line.text])).collect();
    let scene = json!({
        "start": record.marks.measured().from,
        "end": record.marks.measured().to,
        "nodes": record.nodes,
        "steps": steps,
        "probes": probes,
        "frames": application.frames,
        "events": application.events,
        "logs": logs,
    });
    // An event must not be able to end the script element.
    scene.to_string().replace('<', "\\u003c")
}

/// The name of a probe, and each moment at which its result has changed.
fn probe_states(limits: &SeriesLimits, attempts: &[Attempt]) -> Value {
    let states: Vec<_> = attempt_bars(attempts).into_iter().map(|bar| (bar.time.from, bar.tooltip)).collect();
    json!({ "name": limits.name, "states": states })
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "none" } else { text }
}
