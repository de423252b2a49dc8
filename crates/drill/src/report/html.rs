//! The report as a single HTML page that loads nothing from the network. The template is `templates/drill.html`, which escapes
//! all values except the drawings and the scene.

use super::causes;
use super::data::{Report, ReportError};
use super::notes::notes;
use super::svg;
use super::text::{
    api_rows, availability_rows, describe_baseline, etcd_figures, headline, latency, targets, title, upgrade_tables,
};
use crate::check::restarts;
use crate::check::result::Check;
use crate::file::application::SeriesLimits;
use crate::history::application::ApplicationHistory;
use crate::history::attempts::Attempt;
use crate::history::record::Record;
use crate::history::step::StepRecord;
use crate::verdict::DrillOutcome;
use askama::Template;
use serde_json::json;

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
    figures: Vec<Row>,
    /// Longest time without a response for each API endpoint: new connections, an open connection, writes.
    api: Vec<(String, [String; 3])>,
    upgrade: Vec<(&'static str, Vec<(String, String)>)>,
    timeline: String,
    /// Only if the run watched etcd.
    latency: Option<String>,
    availability: Vec<[String; 6]>,
    /// With the JSON for `templates/cluster.js`.
    application: Option<(&'a ApplicationHistory, String)>,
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

/// The report as a complete page, with its drawings and scripts embedded.
///
/// # Errors
/// [`ReportError::Page`] if the template cannot format a value, which is a bug in ktcw-vm.
pub fn html(report: &Report) -> Result<String, ReportError> {
    let (record, judgement) = (&report.record, &report.judgement);
    let Record { environment, drill, .. } = record;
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
    let check = |check: &Check| CheckRow {
        verdict: if check.waived { "waived".to_owned() } else { check.verdict.to_string() },
        id: check.id.to_string(),
        title: check.title.clone(),
        seen: check.seen.clone(),
        expected: check.expected.clone().unwrap_or_default(),
    };
    let page = Page {
        title: format!("{}: {}", drill.name, title(record)),
        story: &drill.story,
        verdict: headline(report),
        class: match judgement.result {
            DrillOutcome::Pass => "pass",
            DrillOutcome::Fail => "fail",
            DrillOutcome::Invalid => "unknown",
        },
        reasons: &judgement.reasons,
        files: causes::files(report),
        facts,
        figures: etcd_figures(report).into_iter().map(|(name, measured, expected)| Row { name, measured, expected }).collect(),
        api: api_rows(report),
        upgrade: upgrade_tables(report),
        timeline: svg::timeline(report),
        latency: judgement.etcd.as_ref().map(|_| svg::latency(report)),
        availability: availability_rows(report),
        application: record.application.as_ref().map(|application| (application, scene(record, application))),
        checks: judgement.checks.iter().map(check).collect(),
        notes: record.notes.iter().map(|note| (format!("{:.3} s", note.at.seconds()), note.text.clone())).collect(),
    };
    page.render().map_err(|error| ReportError::Page(error.to_string()))
}

/// What the picture of the cluster needs at any position of the slider.
fn scene(record: &Record, application: &ApplicationHistory) -> String {
    let step = |step: &StepRecord| json!({ "from": step.inject, "to": step.repaired, "acts": step.script.inject });
    let probe = |(limits, attempts): (SeriesLimits, &Vec<Attempt>)| {
        let states: Vec<_> = super::lanes::attempt_bars(attempts).into_iter().map(|bar| (bar.time.from, bar.tooltip)).collect();
        json!({ "name": limits.name, "states": states })
    };
    let scene = json!({
        "start": record.marks.measured().from,
        "end": record.marks.measured().to,
        "nodes": record.nodes,
        "steps": record.steps.iter().filter(|step| step.has_begun()).map(step).collect::<Vec<_>>(),
        "probes": record.drill.series().into_iter().zip(&application.attempts).map(probe).collect::<Vec<_>>(),
        "frames": application.frames,
        "events": application.events,
        "logs": application.followed_logs.iter().map(|line| json!([line.at, line.source, line.text])).collect::<Vec<_>>(),
    });
    // An event must not be able to end the script element.
    scene.to_string().replace('<', "\\u003c")
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "none" } else { text }
}
