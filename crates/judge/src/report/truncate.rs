//! Removes measurements from a report that is larger than `drill report` can read: an hour of load takes hundreds of megabytes.
//! The verdict is not affected, because it was computed from the complete record. A note in the report lists what was removed.

use super::data::{Report, ReportError};
use crate::history::note::Note;
use crate::history::record::Record;

/// Maximum size of a saved report, in bytes.
pub const MAX_REPORT_BYTES: u64 = 256 << 20;
/// The most times that the measurements are halved, which leaves one in a million.
const HALVINGS: u32 = 20;

/// A report that is small enough to be read again.
pub struct Shortened {
    /// What is left of the report.
    pub report: Report,
    /// That report as JSON.
    pub json: String,
    /// A sentence about what was removed, if anything was.
    pub left_out: Option<String>,
}

/// Returns the report, shortened to at most `max_bytes` if necessary. It removes the watch events, and then halves the other
/// measurements until the report fits.
pub fn shortened(mut report: Report, max_bytes: u64) -> Result<Shortened, ReportError> {
    let fits = |json: &str| json.len() as u64 <= max_bytes;
    let json = report.to_json()?;
    if fits(&json) {
        return Ok(Shortened { report, json, left_out: None });
    }
    drop(json);
    // Remove the watch events first: they were compared with the final log, which contains the same changes.
    report.record.watches.iter_mut().for_each(|watch| watch.changes.clear());
    let notes = report.record.notes.len();
    for halvings in 0..=HALVINGS {
        if halvings > 0 {
            halve(&mut report.record);
        }
        let left_out = removed(halvings, max_bytes);
        report.record.notes.truncate(notes);
        report.record.notes.push(Note { at: report.record.marks.measured().to, text: left_out.clone() });
        let json = report.to_json()?;
        if fits(&json) {
            return Ok(Shortened { report, json, left_out: Some(left_out) });
        }
    }
    Err(ReportError::TooLong { run: report.record.run, mib: max_bytes >> 20 })
}

/// The note that says what was removed.
fn removed(halvings: u32, max_bytes: u64) -> String {
    let others = match halvings {
        0 => String::new(),
        n => format!(", and all but one in {} of the requests, samples, probes and log entries", 1u64 << n),
    };
    format!(
        "to keep the report below {} MiB, these were removed from it: watch events{others}. The verdict uses the complete data",
        max_bytes >> 20
    )
}

/// Removes every other measurement, so that the drawings keep their shape.
fn halve(record: &mut Record) {
    every_other(&mut record.ops);
    every_other(&mut record.samples);
    every_other(&mut record.after.log);
    if let Some(application) = &mut record.application {
        application.attempts.iter_mut().for_each(every_other);
        every_other(&mut application.writes.reads);
        every_other(&mut application.writes.interim_reads);
    }
    if let Some(kube) = &mut record.kube {
        every_other(&mut kube.probes);
        every_other(&mut kube.samples);
    }
}

fn every_other<T>(all: &mut Vec<T>) {
    let mut keep = false;
    all.retain(|_| {
        keep = !keep;
        keep
    });
}
