//! `ktcw-vm drill new`, `drill sweep`, and `drill run` of a file with probes.

use super::run::{exit_code_of, report_error};
use crate::cli::args::{DrillRun, DrillSweep, Format, Global};
use crate::cli::junit::{self, Case, Problem};
use crate::cli::{exit, render};
use ktcw_commands::practice::drill::application;
use ktcw_commands::practice::drill::application::sweep::{Sweep, failure_file};
use ktcw_drill::application::report::Report;
use ktcw_drill::application::sweep::{Cell, tally};
use ktcw_drill::judge::DrillOutcome;
use ktcw_drill::model::catalogue::find;
use ktcw_drill::model::drill::Drill;
use ktcw_engine::OpError;
use ktcw_model::plural::counted;
use serde_json::json;
use std::path::{Path, PathBuf};

pub fn new(file: &Path) -> Result<u8, OpError> {
    application::create_file(file)?;
    render::status(&format!("created {0}; edit it, then: ktcw-vm drill run {0}", file.display()));
    Ok(exit::OK)
}

/// Returns whether the report was saved.
fn show(format: Format, report: &Report, page: Result<PathBuf, OpError>) -> bool {
    if format == Format::Text {
        let link = page.as_ref().map(|page| format!("  timeline: file://{}\n", page.display())).unwrap_or_default();
        render::print_line(&format!("\n{}{link}", report.text()));
    }
    page.inspect_err(render::error).is_ok()
}

pub async fn run(global: &Global, args: &DrillRun, drill: &Drill, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    if args.for_real {
        return Err(OpError::usage("--for-real needs a drill that cuts the power of a host"));
    }
    let (mut runs, mut last, mut all_saved) = (Vec::new(), None, true);
    let mut observer = |report: &Report, page| {
        all_saved &= show(global.format, report, page);
        let Report { judgement, record, .. } = report;
        let name = format!("{}{}", drill.name, if record.is_control { " without a fault" } else { "" });
        cases.push(Case::of_run(&name, judgement.result, format!("{}\n{}", judgement.reasons.join("; "), report.text())));
        if !record.is_control || judgement.result != DrillOutcome::Pass {
            runs.push(report.result());
            last = Some(report.clone());
        }
    };
    let ended = application::run(&global.env()?, drill, args.repeat, args.seed, &mut observer).await;
    match (global.format, args.repeat, last) {
        (_, _, None) | (Format::Text, 1, _) => {}
        (Format::Text, ..) => render::print_line(&format!("{}: {}", drill.name, tally(&runs))),
        (Format::Json, 1, Some(report)) => render::print_line(&json!(report).to_string()),
        (Format::Json, ..) => {
            render::print_line(&json!({ "runs": runs, "ended": ended.as_ref().err().map(|error| &error.message) }).to_string())
        }
    }
    match ended {
        Err(error) => report_error(error, global.format == Format::Json && !runs.is_empty(), cases),
        Ok(()) => Ok(exit_code_of(&runs.iter().map(|run| run.result).collect::<Vec<_>>(), !all_saved)),
    }
}

pub async fn sweep(global: &Global, args: &DrillSweep) -> Result<u8, OpError> {
    junit::record(args.junit.as_deref(), "sweep", async |cases| Box::pin(run_sweep(global, args, cases)).await).await
}

fn case_of(drill: &str, cell: &Cell) -> Case {
    let (name, tally) = (format!("{drill}, {}", cell.drill.title), tally(&cell.runs));
    match cell.worst_run() {
        Some(run) => Case::of_run(&name, run.result, format!("{tally}\n{}\n{}", run.run, run.reasons.join("\n"))),
        None => Case { name, problem: Some(Problem::Skipped), details: tally },
    }
}

async fn run_sweep(global: &Global, args: &DrillSweep, cases: &mut Vec<Case>) -> Result<u8, OpError> {
    let drills = args.files.iter().map(|file| find(file)).collect::<Result<_, _>>()?;
    let mut sweep = Sweep::open(drills, args.faults.clone(), args.runs.into(), &args.out)?;
    let (env, mut all_saved) = (global.env()?, true);
    let ended = sweep.run(&env, args.budget, &mut |report, page| all_saved &= show(global.format, report, page)).await;

    let Sweep { matrix, selection, .. } = &sweep;
    let cells = || matrix.selected(selection).map(|(name, _, cell)| (name, cell));
    if global.format == Format::Text && cells().next().is_some() {
        render::print(&matrix.table(selection));
        for (name, cell) in cells() {
            let Some(run) = cell.worst_run().filter(|run| run.result != DrillOutcome::Pass) else { continue };
            render::print_line(&format!("\n{name}, {}\n  {}", cell.drill.title, run.reasons.join("\n  ")));
            if cell.has_failed() {
                let (file, cluster) = (failure_file(&args.out, cell), &env.cluster);
                render::print_line(&format!("  to repeat it: ktcw-vm drill run {} -c {cluster}", file.display()));
                if cell.drill.setup.is_none() {
                    render::print_line(&format!(
                        "  to undo its damage: ktcw-vm snapshot restore {} -c {cluster}",
                        matrix.0[name].snapshot
                    ));
                }
            }
        }
    }
    cases.extend(cells().map(|(name, cell)| case_of(name, cell)));
    ended?;
    let left: usize = cells().map(|(_, cell)| selection.runs.saturating_sub(cell.runs.len())).sum();
    let untested: Vec<&String> = selection.drills.iter().filter(|drill| cells().all(|(name, _)| name != *drill)).collect();
    if global.format == Format::Json {
        let cells = cells().map(|(name, cell)| {
            let file = cell.has_failed().then(|| failure_file(&args.out, cell).display().to_string());
            json!({ "drill": name, "role": cell.role, "fault": cell.fault, "runs": cell.runs, "file": file })
        });
        render::print_line(&json!({ "cells": cells.collect::<Vec<_>>(), "runs_left": left, "untested": untested }).to_string());
    }
    for drill in &untested {
        let why =
            if matrix.0.contains_key(*drill) { "no fault applies to a pod with labels" } else { "its control run did not pass" };
        render::status(&format!("{drill} was not tested: {why}"));
        cases.push(Case::of_run(drill, DrillOutcome::Invalid, why.to_owned()));
    }
    if left > 0 {
        render::status(&format!("the budget is spent, with {} left; the same command continues", counted(left, "run")));
    }
    let mut results: Vec<DrillOutcome> = cells().flat_map(|(_, cell)| &cell.runs).map(|run| run.result).collect();
    // An incomplete sweep is no success.
    results.extend((left > 0 || !untested.is_empty()).then_some(DrillOutcome::Invalid));
    Ok(exit_code_of(&results, !all_saved))
}
