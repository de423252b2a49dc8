//! `ktcw-vm drill report`.

use crate::cli::args::{DrillReport, Format, Global};
use crate::cli::{exit, render};
use ktcw_commands::practice::drill::reports::{latest, load, write_page};
use ktcw_engine::{Env, OpError};
use ktcw_judge::report::{compare, full_text, schema, series_schema};

/// Prints a saved report, by default the last one, or compares two, or prints the schema of reports.
pub(crate) fn report(global: &Global, args: &DrillReport) -> Result<u8, OpError> {
    if args.schema {
        let schema = if args.series { series_schema() } else { schema() };
        render::print_pretty_json(&schema)?;
        return Ok(exit::OK);
    }
    let env = global.env()?;
    if args.compare {
        return print_comparison(global, &env, &args.runs);
    }
    let run = match args.runs.as_slice() {
        [] => "last",
        [run] => run,
        _ => return Err(OpError::usage("only one run can be shown").hint("to compare two runs: --compare A B")),
    };
    let report = load(&env, run)?;
    match global.format {
        _ if args.html => render::print_line(&write_page(&env, run, &report)?.display().to_string()),
        Format::Json => render::print_line(&report.to_json().map_err(OpError::failed)?),
        Format::Text => render::print(&full_text(&report)),
    }
    Ok(exit::OK)
}

fn print_comparison(global: &Global, env: &Env, runs: &[String]) -> Result<u8, OpError> {
    if global.format == Format::Json {
        let message = "--compare does not support JSON output";
        return Err(OpError::usage(message).hint("run ktcw-vm drill report RUN --format json for each of them"));
    }
    let [first, second] = runs else { return Err(OpError::usage("--compare needs two runs").hint(latest(env)?)) };
    render::print(&compare(&load(env, first)?, &load(env, second)?));
    Ok(exit::OK)
}
