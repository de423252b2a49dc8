//! The report of a drill, as text, JSON or an HTML page. All numbers in it come from the record or the judge.

mod causes;
mod compare;
mod data;
mod figures;
mod hint;
mod html;
mod lanes;
mod notes;
mod series;
mod svg;
pub mod table_layout;
mod text;
mod text_timeline;
mod truncate;
mod unflushed;

pub use crate::check::etcd::members::{Condition, Lane};
pub use compare::compare;
pub use data::{Report, ReportError};
pub use hint::hint;
pub use html::html;
pub use lanes::{Bar, Row};
pub use notes::accepted_loss_notes;
pub use series::{RunSummary, Runs, SERIES_FORMAT, Series};
pub use svg::{strip_of, timeline_of};
pub use text::{full_text, headline, quote_logs, text};
pub use truncate::MAX_REPORT_BYTES;
pub use truncate::{Shortened, shortened};

/// The style sheet of the pages, which also has the colours of a timeline.
pub const STYLE: &str = concat!(include_str!("../../templates/timeline.css"), include_str!("../../templates/report.css"));

/// The part of [`STYLE`] that has the colours, and that a timeline needs.
pub const TIMELINE_STYLE: &str = include_str!("../../templates/timeline.css");

/// JSON schema of a saved report.
pub fn schema() -> schemars::Schema {
    schemars::schema_for!(Report)
}

/// JSON schema of the output of `drill run all` and `drill run --repeat`.
pub fn series_schema() -> schemars::Schema {
    schemars::schema_for!(Runs)
}

#[cfg(test)]
mod tests;
