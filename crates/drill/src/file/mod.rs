//! Drill files and the catalogue: their format, their validation, and the schedule that they describe.

pub mod application;
pub(crate) mod assignments;
pub mod backup;
pub mod catalogue;
pub mod client_url;
pub mod drill;
pub(crate) mod jdbc;
mod limits;
mod passwords;
pub(crate) mod probe;
mod probe_condition;
mod redact;
pub mod references;
pub mod request;
pub mod schedule;
pub mod search;
pub mod secrets;
pub mod steps;
mod subject;
#[cfg(test)]
mod tests;
pub mod validate;
mod values_file;
pub(crate) mod yaml_errors;

/// The commented example that `drill new` writes without `--url`. The template for `--url` is beside it, and `scaffold` fills it in.
pub const TEMPLATE: &str = include_str!("templates/example.toml");
