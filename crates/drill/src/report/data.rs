//! The report as it is saved: the record of a run and its verdict.

use crate::history::application::ApplicationHistory;
use crate::history::attempts::Tally;
use crate::history::record::Record;
use crate::verdict::{DrillOutcome, Judgement, judge};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Format version of the file. Changes with every incompatible change.
pub const FORMAT: &str = "ktcw-vm/drill/2";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Report {
    pub form: String,
    pub judgement: Judgement,
    pub record: Record,
}

#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    #[error("{what} is not a drill report: {reason}")]
    Malformed { what: String, reason: String },
    #[error("could not write the report: {0}")]
    Page(String),
    #[error("the report of {run} is larger than {mib} MiB, even without most of its measurements")]
    TooLong { run: String, mib: u64 },
}

impl Report {
    pub fn new(record: Record) -> Report {
        Report { form: FORMAT.to_owned(), judgement: judge(&record), record }
    }

    pub fn is_passing_control(&self) -> bool {
        self.record.is_control && self.judgement.result == DrillOutcome::Pass
    }

    /// What a control run has seen of each probe, and of the client.
    pub fn tallies(&self) -> Vec<Tally> {
        self.record.application.as_ref().map(ApplicationHistory::tallies).unwrap_or_default()
    }

    pub fn to_json(&self) -> Result<String, ReportError> {
        serde_json::to_string(self).map_err(|error| ReportError::Page(error.to_string()))
    }

    /// Reads a saved report. `what` names the source in errors.
    pub fn from_json(what: &str, text: &str) -> Result<Report, ReportError> {
        #[derive(Deserialize)]
        struct Header {
            form: String,
        }
        let malformed = |reason: String| ReportError::Malformed { what: what.to_owned(), reason };
        match serde_json::from_str(text) {
            Ok(Header { form }) if form != FORMAT => {
                Err(malformed(format!("its format is {form:?}, but this version of ktcw-vm reads {FORMAT:?}")))
            }
            _ => serde_json::from_str(text).map_err(|error| malformed(error.to_string())),
        }
    }
}
