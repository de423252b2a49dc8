//! `ktcw-vm drill report`.

use crate::cli::args::{DrillReport, Format, Global};
use crate::cli::{exit, render};
use ktcw_commands::practice::drill::reports::{latest, load, write_page};
use ktcw_drill::report::{compare, full_text, schema, series_schema};
use ktcw_engine::OpError;

pub(crate) fn report(global: &Global, args: &DrillReport) -> Result<u8, OpError> {
    if args.schema {
        let schema = if args.series { series_schema() } else { schema() };
        render::print_line(&serde_json::to_string_pretty(&schema).map_err(OpError::failed)?);
        return Ok(exit::OK);
    }
    let env = global.env()?;
    let run = match (args.compare, args.runs.as_slice()) {
        (true, _) if global.format == Format::Json => {
            let message = "--compare does not support JSON output";
            return Err(OpError::usage(message).hint("run ktcw-vm drill report RUN --format json for each of them"));
        }
        (true, [a, b]) => {
            render::print(&compare(&load(&env, a)?, &load(&env, b)?));
            return Ok(exit::OK);
        }
        (true, _) => return Err(OpError::usage("--compare needs two runs").hint(latest(&env)?)),
        (false, []) => "last",
        (false, [run]) => run,
        (false, _) => return Err(OpError::usage("only one run can be shown").hint("to compare two runs: --compare A B")),
    };
    let report = load(&env, run)?;
    match global.format {
        _ if args.html => render::print_line(&write_page(&env, run, &report)?.display().to_string()),
        Format::Json => render::print_line(&report.to_json().map_err(OpError::failed)?),
        Format::Text => render::print(&full_text(&report)),
    }
    Ok(exit::OK)
}
