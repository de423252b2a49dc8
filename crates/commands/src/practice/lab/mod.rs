//! Labs: exercises in which the user repairs a cluster that was broken on purpose, with hints and graded checks.
//! Labs are TOML files in `labs/`; users can add their own.

pub mod check_and_hint;
pub mod lookup;
pub mod reset;
pub(crate) mod scripts;
pub mod start;
