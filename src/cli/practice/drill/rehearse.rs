//! `ktcw-vm drill try`: prints one line for each answer.

use crate::cli::args::{Format, Global};
use crate::cli::{exit, render};
use ktcw_commands::practice::drill::rehearse::rehearse;
use ktcw_engine::OpError;
use ktcw_explore::choose::drills;
use ktcw_judge::history::failure::Failure;
use serde_json::json;

/// Tries the probes, clients and checks of a drill file without a fault. Fails if any of them fails.
/// First installs the drill's setup in the cluster, unless it is installed already and `fresh_setup` is false.
pub(crate) async fn run(global: &Global, file: &str, fresh_setup: bool) -> Result<u8, OpError> {
    let mut attempts = 0;
    let mut failures = 0;
    let mut print = |name: &str, answer: Result<String, Failure>| {
        let is_ok = answer.is_ok();
        let text = answer.unwrap_or_else(|failure| failure.with_its_output());
        attempts += 1;
        if !is_ok {
            failures += 1;
        }
        render::print_line(&match global.format {
            Format::Json => json!({ "name": name, "ok": is_ok, "answer": text }).to_string(),
            Format::Text => {
                let verdict = if is_ok { "ok" } else { "FAILED" };
                let separator = if text.is_empty() { "" } else { ": " };
                format!("{verdict:<7} {name}{separator}{text}")
            }
        });
    };
    for drill in drills(file)? {
        rehearse(&global.env()?, &drill, fresh_setup, &mut print).await?;
    }
    match failures {
        0 => Ok(exit::OK),
        _ => Err(OpError::failed(format!("{failures} of {attempts} failed"))),
    }
}
