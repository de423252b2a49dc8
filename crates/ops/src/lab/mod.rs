//! Labs: exercises in which the user repairs a cluster that was broken on purpose, with hints and graded checks.
//! Labs are TOML files in `labs/`; users can add their own.

pub mod catalogue;
pub mod grade;
pub mod open;
pub mod record;
pub mod reset;
pub mod start;
pub mod words;
pub mod work;

pub use catalogue::{Check, Lab, Level, RunOn};
pub use grade::{Graded, Outcome, Score};
pub use record::{LabRecords, Open, Phase, Refused, ResetAction, StartFrom};
