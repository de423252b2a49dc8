//! The report as it is saved: the record of a run and its verdict.

use crate::history::application::ApplicationHistory;
use crate::history::attempts::Tally;
use crate::history::log::LogLine;
use crate::history::ops::Outcome;
use crate::history::record::Record;
use crate::verdict::{DrillOutcome, Judgement, judge};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Format version of the file. Changes with every incompatible change.
pub(crate) const FORMAT: &str = "ktcw-vm/drill/3";

/// One run of a drill: its verdict, and the evidence for it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    pub(crate) format: String,
    /// Computed from `record` alone.
    pub judgement: Judgement,
    /// What was done and measured. A very large report is saved without some of its measurements.
    pub record: Record,
}

/// Why a report could not be read or rendered.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// The text is not a report in the format of this version.
    #[error("{what} is not a drill report: {reason}")]
    Malformed {
        /// Where the text comes from, such as the path of its file.
        what: String,
        /// The error of the JSON parser, or the two format versions.
        reason: String,
    },
    /// The HTML template or the JSON serializer has failed with this message.
    #[error("could not write the report: {0}")]
    Page(String),
    /// The report cannot be shortened enough to be saved.
    #[error("the report of {run} is larger than {mib} MiB, even without most of its measurements")]
    TooLong {
        /// The name of the run.
        run: String,
        /// The size limit in MiB, not the size of the report.
        mib: u64,
    },
}

impl Report {
    /// Judges the record.
    pub fn new(record: Record) -> Report {
        Report { format: FORMAT.to_owned(), judgement: judge(&record), record }
    }

    /// Whether it is a run without faults that has passed, so that other runs can be compared with it.
    pub fn is_passing_control(&self) -> bool {
        self.record.is_control && self.judgement.result == DrillOutcome::Pass
    }

    /// What a control run has seen of each probe, and of the client.
    pub fn tallies(&self) -> Vec<Tally> {
        self.record.application.as_ref().map(ApplicationHistory::tallies).unwrap_or_default()
    }

    /// The whole report as one line of JSON, however large it is.
    ///
    /// # Errors
    /// [`ReportError::Page`] if a value has no JSON form, such as a path in the drill that is not UTF-8.
    pub fn to_json(&self) -> Result<String, ReportError> {
        serde_json::to_string(self).map_err(|error| ReportError::Page(error.to_string()))
    }

    /// Reads a saved report. `what` names the source in errors.
    ///
    /// # Errors
    /// [`ReportError::Malformed`] if the text has another format version, or is not the JSON of a report.
    pub fn from_json(what: &str, text: &str) -> Result<Report, ReportError> {
        #[derive(Deserialize)]
        struct Header {
            format: String,
        }
        let malformed = |reason: String| ReportError::Malformed { what: what.to_owned(), reason };
        match serde_json::from_str(text) {
            Ok(Header { format }) if format != FORMAT => {
                Err(malformed(format!("its format is {format:?}, but this version of ktcw-vm reads {FORMAT:?}")))
            }
            _ => serde_json::from_str(text).map_err(|error| malformed(error.to_string())),
        }
    }

    /// The application's logs during the run, as the text of a file. It is empty if there are none.
    pub fn logs(&self) -> String {
        self.record.application.iter().flat_map(|history| &history.followed_logs).map(|line| format!("{line}\n")).collect()
    }

    /// Adds the text of [`logs`](Self::logs) to a report that was read from JSON.
    pub fn with_logs(mut self, text: &str) -> Report {
        if let Some(history) = &mut self.record.application {
            history.followed_logs = text.lines().filter_map(LogLine::parse).collect();
        }
        self
    }

    /// The values whose writes were acknowledged in this run, in ascending order.
    pub fn new_values(&self) -> Vec<u64> {
        self.record.application.iter().flat_map(|history| history.writes.added(Outcome::Ok)).collect()
    }
}
