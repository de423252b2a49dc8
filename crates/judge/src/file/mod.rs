//! Drill files and the catalogue: their format, their validation, and the schedule that they describe.

pub mod application;
pub mod assignments;
pub mod backup;
pub mod catalogue;
pub mod client_url;
pub mod drill;
pub mod jdbc;
mod limits;
pub mod passwords;
pub mod probe;
mod probe_condition;
mod redact;
pub mod references;
pub mod request;
pub mod schedule;
pub mod search;
mod secret_keys;
pub mod steps;
mod subject;
#[cfg(test)]
mod tests;
pub mod validate;

/// The commented example that `drill new` writes without `--url`.
pub const TEMPLATE: &str = include_str!("example.toml");
