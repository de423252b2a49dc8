//! A line of text at a moment of a run.

use ktcw_fault::model::clock::At;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An action or event, for the list in the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Note {
    /// When ktcw-vm noted it.
    pub at: At,
    /// For people to read, such as "kill pod db-0".
    pub text: String,
}
