//! `ktcw-vm verify`. Exit code 3 also when a check got no answer.

use crate::cli::args::{Format, Global};
use crate::cli::{exit, render};
use ktcw_commands::inspect::verify;
use ktcw_engine::OpError;
use ktcw_model::event::Verdict;

pub async fn run(global: &Global) -> Result<u8, OpError> {
    let report = verify::verify(&global.env()?).await?;
    match global.format {
        Format::Text => render::print(&ktcw_health::render::table(&report)),
        Format::Json => render::print(&ktcw_health::render::json(&report)),
    }
    Ok(exit::of_checks(report.verdict() == Verdict::Pass))
}
