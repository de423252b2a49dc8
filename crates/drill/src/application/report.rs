//! The report of a run as JSON, as text, and as one HTML page that needs no server.

use super::judge::{Judgement, judge};
use super::record::Record;
use crate::judge::DrillOutcome;
use crate::report::ReportError;
use askama::Template;
use ktcw_model::event::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Changes with every incompatible change.
pub const FORMAT: &str = "ktcw-vm/application-drill/1";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    pub form: String,
    pub judgement: Judgement,
    pub record: Record,
}

/// What a series or a sweep keeps of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    pub run: String,
    pub result: DrillOutcome,
    pub reasons: Vec<String>,
}

#[derive(Template)]
#[template(path = "application.html")]
struct Page<'a> {
    record: &'a Record,
    judgement: &'a Judgement,
    verdict: &'static str,
    class: &'static str,
    json: String,
}

impl Report {
    pub fn new(record: Record) -> Report {
        Report { form: FORMAT.to_owned(), judgement: judge(&record), record }
    }

    pub fn result(&self) -> RunResult {
        RunResult { run: self.record.run.clone(), result: self.judgement.result, reasons: self.judgement.reasons.clone() }
    }

    pub fn schema() -> schemars::Schema {
        schemars::schema_for!(Report)
    }

    pub fn text(&self) -> String {
        let (record, judgement) = (&self.record, &self.judgement);
        let title = if record.is_control { "control run without a fault" } else { &record.drill.title };
        let mut text = format!("{}  {}  {title}\n", verdict(judgement.result), record.drill.name);
        let width = judgement.checks.iter().map(|check| check.title.chars().count()).max().unwrap_or(0).min(40);
        for check in &judgement.checks {
            text += &format!("  {:8} {:width$}  {}\n", check.verdict.to_string(), check.title, check.finding());
        }
        let mut broken = judgement.checks.iter().filter(|check| check.verdict != Verdict::Pass);
        if broken.any(|check| ["recovery", "pods", "client", "writes"].contains(&check.id.as_str())) {
            text += &quote_logs(&record.logs);
        }
        if record.is_control && judgement.result != DrillOutcome::Pass {
            text += "  No fault was injected. Check the probes and the client, and whether earlier work has damaged the application.\n";
        }
        text + &format!("  seed {}, {}\n", record.seed, record.environment.describe_acceleration())
    }

    pub fn html(&self) -> Result<String, ReportError> {
        // A log line must not be able to end the script element.
        let json = serde_json::to_string(self).map_err(|error| ReportError::Page(error.to_string()))?.replace('<', "\\u003c");
        let class = match self.judgement.result {
            DrillOutcome::Pass => "pass",
            DrillOutcome::Fail => "fail",
            DrillOutcome::Invalid => "unknown",
        };
        let page =
            Page { record: &self.record, judgement: &self.judgement, verdict: verdict(self.judgement.result), class, json };
        page.render().map_err(|error| ReportError::Page(error.to_string()))
    }
}

fn verdict(result: DrillOutcome) -> &'static str {
    match result {
        DrillOutcome::Pass => "PASS",
        DrillOutcome::Fail => "FAIL",
        DrillOutcome::Invalid => "INVALID",
    }
}

pub fn quote_logs(logs: &BTreeMap<String, Vec<String>>) -> String {
    logs.iter().map(|(container, lines)| format!("  last log lines of {container}:\n    {}\n", lines.join("\n    "))).collect()
}
